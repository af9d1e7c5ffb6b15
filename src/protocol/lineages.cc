// See lineages.h.
#include "protocol/lineages.h"

#include <algorithm>

#include "base/join_rule.h"

namespace pccl::protocol {
namespace {

constexpr int kTimeoutsPerWait = 20;
constexpr Duration kShortestWait = std::chrono::minutes(1);
/// A trainer that leaves or is reset may join again at once. Usually its process has ended, so a new run must not wait long.
constexpr int kBriefHeartbeats = 3;
constexpr std::size_t kNamedAbsentees = 4;

}  // namespace

bool Lineages::has_heirs(GroupId group) const {
    return std::ranges::any_of(heirs_, [&](const auto &entry) { return entry.second.group == group; });
}

void Lineages::note_offer(PeerId id, const StateClaim &claim) {
    if (const auto heir = heirs_.find(id); heir != heirs_.end() && heir->second.lineage != claim.lineage.id) heirs_.erase(heir);
}

void Lineages::lose(Time now, PeerId id, Loss loss, bool by_program) {
    const auto lost = heirs_.extract(id);
    if (!lost) return;
    note_end_of_trainer(lost.mapped().group, by_program);
    if (loss == Loss::for_good) return;
    const Duration wait = loss == Loss::brief ? kBriefHeartbeats * options_.heartbeat_interval : longest_wait();
    memory_.absentees.add(lost.mapped(), now + wait);
}

std::optional<std::uint64_t> Lineages::commit(GroupId group, const Lineage &agreed, const std::vector<Holder> &members) {
    const std::uint32_t lineage = agreed.id;
    std::set<PeerId> returned;
    StateClaim state;
    std::uint64_t length = 0;
    std::uint64_t experiment = 0;
    bool founds = true;
    for (const Holder &member : members) {
        const StateClaim &claim = *member.claim;
        if (claim.lineage.id == lineage) {
            returned.insert(claim.former);
            if (claim.lineage.rollbacks == agreed.rollbacks && claim.step() >= state.step()) state = claim;
        } else {
            memory_.note_rollback(group, claim.record);
            if (claim.standing == Standing::trained) memory_.displace(group, claim.lineage.id, lineage);
        }
        state.name = claim.name;
        length = std::max(length, claim.length);
        experiment = std::max(experiment, claim.experiment);
        founds = founds && claim.standing != Standing::member;
        Heir heir = member.heir;
        heir.lineage = lineage;
        heirs_.erase(heir.id);
        if (lineage != 0) heirs_.emplace(heir.id, heir);
    }
    if (lineage == 0) return std::nullopt;
    state.lineage = agreed;
    state.length = length;
    state.experiment = experiment;
    if (founds) log_founding(group, state);
    memory_.synchronized(group, state, founds);
    memory_.absentees.drop(
        [&](const Heir &heir) { return heir.group == group && (heir.lineage != lineage || returned.contains(heir.id)); });
    return founds ? std::optional(state.inner_steps) : std::nullopt;
}

bool Lineages::on_reached(PeerId id, const wire::Reached &reached) {
    return is_heir(id) && memory_.reached(heirs_.at(id), reached.step, reached.length);
}

std::vector<PeerId> Lineages::on_finished(Time now, PeerId id, GroupId group, const wire::Finished &finished) {
    const bool is_visit = finished.how == LoopEnd::visit;
    if (const auto finisher = heirs_.extract(id)) {
        const KnownRun *const last = memory_.latest(group);
        const bool is_over = last != nullptr && last->record.state == RunState::finished;
        note_end_of_trainer(group, !is_visit && (!finished.is_unsaved || is_over));
        memory_.finish(finisher.mapped(), finished.how, finished.record, now, finished.is_unsaved);
        if (is_visit && !has_heirs(group)) memory_.end_visit(finisher.mapped());
        return {};
    }
    if (!is_visit) return {};
    if (memory_.confirm_end(group, finished.record, now)) {
        note_end_of_trainer(group, true);
        return {};
    }
    if (!memory_.learn(group, finished.record)) return {};
    std::vector<PeerId> outdated;
    for (const auto &[other, heir] : heirs_) {
        if (heir.group == group && heir.lineage == finished.record.lineage) outdated.push_back(other);
    }
    return outdated;
}

bool Lineages::drop_ended(GroupId group, const std::vector<Ballot> &ballots,
                          const std::function<bool(const Heir &)> &has_its_port) {
    const std::uint32_t awaited = memory_.absentees.lineage_of(group);
    const auto has_it = [&](const Ballot &ballot) { return ballot.offer->claim.lineage.id == awaited; };
    if (awaited == 0 || std::ranges::any_of(ballots, has_it)) return false;
    // A trainer listens as long as it lives. Its process has ended if its port is free, or belongs to another peer.
    return memory_.absentees.drop([&](const Heir &heir) {
        if (heir.group != group || heir.host == 0) return false;
        return has_its_port(heir) || (options_.is_free_port && options_.is_free_port(heir.host, heir.port));
    });
}

std::vector<KnownRun> Lineages::forget_runs() {
    return memory_.forget([&](const KnownRun &run) {
        return std::ranges::any_of(heirs_, [&](const auto &entry) {
            return entry.second.group == run.group && entry.second.lineage == run.record.lineage;
        });
    });
}

std::string Lineages::awaited_text(Time now, GroupId group) const {
    if (memory_.absentees.lineage_of(group) == 0 || has_heirs(group)) return "";
    std::string names;
    std::size_t count = 0;
    Time until = now;
    for (const auto &[heir, deadline] : memory_.absentees.all()) {
        if (heir.group != group) continue;
        if (++count <= kNamedAbsentees) names += (names.empty() ? "" : ", ") + to_string(heir.id);
        until = std::max(until, deadline.value_or(now + longest_wait()));
    }
    if (count > kNamedAbsentees) names += " and " + std::to_string(count - kNamedAbsentees) + " more";
    return "lost members may return with the trained state (" + names + "; " + lineage_text(memory_.absentees.lineage_of(group)) +
           "). A peer without it waits up to " + pccl::to_string(std::chrono::ceil<std::chrono::seconds>(until - now)) +
           " before it begins another run; `pccl-ctl end-wait` ends the wait";
}

std::string Lineages::why_founders_wait(Time now, GroupId group, const std::vector<Ballot> &ballots) const {
    const std::vector<RunEntry> runs = memory_.entries_of(group);
    for (const Ballot &ballot : ballots) {
        const StateClaim &claim = ballot.offer->claim;
        if (!is_rolled_back(claim.lineage, runs)) continue;
        return "an operator has rolled the run back (" + lineage_text(claim.lineage.id) + "), and the state of " +
               to_string(ballot.peer) +
               " is from before that. Start a machine that has a checkpoint from after the roll-back. If none is left, "
               "`pccl-ctl forget` lets the run continue with the discarded state";
    }
    return awaited_text(now, group);
}

RunNews Lineages::news_of(GroupId group) const {
    const KnownRun *const run = memory_.latest(group);
    if (!run || run->finishers == 0) return {};
    return {.lineage = run->record.lineage, .finishers = run->finishers, .final_step = run->final_step};
}

RunNews Lineages::news_for_joining(Time now, GroupId group, bool has_trainers) const {
    RunNews news = news_of(group);
    news.runs = memory_.entries_of(group);
    news.has_trainers = has_trainers;
    news.is_abandoned = !has_trainers && abandoned_.contains(group);
    const KnownRun *const run = memory_.latest(group);
    if (!run || run->rollback == Rollback::allowed || has_trainers) return news;
    const bool is_stopped = run->record.state == RunState::running && run->finished_at && news.is_abandoned;
    if (run->record.state != RunState::finished && !is_stopped) return news;
    news.over_ms =
        run->finished_at ? 1 + static_cast<std::uint64_t>((now - *run->finished_at).count() / 1000) : RunNews::kLongAgo;
    return news;
}

void Lineages::add_to(Record &record) const {
    record.runs = memory_.runs();
    for (const auto &[id, heir] : heirs_)
        record.heirs.push_back(heir);
    for (const auto &absentee : memory_.absentees.all())
        record.heirs.push_back(absentee.heir);
}

void Lineages::restore(const Record &record) {
    memory_.restore(record.runs);
    for (const Heir &heir : record.heirs) {
        memory_.synchronized(heir.group, {Standing::member, {heir.lineage}, 0, {}}, false);  // a journal of 2.2.0 has no runs
        if (std::ranges::find(record.members, heir.id, &MemberRecord::id) != record.members.end())
            heirs_[heir.id] = heir;
        else
            memory_.absentees.add(heir, std::nullopt);
    }
}

Duration Lineages::longest_wait() const { return std::max(kTimeoutsPerWait * options_.heartbeat_timeout, kShortestWait); }

void Lineages::note_end_of_trainer(GroupId group, bool by_program) {
    if (abandoned_.size() == wire::kMaxPeers) abandoned_.erase(abandoned_.begin());
    abandoned_.erase(group);
    if (by_program) abandoned_.insert(group);
}

/// Logs a founding from an earlier state than the group's last run has reached.
void Lineages::log_founding(GroupId group, const StateClaim &state) {
    const KnownRun *const last = memory_.latest(group);
    if (last == nullptr) return;
    const std::string begins =
        "group " + std::to_string(group.value) + " begins at " + position_text(state.inner_steps, state.counts_samples);
    const bool continues = last->record.lineage == state.lineage.id;
    if (continues && last->record.rollbacks < state.lineage.rollbacks)
        return outbox_.log(LogLevel::info, begins + ", because an operator has rolled its run back", Event::state);
    const bool is_open =
        last->record.state != RunState::finished && last->rollback != Rollback::allowed && last->displaced_by == 0;
    if (!is_open || state.outer_steps >= last->record.furthest.outer) return;
    outbox_.log(continues || last->finishers != 0 ? LogLevel::info : LogLevel::warn,
                begins + ", and its last run (" + lineage_text(last->record.lineage) + ") has ended unfinished at " +
                    position_text(last->record.furthest.inner, state.counts_samples) +
                    ". A peer that brings a newer state of that run will win",
                Event::state);
}

}  // namespace pccl::protocol
