// One program's progress through the shards that the run has lent to its peer (shard_ledger.h). Pure.
//
// Guarantee: the program never opens a shard that its peer has offered to return. A reported position counts only the samples of
// steps that an average contains, or that the run has left out. The run replaces such steps with steps on further samples.
#pragma once

#include <map>

#include "train/epochs/shard_ledger.h"

namespace pccl::train {

class ShardShare {
public:
    using Loans = ShardLedger::Loans;

    /// Opens further ones of the peer's `loans`, until the program has `wanted` unread shards. Returns all of those, each with
    /// the position at which the program must continue. That position goes back if the peer has been out of the run.
    Loans open(const ShardList &list, const Loans &loans, std::uint64_t wanted);
    /// Records that the program has got `position` samples of a shard, or all of them. They belong to its next step, or to
    /// `step` if that is given. A shard that the peer no longer has is ignored.
    void note(std::uint64_t place, std::uint64_t position, bool is_read, std::optional<std::uint64_t> step);
    void end_step(std::uint64_t number);
    /// Records whether the program waits for a shard.
    void set_waiting(bool is_waiting);
    bool is_waiting() const { return is_waiting_; }
    /// Returns whether the program waits although its peer has twice asked for more shards because it had run dry.
    bool runs_dry_often() const { return is_waiting_ && dry_reports_ >= 2; }
    /// Returns whether the program has waited for a whole average, so that others should make its steps.
    bool is_starved() const { return has_waited_in_vain_; }

    /// Takes the open shards from the program. Each is returned when the model has all samples that the program has got of it.
    void give_up();
    /// Takes the positions back to those that the model has, because the program's later steps are void.
    void forfeit();

    /// `whole_step` is the last step that the model will contain. A member gets samples for `steps_ahead` steps in advance.
    ShardReport report(const Loans &loans, std::uint64_t whole_step, bool is_scarce, std::uint64_t steps_ahead);
    /// Forgets the shards of a pass that has ended an epoch. The program names those of the next one when it begins that.
    void end_pass();
    /// Takes the peer's loans after an average, and forgets all others.
    void follow(const Loans &loans);

private:
    struct Progress {
        bool is_open = false;
        bool is_given_up = false;
        bool is_returning = false;
        /// The ShardReport's marks for all samples that the program has got, and for those that the model has.
        std::uint64_t given = 0;
        std::uint64_t whole = 0;
        /// Each entry has the number of a later step, and the value of `given` at that step.
        std::deque<std::pair<std::uint64_t, std::uint64_t>> steps;

        bool is_read() const { return (given & ShardReport::kDone) != 0; }
        void add_to(std::uint64_t step);
    };

    ShardList list_;
    std::map<std::uint64_t, Progress> by_place_;
    std::uint64_t wanted_open_ = 0;
    /// The number of shards that the program has finished since the last report, and the recent peak of that number.
    std::uint64_t finished_ = 0;
    std::uint64_t usually_finished_ = 0;
    /// The number of steps since the last report.
    std::uint64_t steps_ = 0;
    std::uint64_t dry_reports_ = 0;
    bool is_waiting_ = false;
    bool has_reported_need_ = false;
    bool has_waited_in_vain_ = false;
};

}  // namespace pccl::train
