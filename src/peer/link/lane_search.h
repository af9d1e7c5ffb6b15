// Finds how many lanes (TCP connections) a link with a short round trip needs. It does no I/O: the link passes in measurements,
// and applies the decision.
//
// Some networks limit each connection to a fraction of the network card's rate. So a link that has a backlog tries four times as
// many lanes, and keeps them if its rate grows. From time to time it also tries half as many, and keeps those if they are enough.
// On a busy host a trial can succeed by chance, so the next few measurements must confirm the gain.
// Each trial that fails doubles the time until the next trial in the same direction.
#pragma once

#include <cstddef>
#include <optional>

namespace pccl::peer {

/// Holds one measurement of a link's throughput with its current number of lanes.
struct LaneMeasurement {
    /// This is the rate of all lanes together while they were sending. Without a backlog, it is only an upper bound of what the
    /// lanes can carry.
    double bytes_per_s = 0;
    /// Whether frames had to wait for the lanes. If false, something other than the lanes limited the rate.
    bool has_backlog = false;
};

/// Chooses the number of lanes of a link by trying more or fewer, and comparing the rates.
class LaneSearch {
public:
    /// Returns the number of lanes that the link should send over now.
    std::size_t lanes() const { return lanes_; }

    /// Returns the number of lanes that the path is known to need. It is lanes() without those that only use_at_least() has
    /// added.
    std::size_t lanes_for_path() const { return exceeds_least() ? lanes_ : lanes_before_least_; }

    /// Makes the search continue from at least this many lanes, which the link uses for another reason. No trial has fewer.
    void use_at_least(std::size_t lanes);

    /// Takes a measurement that was made with lanes() lanes, and can change lanes(). No trial uses more than `most` lanes.
    void observe(LaneMeasurement measured, std::size_t most);

private:
    enum class State { steady, tries_more, tries_fewer };

    /// Counts down the measurements that must pass before the next trial of more lanes, or the next trial of fewer lanes.
    class Pause {
    public:
        bool is_over() const { return left_ == 0; }
        void count();
        /// Starts a new countdown that is twice as long as the previous one, within fixed bounds.
        void begin_longer(int shortest);

    private:
        int left_ = 0;
        int last_ = 0;
    };

    /// Describes the last step to more lanes, while the measurements after it have not confirmed its gain.
    struct Probation {
        std::size_t lanes_before = 0;
        double rate_before = 0;
        double sum_of_rates = 0;
        int measurements = 0;
    };

    bool exceeds_least() const { return least_lanes_ == 1 || kept_lanes_ > least_lanes_; }
    void confirm(double rate);
    void begin_trial(bool has_backlog, std::size_t most);
    void end_trial(LaneMeasurement measured);

    State state_ = State::steady;
    std::size_t lanes_ = 1;
    std::size_t least_lanes_ = 1;
    /// The search had found this number of lanes when use_at_least() last raised `least_lanes_`.
    std::size_t lanes_before_least_ = 1;
    /// The link uses this number of lanes outside of trials, and returns to it when a trial fails.
    std::size_t kept_lanes_ = 1;
    /// Trials are compared with this rate, the best recent one with `kept_lanes_` lanes, in bytes per second.
    double kept_rate_ = 0;
    std::optional<Probation> probation_;
    Pause before_more_;
    Pause before_fewer_;
};

}  // namespace pccl::peer
