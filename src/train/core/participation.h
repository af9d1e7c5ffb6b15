// Tracks whether the program takes part in the rounds of its method. Pure.
//
// With a quorum, rounds can be made without a program that is late (outer/attendance.h). The trainer does not touch the program's
// parameters meanwhile, and merges those rounds into them at one of the program's next steps.
#pragma once

#include <cstddef>
#include <cstdint>
#include <utility>
#include <vector>

#include "base/assert.h"
#include "base/result.h"

namespace pccl::train {

/// Records whether the program was late for a round, and what its parameters have missed since then.
class Participation {
public:
    enum class Program : std::uint8_t {
        present,
        /// A round was made without the program, and its parameters do not contain that round yet.
        late,
        /// The program's last step has merged the missed rounds into its parameters.
        returned
    };
    /// The purpose for which the trainer makes rounds at this moment.
    enum class Rounds : std::uint8_t {
        /// Rounds, if there are any, are made within a step of the program.
        of_step,
        /// Rounds are made in the background, because the program is late.
        stand_in,
        /// The last rounds are made, at the end of training.
        ending
    };

    Program program() const { return program_; }
    bool is_late() const { return program_ == Program::late; }
    bool is_ending() const { return rounds_ == Rounds::ending; }
    /// Returns whether the program waits in a call for the present round.
    bool waits() const { return rounds_ != Rounds::stand_in; }
    /// Returns whether the present round has no contribution of the program, and leaves its parameters alone. That includes the
    /// last rounds of a program that was late: the others may have finished, and a contribution would give it a model of its own.
    bool is_absent() const { return rounds_ == Rounds::stand_in || (is_ending() && program_ != Program::present); }

    /// Records a step of the program. `called` means that the step may change the parameters. Returns whether the missed rounds
    /// must be merged into them now.
    bool step(bool called) {
        PCCL_ASSERT(rounds_ == Rounds::of_step);
        const bool returns = is_late() && called;
        if (returns || !is_late()) program_ = returns ? Program::returned : Program::present;
        return returns;
    }
    void begin(Rounds rounds) {
        PCCL_ASSERT(rounds_ == Rounds::of_step && rounds != Rounds::of_step);
        rounds_ = rounds;
        if (rounds == Rounds::stand_in) program_ = Program::late;
    }
    void end() {
        PCCL_ASSERT(rounds_ != Rounds::of_step);
        rounds_ = Rounds::of_step;
    }
    /// Restores the program's lateness and its unmerged fragments from an exact checkpoint.
    void resume(Program program, std::vector<std::size_t> unmerged) {
        PCCL_ASSERT(rounds_ == Rounds::of_step);
        program_ = program;
        unmerged_ = std::move(unmerged);
    }
    /// Forgets all missed rounds, because the program has the outer parameters, or will get them when it joins.
    void reset() { *this = {}; }

    /// Records that an average with the program's contribution was applied to this fragment while the program was absent.
    void leave_unmerged(std::size_t fragment) {
        PCCL_ASSERT(is_absent());
        unmerged_.push_back(fragment);
    }
    const std::vector<std::size_t> &unmerged() const { return unmerged_; }
    std::vector<std::size_t> take_unmerged() { return std::exchange(unmerged_, {}); }

    /// Returns the outcome of the last round that was made without the program. The program receives a failure at its next step.
    const Status &missed_outcome() const { return missed_outcome_; }
    void set_missed_outcome(Status outcome) { missed_outcome_ = std::move(outcome); }
    Status take_missed_outcome() { return std::exchange(missed_outcome_, {}); }

    /// Returns whether the last average had a member that was not in its last rounds.
    bool others_continue() const { return others_continue_; }
    void set_others_continue(bool continues) { others_continue_ = continues; }

    /// Records and returns the answer to the program's question whether its next step is due. After `false`, the program does not
    /// prepare its parameters.
    bool answer(bool due) { return prepared_ = due; }
    /// Returns whether the step that begins may use the parameters, and resets that to true for the next step.
    bool take_prepared() { return std::exchange(prepared_, true); }

private:
    Program program_ = Program::present;
    Rounds rounds_ = Rounds::of_step;
    bool prepared_ = true;
    bool others_continue_ = false;
    std::vector<std::size_t> unmerged_;
    Status missed_outcome_;
};

}  // namespace pccl::train
