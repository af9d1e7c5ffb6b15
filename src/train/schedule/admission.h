// Where an OuterTrainer stands in the admission of newcomers. Pure.
//
// Guarantee: all members have the same timing, and skip the same admissions.
#pragma once

#include <cstdint>

#include "base/assert.h"
#include "train/state/held.h"

namespace pccl::train {

class Admission {
public:
    /// When the members admit newcomers.
    enum class Timing : std::uint8_t {
        after_launch,  ///< at the boundary that follows an outer step
        before_launch  ///< for a large state, which a newcomer has fetched (outer_admission.cc)
    };
    /// What the last synchronization has left to do.
    enum class State : std::uint8_t {
        settled,
        entering,       ///< the members launch an average next, and newcomers take part in it
        sends_again,    ///< newcomers must still receive the state after this member's next outer step
        receives_again  ///< this peer is such a newcomer
    };
    static constexpr std::uint32_t kMostSkipped = 3;  ///< admissions in a row, because of programs that are late
    static constexpr std::uint32_t kMostPostponed = 3;

    State state() const { return state_; }
    bool synchronizes_again() const { return state_ == State::sends_again || state_ == State::receives_again; }
    bool admits_before_launch() const { return timing_ == Timing::before_launch; }
    bool has_skipped_most() const { return skipped_ == kMostSkipped; }

    void set_timing(Timing timing) { timing_ = timing; }

    /// The members have agreed on a state with `held`. `resyncs`: newcomers do not receive an average that is held.
    void synchronized(Held held, bool resyncs, bool newcomer) {
        PCCL_ASSERT(state_ == State::settled);
        postponed_ = 0;
        if (held == Held::before_launch) state_ = State::entering;
        if (held == Held::average && resyncs) state_ = newcomer ? State::receives_again : State::sends_again;
    }
    /// This peer has done what the last synchronization has left.
    void settle() {
        PCCL_ASSERT(state_ != State::settled);
        state_ = State::settled;
    }
    /// Whether the members postpone an admission. `late`: a program that is late may be changing shared tensors.
    bool skips(bool late) {
        skipped_ = late && !has_skipped_most() ? skipped_ + 1 : 0;
        return skipped_ != 0;
    }
    /// Whether they postpone it because a newcomer that was ready has fallen `behind` again.
    bool postpones(bool behind) { return behind && postponed_++ < kMostPostponed; }
    void nobody_waits() { skipped_ = 0; }
    /// This peer is out of the run.
    void reset() { *this = {}; }

private:
    Timing timing_ = Timing::after_launch;
    State state_ = State::settled;
    std::uint32_t skipped_ = 0, postponed_ = 0;
};

}  // namespace pccl::train
