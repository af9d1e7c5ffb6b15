// See peer_reports.h.
#include "protocol/peer_reports.h"

#include <algorithm>
#include <cmath>

namespace pccl::protocol {
namespace {

/// A peer reports once a second while its counters change.
constexpr Duration kFresh = std::chrono::milliseconds(3500);
/// The time between two reports of which one waited for the other in a buffer says nothing about the rates.
constexpr Duration kLeastBetween = std::chrono::milliseconds(200);
constexpr std::uint64_t kBytesOfSmallCalls = 4096;
constexpr Duration kSameSave = std::chrono::seconds(10);
/// Nine years. A wrong report must not overflow a Duration.
constexpr std::uint64_t kOldestUs = std::uint64_t{1} << 48U;

void add_growth(PeerReports::Totals &totals, const wire::PeerReport &last, const wire::PeerReport &report) {
    const auto add = [](std::uint64_t &sum, std::uint64_t before, std::uint64_t after) {
        sum += after > before ? after - before : 0;
    };
    add(totals.operations, last.operations, report.operations);
    add(totals.sent, last.sent, report.sent);
    add(totals.sent, last.training.uploaded, report.training.uploaded);
    add(totals.received, last.received, report.received);
    add(totals.duration_us, last.duration_us, report.duration_us);
    add(totals.communicating_us, last.communicating_us, report.communicating_us);
    for (std::size_t i = 0; i < std::min(report.durations.size(), totals.durations.size()); ++i)
        add(totals.durations[i], i < last.durations.size() ? last.durations[i] : 0, report.durations[i]);
}

}  // namespace

void PeerReports::report(Time now, PeerId from, GroupId group, const wire::PeerReport &report) {
    Entry &entry = entries_[from];
    const wire::PeerReport &last = entry.last;
    const Duration between =
        std::clamp<Duration>(now - entry.at, Duration(1), kFresh);  // after a pause the counters begin to move now
    const double seconds = std::chrono::duration<double>(between).count();
    const auto rate = [seconds](std::uint64_t before, std::uint64_t after) {
        return after > before ? static_cast<double>(after - before) / seconds : 0;
    };
    if (entry.at != Time{} && between >= kLeastBetween) {
        entry.rates = {rate(last.operations, report.operations), rate(last.sent, report.sent),
                       rate(last.received, report.received),
                       std::min(1.0, rate(last.communicating_us, report.communicating_us) / 1e6)};
    }
    add_growth(totals_, last, report);
    if (entry.at != Time{}) add_growth(watched_, last, report);
    if (last.min_peers == 0) entry.quorum_since = now;
    if (report.sent + report.received > last.sent + last.received + kBytesOfSmallCalls) entry.moved_at = now;
    if (last.training.save_failure.empty()) entry.save_fails_since = now;
    entry.last = report;
    entry.at = now;
    if (report.training.phase >= TrainingReport::Phase::training) remember(from, group);
}

void PeerReports::remember(PeerId from, GroupId group) {
    const TrainingReport &report = of(from).training;
    if (histories_.size() >= wire::kMaxPeers && !histories_.contains(group)) histories_.erase(histories_.begin());
    History &history = histories_[group];
    if (history.last.lineage != report.lineage) history = {};
    history.last = report;
    for (const auto &[name, value] : of(from).published) {
        if (name == "loss" && std::isfinite(value) && report.flaw == TrainingReport::Flaw::none)
            history.trend.add(report.inner_steps, value);
    }
    history.last_name = of(from).name;
    history.outer_step_at = time_of(from, report.outer_step_at_us);
    const Checkpoint own{report.checkpoint, report.checkpoint_step, time_of(from, report.checkpoint_at_us), from, of(from).name};
    Checkpoint &known = history.checkpoint;
    // A run that has gone back saves an earlier step later. Peers that save together differ by less than kSameSave.
    const bool is_newer = own.kind == TrainingReport::Checkpoint::saved && own.at - known.at > kSameSave;
    const bool is_further = std::pair(own.step, own.kind) > std::pair(known.step, known.kind);
    if (is_newer || (is_further && (known.kind != TrainingReport::Checkpoint::saved || known.at - own.at <= kSameSave)))
        known = own;
}

void PeerReports::founded(GroupId group, std::uint64_t step) {
    const auto found = histories_.find(group);
    if (found != histories_.end() && found->second.checkpoint.step > step) found->second.checkpoint = {};
    if (found != histories_.end() && found->second.trend.later().first_step > step) found->second.trend = {};
}

void PeerReports::forget_run(GroupId group, std::uint32_t lineage) {
    const auto found = histories_.find(group);
    if (found != histories_.end() && found->second.last.lineage == lineage) histories_.erase(found);
}

Time PeerReports::time_of(PeerId id, std::uint64_t moment_us) const {
    const Entry &entry = entries_.at(id);
    const std::uint64_t sent_us = entry.last.training.now_us;
    return entry.at + -Duration(static_cast<Duration::rep>(std::min(sent_us - std::min(sent_us, moment_us), kOldestUs)));
}

const wire::PeerReport &PeerReports::of(PeerId id) const {
    static const wire::PeerReport kNone;
    const auto found = entries_.find(id);
    return found == entries_.end() ? kNone : found->second.last;
}

Duration PeerReports::quorum_wait(Time now, PeerId id) const {
    return of(id).min_peers == 0 ? Duration{} : now - entries_.at(id).quorum_since;
}

Rates PeerReports::rates(Time now, PeerId id) const {
    const auto found = entries_.find(id);
    return found == entries_.end() || now - found->second.at > kFresh ? Rates{} : found->second.rates;
}

}  // namespace pccl::protocol
