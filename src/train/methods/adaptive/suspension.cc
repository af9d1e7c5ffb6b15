// See train/methods/adaptive/suspension.h.
#include "train/methods/adaptive/suspension.h"

#include <algorithm>
#include <array>

#include <pccl/extend.h>

#include "base/trainer_tags.h"
#include "base/units.h"

namespace pccl::train {

/// The groups of an island probe by themselves, and the whole island rests.
Status Suspension::follow_probe(const std::optional<LinkProbe> &decided, const Plan &plan) {
    std::uint64_t resting = decided ? decided->links.slow_members : 0;
    if (config_.min_peers > 1) PCCL_TRY(consensus_.largest(IslandConsensus::Topic::world, resting));
    run_.excuse(resting);
    if (!decided) return {};
    const LinkProbe &probe = *decided;
    const LinkMeasures &links = probe.links;
    pcclLogWarning(((probe.is_slow() ? "this machine" : "peer " + std::to_string(probe.slow_peer)) +
                    " is suspended: its link is " +
                    short_number((probe.is_slow() ? probe.own_s : links.slow_s) / std::max(links.others_s, 1e-3)) +
                    " times slower than the others'. It returns when the link has recovered, or if the run gains nothing")
                       .c_str());
    collectives_.show(trainer_tags::kLeftForSlowLink, static_cast<double>(probe.slow_peer));
    if (!probe.is_slow()) return {};
    rest_ = {2 * probe.bytes, std::min(probe.own_s / 3.0, 0.1 + 4.0 * links.others_s),
             [links, plan](double average_s) { return plan.gain_without(links, average_s) > 1.0; }};
    return {};
}

Status Suspension::await_end(RestTerms terms) {
    using End = Rest::End;
    constexpr std::array kCauses{"it has lost its connection", "it has been suspended for long", "the run needs it",
                                 "the others gain nothing without it", "its link has recovered, or suffices now"};
    const Stopwatch blocked(collectives_.clock(), reporter_.status().blocked_s);
    const OpenWait wait = collectives_.open_wait("the end of its suspension", OpenWaits::Progress::none);
    reporter_.status().cannot_help = true;
    reporter_.show_phase(TrainingReport::Phase::joining);
    const Result<End> own = Rest(collectives_, interrupts_.flag(), std::move(terms), rests_++).await_end();
    PCCL_TRY(consensus_.conclude(interrupts_.is_raised() ? interruption() : own ? Status{} : own.error()));
    auto end = static_cast<std::uint64_t>(*own);
    PCCL_TRY(consensus_.largest(IslandConsensus::Topic::turn, end));
    if (end >= kCauses.size()) {
        const bool is_over = static_cast<End>(end) == End::run_is_over;
        return Error{pcclInvalidUsage,
                     is_over ? "the run has ended while this peer was suspended" : "a request to leave has ended the suspension",
                     ErrorReason::run_finished};
    }
    reporter_.status().cannot_help = false;
    pcclLogWarning((std::string("this machine returns, because ") + kCauses.at(end)).c_str());
    return {};
}

}  // namespace pccl::train
