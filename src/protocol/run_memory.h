// The master's records of runs of trainers, with or without members. Pure.
//
// Invariant: a group has one entry for each lineage, and the entry of its latest run comes last.
#pragma once

#include <cstdint>
#include <optional>
#include <vector>

#include "base/lineage.h"
#include "protocol/absentees.h"

namespace pccl::protocol {

struct KnownRun : RunEntry {
    GroupId group{};
    std::uint32_t finishers = 0;        ///< since it was last founded
    std::optional<Time> finished_at{};  ///< or when a program left its loop at the last step so far; not in the journal
    std::uint64_t final_step = 0;       ///< the inner step of its last finisher; not in the journal
    std::optional<RunEntry>
        before_visit{};  ///< its end or roll-back, while those who have founded it again have made no step; not in the journal
    std::optional<RunRecord> unsaved_end{};  ///< its record once a finisher has saved; not in the journal
};

class RunMemory {
public:
    static constexpr std::size_t kMostOfGroup = RunNews::kMostRuns, kMost = 4096;

    /// The group has agreed on the state of this claim. `founds`: all members have just joined.
    void synchronized(GroupId group, const StateClaim &state, bool founds);
    /// A peer that passes the step at which another has finished shows that the run is not finished. True if more than the step
    /// has changed.
    bool reached(const Heir &heir, RunStep step, std::uint64_t length);
    /// A peer has written a checkpoint of this inner step of the group's latest run.
    void saved(GroupId group, std::uint64_t inner_step);
    /// The peer has ended its loop with this record.
    void finish(const Heir &heir, LoopEnd how, const RunRecord &own, Time now, bool is_unsaved = false);
    /// A peer has the last checkpoint of the run. True if its end has waited for that.
    bool confirm_end(GroupId group, const RunRecord &carried, Time now);
    /// The last member of the run has left. If all were visitors of a finished run, it is finished again.
    void end_visit(const Heir &heir);
    /// A peer has the last checkpoint of a finished run. True if the run's present members do not know of that end.
    bool learn(GroupId group, const RunRecord &carried);
    /// A peer has a state of the run. If that is from after a roll-back that is not known yet, its record replaces the entry.
    void note_rollback(GroupId group, const RunRecord &carried);
    /// The members of the run take the state of the lineage `by`.
    void displace(GroupId group, std::uint32_t lineage, std::uint32_t by);
    /// Forgets all runs for which `has_members` is false, and returns them.
    template <class Test> std::vector<KnownRun> forget(Test has_members) {
        std::vector<KnownRun> forgotten;
        for (KnownRun &run : runs_) {
            if (has_members(run) || run.rollback == Rollback::allowed) continue;
            run.rollback = Rollback::allowed;
            run.displaced_by = 0;
            absentees.drop([&](const Heir &heir) { return heir.group == run.group && heir.lineage == run.record.lineage; });
            forgotten.push_back(run);
        }
        return forgotten;
    }

    std::vector<RunEntry> entries_of(GroupId group) const;
    /// NULL: the group has had no trainers.
    const KnownRun *latest(GroupId group) const;
    const std::vector<KnownRun> &runs() const { return runs_; }
    void restore(std::vector<KnownRun> runs) { runs_ = std::move(runs); }

    Absentees absentees;

private:
    KnownRun *find(GroupId group, std::uint32_t lineage);
    void make_room(GroupId group);

    std::vector<KnownRun> runs_;
};

}  // namespace pccl::protocol
