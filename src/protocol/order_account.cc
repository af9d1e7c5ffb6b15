// See order_account.h.
#include "protocol/order_account.h"

#include <algorithm>

namespace pccl::protocol {
namespace {

/// A program that trains on for this time and these steps after a request has not followed it.
constexpr std::uint64_t kSaveFollowsWithinUs = 5'000'000, kSaveFollowsWithinSteps = 2;
constexpr std::size_t kNamedInOutcome = 4;

}  // namespace

const char *name_of(RunOrder::Kind kind) {
    static constexpr const char *kNames[] = {"none", "save", "pause", "finish"};
    return kNames[static_cast<std::size_t>(kind)];
}

const char *name_of(OrderAccount::State state) {
    static constexpr const char *kNames[] = {"asked", "saving", "saved", "ended", "failed", "unsaved", "lost", "takes_no_orders"};
    return kNames[static_cast<std::size_t>(state)];
}

const char *name_of(OrderAccount::Outcome outcome) {
    static constexpr const char *kNames[] = {"waiting", "done", "failed"};
    return kNames[static_cast<std::size_t>(outcome)];
}

void OrderAccount::add(PeerId id, const wire::PeerReport &report, State state) {
    counts_samples_ |= report.training.epoch_samples != 0;
    if (parts_.size() < 2 * wire::kMaxPeers)
        parts_.try_emplace(id, Part{report.name, state, report.training.inner_steps, "", report.training.has_directory});
}

bool OrderAccount::enter(Part &part, State state, std::uint64_t step, const std::string &cause) {
    if (part.state == state) return false;
    const Outcome before = outcome();
    part.state = state;
    part.step = step;
    part.cause = cause;
    const Outcome after = outcome();
    return after != before && after != Outcome::waiting;
}

/// A later save corrects `failed` and `unsaved`.
bool OrderAccount::report(PeerId id, const TrainingReport &report) {
    const auto found = parts_.find(id);
    if (found == parts_.end()) return false;
    Part &part = found->second;
    if (!part.is_awaited() && part.state != State::failed && part.state != State::unsaved) return false;
    if (part.state == State::asked) part.step = report.inner_steps;
    const bool has_seen = report.order_seen == order_.number, has_failed = !report.save_failure.empty();
    if (part.final_step || !order_.ends_training()) {
        // A trainer can reach its last step before the order, or obey the order of an earlier master.
        const bool has_final = part.final_step && report.checkpoint != TrainingReport::Checkpoint::none &&
                               report.checkpoint_step >= *part.final_step;
        if (has_seen ? report.order_saved == order_.number : has_final || (part.final_step && has_failed)) {
            return has_failed ? enter(part, State::failed, part.step, report.save_failure)
                              : enter(part, State::saved, report.checkpoint_step);
        }
    }
    if (report.phase == TrainingReport::Phase::none && part.is_awaited() && !part.has_directory)
        return lose(id, "its trainer has ended");
    if (!has_seen || order_.ends_training()) return false;
    if (part.state == State::asked) {
        part.seen_at_us = report.step_at_us;
        return enter(part, State::saving, report.inner_steps);
    }
    const bool trains_on =
        report.step_at_us > part.seen_at_us + kSaveFollowsWithinUs && report.inner_steps > part.step + kSaveFollowsWithinSteps;
    return !part.has_directory && trains_on && enter(part, State::unsaved, part.step);
}

bool OrderAccount::end_loop(PeerId id, const RunRecord &record) {
    const auto found = parts_.find(id);
    if (found == parts_.end() || !found->second.is_awaited()) return false;
    Part &part = found->second;
    const std::uint64_t step = part.step = record.furthest.inner;
    part.final_step = step;
    if (order_.kind == RunOrder::Kind::finish && record.state != RunState::finished)
        return lose(id, "its program has ended its loop without the final model");
    return enter(part, part.has_directory ? State::saving : order_.ends_training() ? State::ended : State::unsaved, step);
}

bool OrderAccount::lose(PeerId id, const std::string &why) {
    const auto found = parts_.find(id);
    return found != parts_.end() && found->second.is_awaited() && enter(found->second, State::lost, found->second.step, why);
}

OrderAccount::Outcome OrderAccount::outcome() const {
    Outcome outcome = Outcome::done;
    for (const auto &[id, part] : parts_) {
        if (part.is_awaited()) return Outcome::waiting;
        if (part.is_failure()) outcome = Outcome::failed;
    }
    return outcome;
}

std::optional<std::uint64_t> OrderAccount::step() const {
    std::optional<std::uint64_t> furthest;
    for (const auto &[id, part] : parts_) {
        if (part.state == State::saved || part.state == State::ended) furthest = std::max(furthest.value_or(0), part.step);
    }
    return furthest;
}

std::string OrderAccount::label_of(PeerId id) const {
    const std::string &name = parts_.at(id).name;
    return to_string(id) + (name.empty() ? "" : " (" + name + ")");
}

std::string OrderAccount::text() const {
    const Outcome result = outcome();
    std::string names;
    std::size_t named = 0, saved = 0;
    for (const auto &[id, part] : parts_) {
        saved += part.state == State::saved;
        if ((result == Outcome::waiting ? part.is_awaited() : part.is_failure()) && ++named <= kNamedInOutcome)
            names += (names.empty() ? "" : ", ") + label_of(id);
    }
    if (named > kNamedInOutcome) names += " and " + std::to_string(named - kNamedInOutcome) + " more";
    const std::string command = std::string("the command to ") + name_of(order_.kind);
    const std::string count = std::to_string(saved) + " of " + std::to_string(parts_.size()) + " trainers reported a checkpoint";
    if (result == Outcome::waiting) return command + " waits for " + names;
    if (result == Outcome::failed) return command + " has failed at " + names + ": " + count;
    // A run can finish before a pause reaches it. Only its record says that it is paused.
    static constexpr const char *kDone[] = {"", "the run was saved", "all trainers have ended", "the run was finished"};
    return kDone[static_cast<std::size_t>(order_.kind)] + (" at " + position_text(step().value_or(0), counts_samples_)) + ": " +
           count;
}

std::string OrderAccount::text_of(PeerId id) const {
    const Part &part = parts_.at(id);
    const std::string who = label_of(id), step = position_text(part.step, counts_samples_);
    switch (part.state) {
    case State::asked:
        return who + " has not answered since " + step + (order_.ends_training() ? ". It will end after its round" : "");
    case State::saving: return who + (part.has_directory ? " is saving " : " has asked its program to save ") + step;
    case State::saved:
        if (part.has_directory) return who + " has saved " + step;
        return who + " has given its program a checkpoint of " + step + ". The master cannot see whether that reaches a disk";
    case State::failed: return who + " could not save: " + part.cause;
    case State::lost: return who + " has gone at " + step + " without reporting a save: " + part.cause;
    case State::takes_no_orders:
        return who + " takes no such commands, because it uses sync_training. Its program must save and end it";
    case State::unsaved:
    case State::ended: break;
    }
    if (part.final_step)
        return who + " has ended at " + step +
               ". It has no checkpoint_dir, and the master cannot see whether its program saves now";
    return who + " has not saved: its program trains on after the request. Give it a checkpoint_dir, or save when "
                 "`status.save_requested` is set";
}

}  // namespace pccl::protocol
