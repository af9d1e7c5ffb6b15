// Whether the program takes part in the rounds of its OuterTrainer. Pure.
//
// With a quorum, rounds can be made without a program that is late (attendance.h). Its parameters belong to it meanwhile, and
// take up those rounds at one of its next steps.
#pragma once

#include <cstddef>
#include <cstdint>
#include <utility>
#include <vector>

#include "base/assert.h"
#include "base/result.h"

namespace pccl::train {

class Participation {
public:
    enum class Program : std::uint8_t {
        present,
        late,     ///< a round was made without it, and its parameters have not taken that up
        returned  ///< its last step took up such rounds
    };
    /// On whose behalf the trainer makes rounds at this moment.
    enum class Rounds : std::uint8_t {
        of_step,   ///< for a step of the program, if any
        stand_in,  ///< in place of a program that is late
        ending     ///< the last ones, at the end of training
    };

    Program program() const { return program_; }
    bool is_late() const { return program_ == Program::late; }
    bool is_ending() const { return rounds_ == Rounds::ending; }
    /// True if the program waits in a call for the present round.
    bool waits() const { return rounds_ != Rounds::stand_in; }
    /// True if the present round has no contribution of the program, and leaves its parameters alone. That holds for the last
    /// rounds of a program that was late: the others may have finished, and a contribution would give it a model of its own.
    bool is_absent() const { return rounds_ == Rounds::stand_in || (is_ending() && program_ != Program::present); }

    /// The program makes a step. `called`: the step may change its parameters. True: they must take up the missed rounds now.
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
    /// Continues from an exact checkpoint.
    void resume(Program program, std::vector<std::size_t> unmerged) {
        PCCL_ASSERT(rounds_ == Rounds::of_step);
        program_ = program;
        unmerged_ = std::move(unmerged);
    }
    /// The program has the outer parameters, or will get them when it joins.
    void reset() { *this = {}; }

    /// An average with the program's part was applied to this fragment without the program.
    void leave_unmerged(std::size_t fragment) {
        PCCL_ASSERT(is_absent());
        unmerged_.push_back(fragment);
    }
    const std::vector<std::size_t> &unmerged() const { return unmerged_; }
    std::vector<std::size_t> take_unmerged() { return std::exchange(unmerged_, {}); }

    /// The outcome of the last round without the program, which receives a failure at its next step.
    const Status &missed_outcome() const { return missed_outcome_; }
    void set_missed_outcome(Status outcome) { missed_outcome_ = std::move(outcome); }
    Status take_missed_outcome() { return std::exchange(missed_outcome_, {}); }

    /// Whether the last average had a member that was not in its last rounds.
    bool others_continue() const { return others_continue_; }
    void set_others_continue(bool continues) { others_continue_ = continues; }

    /// The program has asked whether its next step is due. After `false` it does not prepare its parameters.
    bool answer(bool due) { return prepared_ = due; }
    /// Whether the step that begins may use the parameters.
    bool take_prepared() { return std::exchange(prepared_, true); }

private:
    Program program_ = Program::present;
    Rounds rounds_ = Rounds::of_step;
    bool prepared_ = true, others_continue_ = false;
    std::vector<std::size_t> unmerged_;
    Status missed_outcome_;
};

}  // namespace pccl::train
