// What the master remembers of runs of trainers, with or without members. Pure.
//
// Invariant: a group has one entry for each lineage, and the entry of its latest run comes last.
#pragma once

#include <cstdint>
#include <optional>
#include <vector>

#include "base/lineage.h"
#include "protocol/absentees.h"

namespace pccl::protocol {

enum class RunState : std::uint8_t {
    unknown,
    unfinished,  ///< a further state of it wins over any group
    finished,
    forgotten,  ///< by an operator
    reopened,   ///< founded again after it was finished or forgotten, possibly from an older checkpoint on purpose
    superseded  ///< a further state of another run has displaced it, and its peers take that state
};

struct KnownRun {
    GroupId group;
    std::uint32_t lineage = 0;
    RunState state = RunState::unknown;
    RunStep furthest;
    std::uint32_t finishers = 0;      ///< since it was last founded
    std::optional<Time> finished_at;  ///< not in the journal
    RunStep reached;                  ///< since it was last founded; not in the journal
    std::uint64_t final_step = 0;     ///< the inner step of its last finisher; not in the journal
};

class RunMemory {
public:
    static constexpr std::size_t kMostOfGroup = 16, kMost = 4096;

    /// The members of the group have agreed on a state. `founds`: all of them have just joined.
    void synchronized(GroupId group, std::uint32_t lineage, RunStep step, bool founds);
    /// A peer that passes the step at which another has finished shows that the run is not finished.
    void reached(const Heir &heir, RunStep step);
    /// The peer has finished at this step.
    void finish(const Heir &heir, RunStep step, Time now);
    void supersede(GroupId group, std::uint32_t lineage);
    /// Forgets all runs for which `has_members` is false, and returns them.
    template <class Test> std::vector<KnownRun> forget(Test has_members) {
        std::vector<KnownRun> forgotten;
        for (KnownRun &run : runs_) {
            if (has_members(run) || run.state == RunState::forgotten) continue;
            run.state = RunState::forgotten;
            absentees.drop([&](const Heir &heir) { return heir.group == run.group && heir.lineage == run.lineage; });
            forgotten.push_back(run);
        }
        return forgotten;
    }

    RunState state_of(GroupId group, std::uint32_t lineage) const;
    /// NULL: the group has had no trainers.
    const KnownRun *latest(GroupId group) const;
    const std::vector<KnownRun> &runs() const { return runs_; }
    void restore(std::vector<KnownRun> runs) { runs_ = std::move(runs); }

    Absentees absentees;

private:
    KnownRun *find(GroupId group, std::uint32_t lineage);

    std::vector<KnownRun> runs_;
};

}  // namespace pccl::protocol
