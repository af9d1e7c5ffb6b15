// Why this peer's training stops, and the operator's order to end that all members have learnt. Pure.
//
// The reason and the order are atomic, because the program can end its loop while another thread makes a round without it.
#pragma once

#include <atomic>
#include <cstdint>
#include <optional>

#include "base/lineage.h"
#include "train/average/contribution_summary.h"

namespace pccl::train {

enum class StopReason : std::uint8_t {
    /// Nothing has stopped the training.
    open,
    /// This program declares the run finished.
    stops_run,
    /// Another program has declared the run finished, and too few members would be left.
    is_stopped,
    /// This program stops, and the run can be resumed.
    halts_run,
    /// Another program has halted, and too few members would be left.
    is_halted,
    /// This program leaves because of a signal.
    is_signalled,
    /// This peer has finished outside the run, and no master has confirmed its model.
    is_unconfirmed,
    /// The run has continued or ended without this peer.
    is_left_behind
};

class StopState {
public:
    StopReason reason() const { return reason_; }
    void set_reason(StopReason reason) { reason_ = reason; }
    /// Returns the stop that this peer's last contributions announce to the members.
    Stop own_stop() const {
        return reason_ == StopReason::stops_run ? Stop::finishes : reason_ == StopReason::halts_run ? Stop::halts : Stop::none;
    }
    /// Follows the stop that an average has announced, unless this peer has a reason of its own.
    void follow(Stop stop) {
        if (stop != Stop::none && reason_ == StopReason::open)
            reason_ = stop == Stop::halts ? StopReason::is_halted : StopReason::is_stopped;
    }
    /// Returns whether another program has ended the run for this peer.
    bool is_stopped_by_other() const { return reason_ == StopReason::is_stopped || reason_ == StopReason::is_halted; }

    /// Returns the order to end that all members have learnt from one average.
    RunOrder common_order() const { return RunOrder::of_word(common_word_); }
    /// `word` is a RunOrder::word(), or 0 for no order.
    void set_common_order(std::uint64_t word) { common_word_ = word; }

    /// Returns the inner step of the final model, if the program has loaded that instead of training.
    std::optional<std::uint64_t> final_step() const { return final_step_; }
    void set_final_step(std::uint64_t step) { final_step_ = step; }

private:
    std::atomic<StopReason> reason_ = StopReason::open;
    std::atomic<std::uint64_t> common_word_ = 0;
    std::optional<std::uint64_t> final_step_;
};

}  // namespace pccl::train
