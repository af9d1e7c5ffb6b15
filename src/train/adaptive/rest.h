// A peer whose link seems to slow the run rests: it stays connected without asking for its admission, and watches the members.
//
// It returns if they gain nothing, when its link has recovered, when they need it, and otherwise after a time that doubles with
// each rest. Guarantee: it reads and writes no state. The trainer's thread calls it; a worker runs meanwhile.
#pragma once

#include <atomic>
#include <functional>

#include "train/catch_up/link_echo.h"
#include "train/run/collectives.h"

namespace pccl::train {

struct RestTerms {
    /// The link has recovered if it carries these bytes there and back in this time. 0: another process of the island decides.
    std::size_t bytes = 0;
    double recovered_s = 0.0;
    /// Whether the members gain from this peer's absence, by MembersNews::average_s. Empty: they do.
    std::function<bool(double)> gains{};
    bool is_candidate = false;  ///< it has no figures of its own, and waits until it has MembersNews::least_bytes_per_s
};

class Rest {
public:
    /// An island follows the largest of its processes.
    enum class End : std::uint8_t { cut_off, tries_again, is_needed, gains_nothing, has_recovered, run_is_over, must_leave };

    /// `earlier`: the rests that this peer has had.
    Rest(Collectives &collectives, const std::atomic<bool> &interrupted, RestTerms terms, unsigned earlier);
    /// Blocks. The peer must not be connected, and is not afterwards. Fails if an operator has removed it.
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
    const double patience_;  ///< a factor for the times
    const Clock::Time since_;
    std::atomic<bool> stop_{false};

    // The worker's.
    std::optional<End> end_;
    MembersNews news_;
    std::vector<PeerId> members_;  ///< that have answered since the last poll
    std::optional<Clock::Time> unserved_since_;
    Clock::Time next_poll_, next_echo_;
    LinkEcho echo_;
    double bytes_per_s_ = 0.0, round_trip_s_ = 1.0;
    bool has_recovered_ = false;
};

}  // namespace pccl::train
