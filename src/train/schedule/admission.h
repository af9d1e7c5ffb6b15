// The decisions of an admission, at which the members regroup: they admit newcomers, thaw parameters and repair states. Pure.
//
// Guarantee: all members have the same timing, and skip the same admissions.
#pragma once

#include <array>
#include <cstdint>
#include <vector>

#include "base/assert.h"
#include "train/state/held.h"

namespace pccl::train {

class Admission {
public:
    /// The places of a schedule at which the members can regroup.
    enum class Point : std::uint8_t {
        within_round,  ///< the members only decide, so that an average can come first
        as_decided,    ///< after such a decision
        before_launch,
        after_launch,
        between_syncs
    };
    /// The reasons to regroup. Equal at all members, and in all groups.
    struct Needs {
        bool admits = false, has_too_few = false, repairs = false, thaws = false;
        explicit operator bool() const { return admits || has_too_few || repairs || thaws; }
    };
    /// The members take the largest of each vote.
    enum Vote : std::uint8_t {
        kStep,       ///< the inner step
        kLate,       ///< a late program may be changing the shared tensors
        kEnds,       ///< a program is finishing
        kContinues,  ///< a program is not
        kWaits,      ///< a parameter must thaw first, because a synchronization would replace the members' steps on it
        kBehind,     ///< a newcomer that was ready has fallen behind again
        kVotes
    };
    using Ballot = std::array<std::uint64_t, kVotes>;
    /// The procedure at a point.
    struct Rule {
        bool asks = true;              ///< the members ask the master whether newcomers wait
        bool needs_newcomers = false;  ///< they regroup for no other reason
        bool repairs = true;           ///< they also thaw and repair
        std::vector<Vote> votes{};     ///< on which the decision depends
        bool members_vote = true;      ///< false: they know that their votes are equal
    };
    enum class Decision : std::uint8_t { not_needed, vetoed, postponed, regroup };
    struct Outcome {
        Decision decision = Decision::not_needed;
        bool was_late = false;  ///< this peer has voted kLate
        bool is_synchronized = false;
        std::uint64_t step = 0;  ///< on which the members have regrouped
    };

    /// When the members of a fixed schedule admit newcomers.
    enum class Timing : std::uint8_t {
        after_launch,  ///< at the boundary that follows an outer step
        before_launch  ///< for a large state, which a newcomer has fetched (outer/outer_joining.cc)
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
    static bool precedes_launch(Point point) { return point == Point::before_launch || point == Point::between_syncs; }
    Rule rule_at(Point point, bool can_be_late, bool shares_tensors) const {
        switch (point) {
        case Point::within_round: return {.needs_newcomers = true, .repairs = false, .votes = {kContinues}};
        case Point::before_launch:
            return {
                .asks = admits_before_launch(), .needs_newcomers = true, .repairs = false, .votes = {kWaits, kLate, kContinues}};
        case Point::between_syncs: return {.votes = {kStep, kLate, kEnds, kWaits}};
        case Point::as_decided:
        case Point::after_launch: break;
        }
        return {.asks = point == Point::after_launch && !admits_before_launch(),
                .votes = can_be_late ? std::vector{kLate} : std::vector<Vote>{},
                .members_vote = can_be_late && shares_tensors};
    }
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
    /// Between the vote of the members and that of an island.
    void wait_for_followers(Point point, Ballot &ballot) {
        if (precedes_launch(point) && postpones(ballot[kBehind] != 0)) ballot[kWaits] = 1;
    }
    /// `needs` become the things that the members do now.
    Decision decide(Point point, const Ballot &ballot, Needs &needs) {
        const bool is_late = ballot[kLate] != 0, waits = ballot[kWaits] != 0, continues = ballot[kContinues] != 0;
        switch (point) {
        case Point::within_round: return continues ? Decision::regroup : Decision::vetoed;
        case Point::between_syncs:
            needs.admits &= !waits;
            if (is_late || ballot[kEnds] != 0) return Decision::vetoed;
            return needs ? Decision::regroup : Decision::postponed;
        case Point::before_launch:
            if (waits || !continues) return Decision::postponed;
            break;
        case Point::as_decided:
        case Point::after_launch: break;
        }
        return skips(is_late) ? Decision::vetoed : Decision::regroup;
    }
    void nobody_waits() { skipped_ = 0; }
    /// This peer is out of the run.
    void reset() { *this = {}; }

private:
    Timing timing_ = Timing::after_launch;
    State state_ = State::settled;
    std::uint32_t skipped_ = 0, postponed_ = 0;
};

}  // namespace pccl::train
