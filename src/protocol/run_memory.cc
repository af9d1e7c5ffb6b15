// See run_memory.h.
#include "protocol/run_memory.h"

#include <algorithm>
#include <tuple>

namespace pccl::protocol {
namespace {

auto is_run(GroupId group, std::uint32_t lineage) {
    return [=](const KnownRun &run) { return run.group == group && run.lineage == lineage; };
}

}  // namespace

KnownRun *RunMemory::find(GroupId group, std::uint32_t lineage) {
    const auto found = std::ranges::find_if(runs_, is_run(group, lineage));
    return found == runs_.end() ? nullptr : &*found;
}

RunState RunMemory::state_of(GroupId group, std::uint32_t lineage) const {
    const auto found = std::ranges::find_if(runs_, is_run(group, lineage));
    return found == runs_.end() ? RunState::unknown : found->state;
}

const KnownRun *RunMemory::latest(GroupId group) const {
    const auto found = std::ranges::find(runs_.rbegin(), runs_.rend(), group, &KnownRun::group);
    return found == runs_.rend() ? nullptr : &*found;
}

void RunMemory::synchronized(GroupId group, std::uint32_t lineage, RunStep step, bool founds) {
    const KnownRun *const known = find(group, lineage);
    if (known && !founds) return;
    const bool reopens = known && (known->state == RunState::finished || known->state == RunState::forgotten);
    const KnownRun run{group,
                       lineage,
                       reopens ? RunState::reopened : RunState::unfinished,
                       known && !reopens ? std::max(known->furthest, step) : step,
                       0,
                       {},
                       step};
    std::erase_if(runs_, is_run(group, lineage));
    if (static_cast<std::size_t>(std::ranges::count(runs_, group, &KnownRun::group)) >= kMostOfGroup) {
        // The shortest run has the least to lose. A machine that fails again and again founds many of them.
        const auto worth = [&](const KnownRun &one) {
            return std::tuple(one.group != group, one.state == RunState::unfinished || one.state == RunState::reopened,
                              one.furthest);
        };
        runs_.erase(std::ranges::min_element(runs_, {}, worth));
    }
    if (runs_.size() >= kMost) runs_.erase(runs_.begin());
    runs_.push_back(run);
}

void RunMemory::reached(const Heir &heir, RunStep step) {
    KnownRun *const run = find(heir.group, heir.lineage);
    if (!run || step <= run->reached) return;
    run->reached = step;
    run->furthest = std::max(run->furthest, step);
    if (run->state == RunState::finished) run->state = RunState::unfinished;
}

void RunMemory::finish(const Heir &heir, RunStep step, Time now) {
    absentees.drop([&](const Heir &lost) { return lost.group == heir.group; });
    KnownRun *const run = find(heir.group, heir.lineage);
    if (!run) return;
    ++run->finishers;
    run->final_step = step.inner;
    if (step.outer < run->reached.outer) return;
    run->state = RunState::finished;
    run->finished_at = now;
}

void RunMemory::supersede(GroupId group, std::uint32_t lineage) {
    if (KnownRun *const run = find(group, lineage)) run->state = RunState::superseded;
    absentees.drop([&](const Heir &lost) { return lost.group == group && lost.lineage == lineage; });
}

}  // namespace pccl::protocol
