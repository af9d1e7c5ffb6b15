// Finds how many lanes a link over a short path needs. Pure: the link passes measurements, and applies the decision.
//
// Some networks limit each connection to a part of the card's rate. So a link that has a backlog tries twice as many lanes, and
// keeps them if its rate grows. From time to time it also tries half as many, and keeps those if they are enough. Each
// trial that fails doubles the time until the next one of its kind.
#pragma once

#include <cstddef>

namespace pccl::peer {

struct LaneMeasurement {
    double bytes_per_s = 0;    ///< Without a backlog, this is only an upper bound of what the lanes can carry.
    bool has_backlog = false;  ///< False means that something other than these lanes was the limit.
};

class LaneSearch {
public:
    /// The number of lanes that the link should send over now.
    std::size_t lanes() const { return lanes_; }

    /// Takes one measurement with lanes() lanes. No trial has more than `most` lanes.
    void observe(LaneMeasurement measured, std::size_t most);

private:
    enum class State { steady, tries_more, tries_fewer };

    /// The measurements that pass before the next trial of one kind.
    class Pause {
    public:
        bool is_over() const { return left_ == 0; }
        void count();
        void begin_longer();

    private:
        int left_ = 0;
        int last_ = 0;
    };

    void begin_trial(bool has_backlog, std::size_t most);
    void end_trial(LaneMeasurement measured);

    State state_ = State::steady;
    std::size_t lanes_ = 1;
    std::size_t kept_lanes_ = 1;  ///< A trial that fails returns to this number.
    double kept_rate_ = 0;        ///< The best recent rate with `kept_lanes_`.
    Pause before_more_;
    Pause before_fewer_;
};

}  // namespace pccl::peer
