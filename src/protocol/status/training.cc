// See training.h.
#include "protocol/status/training.h"

#include <algorithm>
#include <cmath>
#include <set>

#include "base/units.h"
#include "protocol/status/waits.h"

namespace pccl::protocol {
namespace {

using Flaw = TrainingReport::Flaw;

/// A program may pause for twice its longest pause so far, within these limits. Its first step can include a compilation.
constexpr double kLeastPauseS = 30, kFirstStepS = 300, kMostPauseS = 1800;
/// A flaw that ends sooner appears only in the count of rounds left out.
constexpr Duration kFlawIsShownAfter = std::chrono::seconds(2);
/// A machine is slow if its steps take kSlowSteps times the others' median, and they wait for kSlowWaiting more of their time.
constexpr double kSlowSteps = 1.4, kSlowWaiting = 0.25;
constexpr std::uint64_t kSlowWindowUs = 10'000'000;

double in_seconds(Duration time) { return std::chrono::duration<double>(time).count(); }
double ratio_of(std::uint64_t part, std::uint64_t whole) {
    return whole == 0 ? 0.0 : static_cast<double>(part) / static_cast<double>(whole);
}

std::optional<double> median_of(std::vector<double> values) {
    if (values.empty()) return std::nullopt;
    std::ranges::sort(values);
    return values[(values.size() - 1) / 2] / 2 + values[values.size() / 2] / 2;
}

struct TrainerFacts {
    TrainerFacts(const RunSnapshot &run, PeerId peer)
        : id(peer), report(run.reports.of(peer).training), round_age(run.now - run.reports.time_of(id, report.outer_step_at_us)) {
        const TrainingReport::Window &window = report.window;
        share.waiting = std::min(1.0, ratio_of(window.waited_us, window.time_us));
        share.step_s = (1 - share.waiting) * ratio_of(window.time_us, window.own_steps) / 1e6;
        share.step_age = run.now - run.reports.time_of(id, report.step_at_us);
    }

    double allowed_pause_s() const {
        if (report.total_steps != 0 && report.inner_steps >= report.total_steps && share.step_age <= round_age)
            return kMostPauseS;  // it has made its last step, and exports the model
        if (report.longest_pause_us == 0) return kFirstStepS;
        return std::max(5 * share.step_s,
                        std::clamp(2e-6 * static_cast<double>(report.longest_pause_us), kLeastPauseS, kMostPauseS));
    }
    /// The rounds continue without its program. A peer that lacks only the last outer step can be at the end of a long average.
    bool is_absent(const TrainingStatus &group) const {
        return (report.outer_steps + 1 < group.outer_steps || round_age < share.step_age) &&
               in_seconds(share.step_age - group.round_age) > allowed_pause_s();
    }

    PeerId id;
    const TrainingReport &report;
    Duration round_age;
    Share share;
};
using Trainers = std::vector<TrainerFacts>;

void add_history(const RunSnapshot &run, const PeerReports::History &history, TrainingStatus &group) {
    group.is_reported = true;
    group.round = history.last.round();
    group.outer_steps = history.last.outer_steps;
    group.step = history.last.inner_steps;
    group.total_steps = history.last.total_steps;
    group.epoch_samples = history.last.epoch_samples;
    group.round_age = run.now - history.outer_step_at;
    group.checkpoint = history.checkpoint;
    group.trend = history.trend;
    group.checkpoint_age = run.now - history.checkpoint.at;
    if (!history.last.save_failure.empty() && history.checkpoint.step < group.step)
        group.last_failure = "The last save of " + history.last_name + " has failed: " + history.last.save_failure;
}

/// The record outlasts the master's process. The reports add the rounds, the checkpoint and the steps since the last round.
TrainingStatus remembered(const RunSnapshot &run, GroupId id, bool has_trainers) {
    TrainingStatus group;
    group.group = id;
    RunRecord record = run.records.contains(id) ? run.records.at(id) : RunRecord{};
    if (const auto found = run.reports.histories().find(id); found != run.reports.histories().end()) {
        const bool is_same = found->second.last.lineage == record.lineage;
        if (!is_same && (has_trainers || record.furthest.inner == 0)) record = {};
        if (is_same || record.lineage == 0) add_history(run, found->second, group);
    }
    if (record.state != RunState::unknown) group.state = record.state;
    if (!group.is_reported || group.state == RunState::finished) {
        group.step = record.furthest.inner;
        group.outer_steps = std::max(group.outer_steps, record.furthest.outer);
    }
    if (record.length != 0) group.total_steps = record.length;
    group.furthest_step = std::max(record.furthest.inner, group.step);
    return group;
}

/// The run is as far as its first member. The others learn of an outer step later, and a newcomer only at its join.
void add_progress(const Trainers &trainers, TrainingStatus &group) {
    const TrainerFacts &first = *std::ranges::max_element(
        trainers, {}, [](const TrainerFacts &one) { return std::pair(one.report.outer_steps, one.round_age); });
    group.trainers = trainers.size();
    group.round = first.report.round();
    group.outer_steps = first.report.outer_steps;
    group.round_age = first.round_age;
    group.step = group.total_steps = 0;
    std::vector<double> steps_s, rounds_s;
    for (const TrainerFacts &one : trainers) {
        const TrainingReport::Window &window = one.report.window;
        group.step = std::max(group.step, one.report.inner_steps);
        group.total_steps = std::max(group.total_steps, one.report.total_steps);
        if (window.inner_steps != 0) steps_s.push_back(ratio_of(window.time_us, window.inner_steps) / 1e6);
        if (window.outer_steps != 0)
            rounds_s.push_back(ratio_of(window.time_us, window.outer_steps) * one.report.fragments / 1e6);
    }
    group.furthest_step = std::max(group.furthest_step, group.step);
    group.round_s = median_of(rounds_s);
    group.epoch_samples = first.report.epoch_samples;
    group.plan = first.report.plan;
    group.plan_reason = first.report.plan_reason;
    const auto step_s = median_of(steps_s);
    if (step_s && *step_s > 0 && group.epoch_samples != 0) group.samples_per_s = 1 / *step_s;
    if (step_s && group.total_steps != 0)
        group.left_s = *step_s * static_cast<double>(group.total_steps - std::min(group.step, group.total_steps));
}

void add_contributions(const RunSnapshot &run, Trainers &trainers, TrainingStatus &group) {
    std::vector<double> losses;
    double all_steps = 0;
    for (TrainerFacts &one : trainers) {
        group.waiting += one.share.waiting / static_cast<double>(trainers.size());
        if (one.is_absent(group)) continue;
        all_steps += one.share.steps = ratio_of(one.report.window.own_steps, one.report.window.time_us);
        if (one.report.flaw != Flaw::none) continue;
        ++group.contributors;
        for (const auto &[name, value] : run.reports.of(one.id).published) {
            if (name == "loss" && std::isfinite(value)) losses.push_back(value);
        }
    }
    for (TrainerFacts &one : trainers)
        one.share.steps /= all_steps > 0 ? all_steps : 1;
    group.loss = median_of(losses);
}

Duration flaw_age(const RunSnapshot &run, const TrainerFacts &one) {
    return one.report.flaw_at_us == 0 ? Duration{} : run.now - run.reports.time_of(one.id, one.report.flaw_at_us);
}

/// Gossip has no averages that could be void, and push-sum counts its rounds on.
std::optional<Finding> find_no_outer_step(const RunSnapshot &run, const Trainers &trainers, const TrainingStatus &group) {
    Duration all_flawed = Duration::max(), lasting{};
    for (const TrainerFacts &one : trainers) {
        all_flawed = std::min(all_flawed, one.report.flaw == Flaw::not_finite ? flaw_age(run, one) : Duration{});
        if (one.report.void_averages > one.report.fragments && one.report.outer_steps == group.outer_steps)
            lasting = group.round_age;
    }
    lasting = std::max(lasting, all_flawed);
    if (lasting < kFlawIsShownAfter) return std::nullopt;
    return Finding{Finding::Kind::no_outer_step,
                   {},
                   {},
                   lasting,
                   "the run has diverged",
                   std::string(all_flawed > Duration{} ? "every contribution" : "the outer step") +
                       " is infinite or not a number, so the model has not changed for " + span_text(in_seconds(lasting)) +
                       ". Check the learning rate and the data"};
}

std::optional<Finding> find_overdue_round(const RunSnapshot &run, const Trainers &trainers, const TrainingStatus &group) {
    Duration lasting = Duration::max();
    double allowed_s = 0;
    for (const TrainerFacts &one : trainers) {
        lasting = std::min({lasting, one.share.step_age, run.now - run.reports.moved_at(one.id)});
        allowed_s = std::max(allowed_s, one.allowed_pause_s());
        if (run.reports.of(one.id).min_peers != 0) return std::nullopt;
    }
    if (in_seconds(lasting) < allowed_s) return std::nullopt;
    return Finding{Finding::Kind::overdue_round,
                   {},
                   {},
                   lasting,
                   "round " + std::to_string(group.round + 1) + " is overdue",
                   "no program has made a step for " + span_text(in_seconds(lasting)) +
                       (group.round_s ? ", and a round took " + span_text(*group.round_s) : "") +
                       ". Unless they evaluate or save, they hang, for example in reading their data"};
}

std::optional<Finding> find_left_out(const RunSnapshot &run, const TrainerFacts &one, const TrainingStatus &group) {
    const bool is_absent = one.is_absent(group);
    const Duration lasting = is_absent ? one.share.step_age : flaw_age(run, one);
    if (lasting < kFlawIsShownAfter) return std::nullopt;
    const std::string time = span_text(in_seconds(lasting)), advice = ". Check its learning rate, data and hardware";
    const std::string flaw = one.report.flaw == Flaw::outlier ? "far larger than usual" : "infinite or not a number";
    return Finding{Finding::Kind::left_out,
                   one.id,
                   {},
                   lasting,
                   label(run.reports, one.id) +
                       (!is_absent && one.report.flaw == Flaw::outlier ? " is left out or clipped" : " is left out"),
                   is_absent ? "its program has made no step for " + time + ", and the rounds continue without it"
                             : "its last contributions were " + flaw + advice};
}

std::optional<Finding> find_slow_machine(const RunSnapshot &run, const Trainers &trainers) {
    const TrainerFacts &slow = *std::ranges::max_element(trainers, {}, [](const TrainerFacts &one) { return one.share.step_s; });
    std::vector<double> steps_s, waiting;
    for (const TrainerFacts &one : trainers) {
        if (&one == &slow || one.share.step_s == 0) continue;
        steps_s.push_back(one.share.step_s);
        waiting.push_back(one.share.waiting);
    }
    const double usual_s = median_of(steps_s).value_or(0), usual_waiting = median_of(waiting).value_or(0);
    const std::uint64_t window_us = slow.report.window.time_us;
    if (window_us < kSlowWindowUs || slow.share.step_s < kSlowSteps * usual_s ||
        usual_waiting < slow.share.waiting + kSlowWaiting)
        return std::nullopt;
    return Finding{Finding::Kind::slow_machine,
                   slow.id,
                   {},
                   Duration(static_cast<Duration::rep>(std::min<std::uint64_t>(window_us, UINT32_MAX))),
                   label(run.reports, slow.id) + " slows the run",
                   "with its pauses, a step takes " + span_text(slow.share.step_s) + " instead of " + span_text(usual_s) +
                       ", so the others wait for " + percent_text(usual_waiting) + " of their time"};
}

void add_problems(const RunSnapshot &run, const Trainers &trainers, TrainingStatus &group, std::vector<Finding> &problems) {
    for (const TrainerFacts &one : trainers) {
        if (one.report.save_failure.empty()) continue;
        problems.push_back({Finding::Kind::save_fails,
                            one.id,
                            {},
                            run.now - run.reports.save_fails_since(one.id),
                            label(run.reports, one.id) + " cannot save",
                            one.report.save_failure});
    }
    for (const auto &stop : {find_no_outer_step(run, trainers, group), find_overdue_round(run, trainers, group)}) {
        if (!stop) continue;
        group.left_s.reset();
        group.samples_per_s.reset();
        if (stop->kind == Finding::Kind::overdue_round) group.contributors = 0;
        group.stop = stop->kind;
        const bool is_explained =
            stop->kind == Finding::Kind::overdue_round && std::ranges::any_of(run.blocked.waits, [](const Snapshot::Wait &wait) {
                return 2 * wait.waiting.size() >= wait.members;
            });  // by a straggler
        if (!is_explained && std::ranges::find(problems, stop->kind, &Finding::kind) == problems.end()) problems.push_back(*stop);
        return;
    }
    for (const TrainerFacts &one : trainers) {
        if (const auto problem = find_left_out(run, one, group)) problems.push_back(*problem);
    }
    if (const auto problem = find_slow_machine(run, trainers); problem && !group.is_secondary) problems.push_back(*problem);
}

}  // namespace

Training training_of(const RunSnapshot &run) {
    Training training;
    std::set<GroupId> groups;
    for (const auto &[id, history] : run.reports.histories())
        groups.insert(id);
    for (const auto &[id, record] : run.records) {
        if (record.furthest.inner != 0) groups.insert(id);  // a run of `sync_training` has no inner steps
    }
    if (groups.empty()) return training;
    std::map<GroupId, Trainers> by_group;
    for (const auto &[id, peer] : run.peers) {
        if (peer.is_member() && run.reports.of(id).training.phase == TrainingReport::Phase::training)
            by_group[peer.group].emplace_back(run, id);
    }
    std::set<std::uint64_t> islands;
    for (const GroupId id : groups) {
        if (!by_group.empty() && !by_group.contains(id)) continue;
        TrainingStatus &group = training.groups.emplace_back(remembered(run, id, !by_group.empty()));
        group.is_secondary = by_group.empty() && training.groups.size() > 1;
        if (by_group.empty()) continue;
        Trainers &trainers = by_group.at(id);
        add_progress(trainers, group);
        add_contributions(run, trainers, group);
        for (const TrainerFacts &one : trainers) {
            const std::uint64_t island = run.peers.at(one.id).island;
            group.is_secondary |= island != 0 && !islands.insert(island).second;
            training.shares[one.id] = one.share;
        }
        if (!run.recovery) add_problems(run, trainers, group, training.problems);
    }
    std::ranges::stable_sort(training.problems, {}, &Finding::kind);
    return training;
}

std::string training_text(const TrainingStatus &training) {
    const std::string step = position_text(training.step, training.epoch_samples != 0);
    const std::string age = span_text(std::round(in_seconds(training.round_age)));
    if (training.trainers == 0) {
        const std::string failure = training.last_failure.empty() ? "" : ". " + training.last_failure;
        if (training.state == RunState::paused)
            return "the run is paused at " + step + ". It continues when its trainers are started again" + failure;
        return (training.finished() ? "the training has finished at " : "no trainer is left. The last was at ") + step + failure;
    }
    const std::string who =
        std::to_string(training.contributors) + (training.contributors == 1 ? " contributor" : " contributors");
    std::string text = training.round == 0 ? "the first round is at " + step
                                           : "round " + std::to_string(training.round) + " ended " + age + " ago";
    text += ", with " + who + (training.loss ? " and a median loss of " + with_digits(*training.loss, 4) : "");
    if (training.waiting >= 0.5)
        text += ". The programs wait for the averages " + percent_text(training.waiting) + " of their time";
    return text;
}

}  // namespace pccl::protocol
