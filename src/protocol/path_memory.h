// What a pair of peers has learned about its paths, and the path that its next attempt takes.
//
// The order is: all addresses and a simultaneous open; the same with a proof that large packets pass, which lets another address
// win; small segments; each relay. The first attempt has no proof, so a sound path costs nothing.
//
// Guarantee: learn() returns true at most once for small segments, once for avoiding the direct path, once for each relay and
// once for the return to the direct path, until start_over() or until the failures are forgiven. So a pair tries every path
// before it is given up, and it is given up in the end. Pure. The master's thread runs it.
#pragma once

#include <cstdint>
#include <string>
#include <vector>

#include "base/time.h"
#include "wire/paths.h"

namespace pccl::protocol {

/// After this long without a failure, earlier failures of a link no longer count.
inline constexpr Duration kForgiveAfter = std::chrono::minutes(10);

class PathMemory {
public:
    /// The relays of the run, by the numbers of their connections.
    using Relays = std::vector<std::uint64_t>;

    struct Failure {
        wire::PathFault fault = wire::PathFault::none;
        bool relayed = false;     ///< the connection that failed went through the relay
        std::uint64_t relay = 0;  ///< that the attempt was given; 0: none
        int breaks = 0;           ///< recent ones, including this one; 0: the link was not up
        std::string why;
    };
    /// True if the pair has a path left that it has not tried.
    bool learn(Time now, const Failure &failure, const Relays &relays);
    void came_up(Time now);
    /// The pair was given up, and is tried again.
    void start_over();
    void trial_passed() { direct_ = Direct::open; }

    /// Completes the search of an attempt or a trial.
    void describe(wire::Search &search, const Relays &relays, bool is_trial) const;
    /// True if the next attempt gets a relay without asking for one.
    bool needs_relay() const { return direct_ != Direct::open; }
    bool small_segments() const { return small_segments_; }
    /// A trial would pass although the direct path carries no data, so none begins before this time.
    Time no_trial_before() const { return direct_ == Direct::avoided ? failed_at_ + kForgiveAfter : Time{}; }
    /// The relays that have failed, the latest last.
    const Relays &failed_relays() const { return failed_relays_; }
    std::size_t untried(const Relays &relays) const;
    /// Each path with its result, since the link was last up.
    std::string results() const;

    /// Operations have reached this rate on a direct link between hosts that share a second LAN. True: make the link again.
    bool learn_rate(double mbit_per_s);
    bool prefers_spare_lan() const { return lan_ != Lan::usual && lan_ != Lan::usual_for_good; }

private:
    enum class Direct : std::uint8_t {
        open,
        missing,  ///< the last search found none
        avoided,  ///< it connects and then fails
    };
    enum class Lan : std::uint8_t { usual, moving, spare_on_trial, spare, usual_for_good };

    void note(const std::string &why);

    Direct direct_ = Direct::open;
    bool proves_ = false, small_segments_ = false;
    Relays failed_relays_;
    std::vector<std::string> results_;
    Time failed_at_, up_at_;
    Lan lan_ = Lan::usual;
    double usual_mbit_per_s_ = 0;
};

}  // namespace pccl::protocol
