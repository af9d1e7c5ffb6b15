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

/// Decides from the members' votes whether an admission takes place now, and tracks the work that it leaves for later.
class Admission {
public:
    /// The points in a schedule at which the members can regroup.
    enum class Point : std::uint8_t {
        /// Within a round, the members only decide whether to regroup, so that an average can come first.
        within_round,
        /// The members regroup as they have decided at `within_round`.
        as_decided,
        before_launch,
        after_launch,
        between_syncs
    };
    /// The reasons for which the members need to regroup. They are equal at all members, and in all groups.
    struct Needs {
        bool admits = false;
        bool has_too_few = false;
        bool repairs = false;
        bool thaws = false;
        explicit operator bool() const { return admits || has_too_few || repairs || thaws; }
    };
    /// The indices of the values in a Ballot. The members take the maximum of each value.
    enum Vote : std::uint8_t {
        /// The member's inner step.
        kStep,
        /// A late program may be changing the shared tensors.
        kLate,
        /// A program is finishing.
        kEnds,
        /// A program continues to train.
        kContinues,
        /// A parameter must thaw first, because a synchronization would replace the members' steps on it.
        kWaits,
        /// A newcomer that was ready has fallen behind again.
        kBehind,
        kVotes
    };
    using Ballot = std::array<std::uint64_t, kVotes>;
    /// Describes how the members look for newcomers and admit them at one of the points of a round at which they can do so.
    struct Rule {
        /// Whether the members ask the master if newcomers wait.
        bool asks = true;
        /// Whether the members regroup only if newcomers wait, and for no other reason.
        bool needs_newcomers = false;
        /// Whether the members also thaw parameters and repair states.
        bool repairs = true;
        /// The votes on which the decision depends.
        std::vector<Vote> votes{};
        /// Whether the members exchange their votes. It is false if they know that their votes are equal.
        bool members_vote = true;
    };
    enum class Decision : std::uint8_t { not_needed, vetoed, postponed, regroup };
    struct Outcome {
        Decision decision = Decision::not_needed;
        /// Whether this peer has voted kLate, because its program was late.
        bool was_late = false;
        bool is_synchronized = false;
        /// The run's inner step at which the members have regrouped. With shared epochs, it is SampleAccount::clock.
        std::uint64_t step = 0;
    };

    /// When the members of a fixed schedule admit newcomers.
    enum class Timing : std::uint8_t {
        /// They admit at the boundary that follows an outer step.
        after_launch,
        /// They admit just before an average. This suits a large state, which a newcomer has fetched (outer/outer_joining.cc).
        before_launch
    };
    /// The work that remains from the last synchronization of the shared state.
    enum class State : std::uint8_t {
        settled,
        /// The members launch an average next, and the newcomers take part in it.
        entering,
        /// This member must send the state to newcomers again after its next outer step.
        sends_again,
        /// This peer is a newcomer that must receive the state again after the members' next outer step.
        receives_again
    };
    /// The most consecutive admissions that the members skip because programs are late.
    static constexpr std::uint32_t kMostSkipped = 3;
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

    /// Records that the members have synchronized their state, and what they `held` besides it. `resyncs` means that newcomers do
    /// not receive a held average, and so need the state again after its outer step.
    void synchronized(Held held, bool resyncs, bool newcomer) {
        PCCL_ASSERT(state_ == State::settled);
        postponed_ = 0;
        if (held == Held::before_launch) state_ = State::entering;
        if (held == Held::average && resyncs) state_ = newcomer ? State::receives_again : State::sends_again;
    }
    /// Records that this peer has done the work that remained from the last synchronization.
    void settle() {
        PCCL_ASSERT(state_ != State::settled);
        state_ = State::settled;
    }
    /// Returns whether the members skip this admission, and counts that. `late` means that a late program may be changing shared
    /// tensors.
    bool skips(bool late) {
        skipped_ = late && !has_skipped_most() ? skipped_ + 1 : 0;
        return skipped_ != 0;
    }
    /// Returns whether the members postpone this admission because a newcomer that was ready has fallen `behind` again, and
    /// counts that.
    bool postpones(bool behind) { return behind && postponed_++ < kMostPostponed; }
    /// Sets the vote kWaits if the admission should wait for a newcomer that has fallen behind. Call it after the members' vote
    /// and before the vote within an island.
    void wait_for_followers(Point point, Ballot &ballot) {
        if (precedes_launch(point) && postpones(ballot[kBehind] != 0)) ballot[kWaits] = 1;
    }
    /// Returns whether the members regroup now, given the combined votes. It reduces `needs` to the things that they do now.
    Decision decide(Point point, const Ballot &ballot, Needs &needs) {
        const bool is_late = ballot[kLate] != 0;
        const bool waits = ballot[kWaits] != 0;
        const bool continues = ballot[kContinues] != 0;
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
    /// Forgets all state, when this peer is out of the run.
    void reset() { *this = {}; }

private:
    Timing timing_ = Timing::after_launch;
    State state_ = State::settled;
    std::uint32_t skipped_ = 0;
    std::uint32_t postponed_ = 0;
};

}  // namespace pccl::train
