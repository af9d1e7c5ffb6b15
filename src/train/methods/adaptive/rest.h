// Suspends a peer whose link seems to slow the run. During this *rest*, the peer stays connected without asking for its
// admission, and watches the members.
//
// It returns if they gain nothing, when its link has recovered, when they need it, and otherwise after a time that doubles with
// each rest. Guarantee: it reads and writes no state. The trainer's thread calls it; a worker runs meanwhile.
#pragma once

#include <atomic>
#include <functional>

#include "train/catch_up/link_echo.h"
#include "train/run/collectives.h"

namespace pccl::train {

/// The conditions under which a suspended peer returns to the run.
struct RestTerms {
    /// The size of the message that tests the link. It is 0 if another process of the island makes the test.
    std::size_t bytes = 0;
    /// The link has recovered if it carries `bytes` to the members and back within this time.
    double recovered_s = 0.0;
    /// Returns whether the members gain from this peer's absence, given their MembersNews::average_s. If it is empty, they count
    /// as gaining.
    std::function<bool(double)> gains{};
    /// Whether the peer was too slow to join, and so has no measurements of its own. It then waits until its link reaches
    /// MembersNews::least_bytes_per_s.
    bool is_candidate = false;
};

/// One suspension of this peer. It waits outside the run until there is a reason to return or to give up.
class Rest {
public:
    /// The reason for which a suspension ends. An island follows the largest value among its processes.
    enum class End : std::uint8_t { cut_off, tries_again, is_needed, gains_nothing, has_recovered, run_is_over, must_leave };

    /// `earlier` is the number of suspensions that this peer has had before. Each of them doubles the waiting times.
    Rest(Collectives &collectives, const std::atomic<bool> &interrupted, RestTerms terms, unsigned earlier);
    /// Blocks until the suspension ends, and returns the reason. The peer must not be connected, and is not connected afterwards.
    /// Fails if an operator has removed the peer.
    Result<End> await_end();

private:
    void watch();
    std::optional<End> end_by_news();
    std::optional<End> end_by_members(Clock::Time now) const;
    void ask(Clock::Time now);
    void take_answer(const wire::FetchNote &note);

    Collectives &collectives_;
    wire::FetchCalls &calls_;
    const std::atomic<bool> &interrupted_;
    const RestTerms terms_;
    /// The factor for the shortest and the longest duration of this suspension. It doubles with each earlier suspension.
    const double patience_;
    const Clock::Time since_;
    std::atomic<bool> stop_{false};

    // The worker thread owns the following fields while it runs.
    std::optional<End> end_;
    MembersNews news_;
    /// The members that have answered since the last poll.
    std::vector<PeerId> members_;
    std::optional<Clock::Time> unserved_since_;
    Clock::Time next_poll_;
    Clock::Time next_echo_;
    LinkEcho echo_;
    double bytes_per_s_ = 0.0;
    double round_trip_s_ = 1.0;
    bool has_recovered_ = false;
};

}  // namespace pccl::train
