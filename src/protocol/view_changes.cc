// See view_changes.h.
#include "protocol/view_changes.h"

#include <algorithm>

namespace pccl::protocol {
namespace {

constexpr Duration kAnswerLimit = std::chrono::seconds(2);
constexpr Duration kFirstRetry = std::chrono::milliseconds(50);
constexpr Duration kLastRetry = std::chrono::seconds(30);
/// The time between two changes by rates doubles, so that uncertain rates cost little.
constexpr Duration kFirstRest = std::chrono::seconds(1);
constexpr Duration kLongestRest = std::chrono::minutes(10);

}  // namespace

void ViewChanges::renew_link(Time now, GroupId group, const Pair &pair) {
    groups_[group].links.insert(pair);
    look_at(now);
}

void ViewChanges::note_rates(GroupId group, Time compare_at) {
    groups_[group].has_new_rates = true;
    look_at(compare_at);
}

void ViewChanges::note_comparison(Time now, GroupId group, bool is_outdated) {
    groups_[group].has_new_rates = false;
    groups_[group].is_outdated = is_outdated;
    look_at(now);
}

bool ViewChanges::take_due(Time now) {
    if (!due_ || now < *due_) return false;
    due_.reset();
    return true;
}

bool ViewChanges::pursue(Time now, GroupId group, bool is_busy, Duration busy_wait, const std::function<bool()> &rates_differ) {
    Change &change = groups_[group];
    if (change.pause && !change.pause->unanswered.empty()) {
        if (now < change.pause->answer_by)
            look_at(change.pause->answer_by);
        else
            end_pause(now, group);
    }
    if (change.has_new_rates && now >= change.rested_at) {
        change.has_new_rates = false;
        change.is_outdated = rates_differ();
    }
    if (change.has_new_rates) look_at(change.rested_at);
    if (change.pause || (!change.is_outdated && change.links.empty())) return false;
    if (is_busy) change.next_pause = std::max(change.next_pause, now + busy_wait);
    if (now >= change.next_pause) return true;
    look_at(change.next_pause);
    return false;
}

void ViewChanges::begin_pause(Time now, GroupId group, std::uint64_t id, const std::vector<PeerId> &members) {
    const std::set<PeerId> all(members.begin(), members.end());
    groups_[group].pause = Pause{id, now + kAnswerLimit, all, all, all, 0};
    look_at(now + kAnswerLimit);
    outbox_.send_to_all(all, wire::Pause{id});
}

bool ViewChanges::on_answer(Time now, GroupId group, PeerId from, const wire::Paused &answer, bool is_busy) {
    Change &change = groups_[group];
    if (!change.pause || change.pause->id != answer.pause) return false;
    Pause &pause = *change.pause;
    if (answer.begun == 0 || (pause.begun != 0 && pause.begun != answer.begun) || is_busy) {
        end_pause(now, group);
        return false;
    }
    pause.begun = answer.begun;
    pause.unanswered.erase(from);
    if (answer.idle) pause.working.erase(from);
    if (!pause.working.empty()) return false;
    change.retry = {};
    return true;
}

void ViewChanges::end_pause(Time now, GroupId group) {
    Change &change = groups_[group];
    const std::optional<Pause> pause = std::exchange(change.pause, std::nullopt);
    if (!pause) return;
    change.retry = std::clamp<Duration>(2 * change.retry, kFirstRetry, kLastRetry);
    change.next_pause = now + change.retry;
    look_at(change.next_pause);
    outbox_.send_to_all(pause->members, wire::Pause{});
}

void ViewChanges::drop_pause(Time now, GroupId group) {
    if (std::exchange(groups_[group].pause, std::nullopt)) look_at(now);
}

void ViewChanges::rest(Time now, GroupId group, bool is_trial) {
    Change &change = groups_[group];
    change.rest = std::clamp<Duration>((is_trial ? 1 : 2) * change.rest, kFirstRest, kLongestRest);
    change.rested_at = now + change.rest;
}

}  // namespace pccl::protocol
