// See run_memory.h.
#include "protocol/run_memory.h"

#include <algorithm>
#include <tuple>

#include "base/join_rule.h"

namespace pccl::protocol {
namespace {

auto is_run(GroupId group, std::uint32_t lineage) {
    return [=](const KnownRun &run) { return run.group == group && run.record.lineage == lineage; };
}

}  // namespace

KnownRun *RunMemory::find(GroupId group, std::uint32_t lineage) {
    const auto found = std::ranges::find_if(runs_, is_run(group, lineage));
    return found == runs_.end() ? nullptr : &*found;
}

std::vector<RunEntry> RunMemory::entries_of(GroupId group) const {
    std::vector<RunEntry> entries;
    for (const KnownRun &run : runs_) {
        if (run.group == group) entries.push_back(static_cast<const RunEntry &>(run));
    }
    return entries;
}

const KnownRun *RunMemory::latest(GroupId group) const {
    const auto found = std::ranges::find(runs_.rbegin(), runs_.rend(), group, &KnownRun::group);
    return found == runs_.rend() ? nullptr : &*found;
}

/// The shortest run has the least to lose. A machine that fails again and again founds many of them.
void RunMemory::make_room(GroupId group) {
    const auto worth = [&, last = latest(group)](const KnownRun &one) {
        const bool is_open = one.record.state != RunState::finished && one.rollback != Rollback::allowed;
        return std::tuple(one.group != group, &one == last, is_open, one.record.furthest);
    };
    if (static_cast<std::size_t>(std::ranges::count(runs_, group, &KnownRun::group)) >= kMostOfGroup)
        runs_.erase(std::ranges::min_element(runs_, {}, worth));
    if (runs_.size() >= kMost) runs_.erase(runs_.begin());
}

void RunMemory::synchronized(GroupId group, const StateClaim &state, bool founds) {
    const std::uint32_t lineage = state.lineage.id;
    if (find(group, lineage) && !founds) return;
    const RunEntry before = entry_for(entries_of(group), state);
    const bool is_same = state.name == before.record.name, was_finished = is_finished_for(state, before.record);
    const bool is_other_training = before.record.state == RunState::finished && !is_same;
    KnownRun run{{{lineage, state.name, state.length, state.step(), RunState::running}, Rollback::none, 0, state.step()}, group};
    run.record.rollbacks = state.lineage.rollbacks;
    run.founding = state.lineage.founding;
    run.experiment = state.experiment;
    run.saved_step = before.saved_step;
    const bool undoes_rollback = before.record.rollbacks > state.lineage.rollbacks;
    if (before.rollback == Rollback::allowed || is_other_training || undoes_rollback ||
        (was_finished && is_before_end(state, before.record))) {
        run.rollback = Rollback::made;
    } else if (was_finished && state.length <= state.inner_steps) {  // it may only read the model; a step will show otherwise
        run.record = before.record;
        run.reached = std::max(run.reached, before.record.furthest);
        if (const KnownRun *const known = find(group, lineage)) run.finishers = known->finishers;
    } else {
        run.record.furthest = std::max(before.record.furthest, state.step());
        if (state.length == 0 && is_same) run.record.length = before.record.length;
    }
    if ((before.record.state == RunState::finished || undoes_rollback) && before.rollback != Rollback::allowed)
        run.before_visit = before;
    std::erase_if(runs_, is_run(group, lineage));
    make_room(group);
    runs_.push_back(run);
}

bool RunMemory::reached(const Heir &heir, RunStep step, std::uint64_t length) {
    KnownRun *const run = find(heir.group, heir.lineage);
    if (!run) return false;
    RunRecord &record = run->record;
    const RunRecord before = record;
    if (step.inner > run->reached.inner) run->before_visit.reset();
    if (step > run->reached) run->finished_at.reset();
    if (step > run->reached) run->unsaved_end.reset();
    if (record.state == RunState::finished && step > record.furthest) record.state = RunState::running;
    if (record.state != RunState::finished) record.length = std::max(record.length, length);
    run->reached = std::max(run->reached, step);
    record.furthest = std::max(record.furthest, step);
    return record.state != before.state || record.length != before.length;
}

void RunMemory::saved(GroupId group, std::uint64_t inner_step) {
    if (const KnownRun *const run = latest(group)) find(group, run->record.lineage)->saved_step = inner_step;
}

void RunMemory::end_visit(const Heir &heir) {
    KnownRun *const run = find(heir.group, heir.lineage);
    if (!run) return;
    if (const std::optional<RunEntry> end = std::exchange(run->before_visit, {})) static_cast<RunEntry &>(*run) = *end;
}

void RunMemory::finish(const Heir &heir, LoopEnd how, const RunRecord &own, Time now, bool is_unsaved) {
    KnownRun *const run = find(heir.group, heir.lineage);
    if (how != LoopEnd::visit || own.state == RunState::finished)
        absentees.drop([&](const Heir &lost) { return lost.group == heir.group; });
    if (!run) return;
    ++run->finishers;
    run->final_step = own.furthest.inner;
    RunRecord &record = run->record;
    if (own.state == RunState::paused && record.state == RunState::running) record.state = RunState::paused;
    const bool is_early = own.furthest.outer < run->reached.outer || (own.length == 0 && own.furthest.inner < record.length);
    if (how == LoopEnd::own && !is_early && !is_unsaved) run->finished_at = now;
    if (own.state != RunState::finished || (is_early && how != LoopEnd::ordered)) return;
    // Any peer with a greater length than that of the finishers can continue the run, unless an operator has finished it.
    RunRecord end = run->unsaved_end.value_or(record);
    if (own.length != 0 && how != LoopEnd::ordered)
        end.length = end.state == RunState::finished ? std::max(end.length, own.length) : own.length;
    end.furthest = run->reached = std::max(run->reached, own.furthest);
    end.state = RunState::finished;
    run->unsaved_end = end;
    if (!is_unsaved || record.state == RunState::finished) confirm_end(heir.group, own, now);
}

bool RunMemory::confirm_end(GroupId group, const RunRecord &carried, Time now) {
    KnownRun *const run = find(group, carried.lineage);
    if (!run || !run->unsaved_end || carried.state != RunState::finished) return false;
    if (carried.rollbacks != run->record.rollbacks) return false;
    const RunRecord end = *run->unsaved_end;
    const bool is_earlier_end = carried.furthest.inner < run->final_step && carried.furthest.outer < end.furthest.outer;
    if (is_earlier_end) return false;
    run->record = end;
    run->unsaved_end.reset();
    run->finished_at = now;
    return true;
}

bool RunMemory::learn(GroupId group, const RunRecord &carried) {
    if (carried.lineage == 0 || carried.state != RunState::finished) return false;
    const RunEntry entry = entry_for(entries_of(group), carried);
    KnownRun *const run = find(group, carried.lineage);
    if (!run) {
        make_room(group);
        runs_.insert(std::ranges::find(runs_, group, &KnownRun::group), {entry, group});
    }
    if (!run || run->record == entry.record) return false;
    if (entry.record.rollbacks > run->record.rollbacks) *run = {entry, group};
    run->record = entry.record;
    absentees.drop([&](const Heir &lost) { return lost.group == group && lost.lineage == carried.lineage; });
    return run->finishers == 0;
}

void RunMemory::note_rollback(GroupId group, const RunRecord &carried) {
    if (carried.lineage == 0 || carried.rollbacks == 0) return;
    if (KnownRun *const run = find(group, carried.lineage)) {
        if (carried.rollbacks > run->record.rollbacks) *run = {{carried}, group};
        return;
    }
    make_room(group);
    runs_.insert(std::ranges::find(runs_, group, &KnownRun::group), {{carried}, group});
}

void RunMemory::displace(GroupId group, std::uint32_t lineage, std::uint32_t by) {
    if (KnownRun *const run = find(group, lineage)) run->displaced_by = by;
    if (KnownRun *const winner = find(group, by))
        winner->record.state = RunState::running;  // they can be back before it is founded
    absentees.drop([&](const Heir &lost) { return lost.group == group && lost.lineage == lineage; });
}

}  // namespace pccl::protocol
