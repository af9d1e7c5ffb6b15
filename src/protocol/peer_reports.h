// Keeps the last report of each peer about itself, and its rates between the last two, for the status of the run.
//
// Invariant: a wrong report only shows wrong numbers, or spares its sender an order or the refusal of a slow newcomer. Pure.
// The master's thread runs it.
#pragma once

#include <array>
#include <map>

#include "base/ids.h"
#include "base/time.h"
#include "protocol/loss_trend.h"
#include "wire/messages.h"

namespace pccl::protocol {

/// Per second.
struct Rates {
    double operations = 0, sent = 0, received = 0;
    double communicating = 0;  ///< share of the time in which an operation was in flight, 0 to 1
};

class PeerReports {
public:
    void report(Time now, PeerId from, GroupId group, const wire::PeerReport &report);
    void forget(PeerId id) { entries_.erase(id); }
    /// The group begins again at this inner step, so a later checkpoint is not one of its present state.
    void founded(GroupId group, std::uint64_t step);
    void forget_run(GroupId group, std::uint32_t lineage);
    bool has(PeerId id) const { return entries_.contains(id); }
    /// An empty report if the peer has sent none.
    const wire::PeerReport &of(PeerId id) const;
    /// Returns whether the peer has reported a trainer.
    bool trains(PeerId id) const { return of(id).training.phase != TrainingReport::Phase::none; }
    /// Sums over all peers of the run since this master began, including those that have left.
    struct Totals {
        std::uint64_t operations = 0, sent = 0, received = 0, duration_us = 0, communicating_us = 0;
        std::array<std::uint64_t, wire::kDurationBuckets> durations{};
    };
    const Totals &totals() const { return totals_; }
    /// For rates. It lacks the first report of each peer, which can count days before a restart or a second join.
    const Totals &watched() const { return watched_; }
    /// 0 if its counters have not changed for a few seconds.
    Rates rates(Time now, PeerId id) const;
    /// How long the peer has reported a wait for `min_peers`; 0 if it reports none.
    Duration quorum_wait(Time now, PeerId id) const;
    /// A moment of the peer's TrainingReport on the master's clock.
    Time time_of(PeerId id, std::uint64_t moment_us) const;
    /// When the peer last reported more traffic than that of a few small calls.
    Time moved_at(PeerId id) const { return entries_.at(id).moved_at; }
    /// When the peer reported the first of its present failures to save.
    Time save_fails_since(PeerId id) const { return entries_.at(id).save_fails_since; }

    struct Checkpoint {
        TrainingReport::Checkpoint kind{};
        std::uint64_t step = 0;
        Time at;
        PeerId peer;
        std::string name;  ///< of that peer
    };
    /// The facts about a group's training that outlast its members.
    struct History {
        TrainingReport last;
        std::string last_name;  ///< of the peer that has sent `last`
        Time outer_step_at;
        Checkpoint checkpoint;  ///< the newest
        LossTrend trend;
    };
    const std::map<GroupId, History> &histories() const { return histories_; }

private:
    void remember(PeerId from, GroupId group);

    struct Entry {
        wire::PeerReport last;
        Time at, quorum_since, moved_at, save_fails_since;
        Rates rates;
    };
    std::map<PeerId, Entry> entries_;
    std::map<GroupId, History> histories_;
    Totals totals_, watched_;
};

}  // namespace pccl::protocol
