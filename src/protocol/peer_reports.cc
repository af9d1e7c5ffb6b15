// See peer_reports.h.
#include "protocol/peer_reports.h"

#include <algorithm>

namespace pccl::protocol {
namespace {

/// A peer reports once a second while its counters change.
constexpr Duration kFresh = std::chrono::milliseconds(3500);
/// The time between two reports of which one waited for the other in a buffer says nothing about the rates.
constexpr Duration kLeastBetween = std::chrono::milliseconds(200);

}  // namespace

void PeerReports::report(Time now, PeerId from, const wire::PeerReport &report) {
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
    const auto add = [](std::uint64_t &sum, std::uint64_t before, std::uint64_t after) {
        sum += after > before ? after - before : 0;
    };
    add(totals_.operations, last.operations, report.operations);
    add(totals_.sent, last.sent, report.sent);
    add(totals_.received, last.received, report.received);
    add(totals_.duration_us, last.duration_us, report.duration_us);
    for (std::size_t i = 0; i < std::min(report.durations.size(), totals_.durations.size()); ++i)
        add(totals_.durations[i], i < last.durations.size() ? last.durations[i] : 0, report.durations[i]);
    if (last.min_peers == 0) entry.quorum_since = now;
    entry.last = report;
    entry.at = now;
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
