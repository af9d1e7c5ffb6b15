// See group.h.
#include "group.h"

#include <algorithm>
#include <cstring>
#include <set>

#include <c10/util/Exception.h>

namespace pccl_torch {

namespace {

/// The groups of this process that are formed.
struct Formed {
    std::mutex mutex;
    std::set<const Group *> all;
};
Formed &formed() {
    static auto *const formed = new Formed;
    return *formed;
}

[[noreturn]] void fail(const std::string &why) { C10_THROW_ERROR(DistBackendError, why); }

void require(pcclResult_t result, const char *what) {
    if (result != pcclSuccess) fail(std::string(what) + ": " + pcclGetLastError());
}

bool equal(const pcclPeerId_t &a, const pcclPeerId_t &b) { return std::memcmp(&a, &b, sizeof a) == 0; }

}  // namespace

std::uint32_t Deadline::left_ms() const {
    const auto left = std::chrono::ceil<Milliseconds>(at - Clock::now()).count();
    return static_cast<std::uint32_t>(std::clamp<std::int64_t>(left, 0, PCCL_FOREVER - 1));
}

// ---------------------------------------------------------------------------------------------------------------- formation --

Group::Group(const Formation &formation, const std::string &handle) : rank_(formation.rank) {
    require(pcclInit(), "cannot initialize PCCL");
    const auto take_seat = [&](const std::string &master, std::uint32_t number, std::uint32_t global_rank,
                               std::uint32_t silence_ms, const std::function<void()> &check) {
        pcclSeat_t seat{
            static_cast<std::uint32_t>(rank_), static_cast<std::uint32_t>(formation.size), global_rank, silence_ms, {}};
        handle.copy(seat.handle, kHandleBytes);
        return join(master, number, seat, check);
    };
    try {
        predecessors_ = meet(formation, masters_in_use(), take_seat);
    } catch (...) {
        leave();
        throw;
    }
    const std::lock_guard lock(formed().mutex);
    formed().all.insert(this);
}

Group::~Group() {
    {
        const std::lock_guard lock(formed().mutex);
        formed().all.erase(this);
    }
    leave();
}

void Group::leave() {
    if (comm_) (void)pcclDestroyCommunicator(std::exchange(comm_, nullptr));
    kept_.clear();
}

std::vector<std::string> Group::masters_in_use() {
    const std::lock_guard lock(formed().mutex);
    std::vector<std::string> masters;
    for (const Group *const group : formed().all) {
        if (group->why_cut_off().empty()) masters.push_back(group->master_);
    }
    return masters;
}

/// Returns the reason of a failure, or "".
std::string Group::join(const std::string &master, std::uint32_t number, const pcclSeat_t &seat,
                        const std::function<void()> &check) {
    const std::string shown = "rank " + std::to_string(global_rank_ = seat.global_rank);
    pcclCommConfig_t config;
    (void)pcclCommConfigInit(&config);
    config.master_address = (master_ = master).c_str();
    config.peer_group = number;
    config.name = shown.c_str();
    if (pcclCreateCommunicatorWithConfig(&config, &comm_) != pcclSuccess) return pcclGetLastError();
    struct Vigil {
        const std::function<void()> &check;
        std::exception_ptr raised;
    } vigil{check, nullptr};
    const auto gives_up = [](void *context) {
        auto &self = *static_cast<Vigil *>(context);
        try {
            self.check();
        } catch (...) {
            self.raised = std::current_exception();
        }
        return self.raised != nullptr;
    };
    std::vector<pcclRank_t> ranks(seat.size);
    const pcclResult_t result = pcclJoinProcessGroup(comm_, &seat, gives_up, &vigil, ranks.data(), &membership_);
    if (vigil.raised) std::rethrow_exception(vigil.raised);
    if (result != pcclSuccess) return pcclGetLastError();
    for (const pcclRank_t &one : ranks) {
        ids_.push_back(one.id);
        handles_.emplace_back(one.handle, kHandleBytes);
        names_.emplace_back(one.name);
    }
    for (const std::uint8_t byte : ids_.front().data)
        name += {"0123456789abcdef"[byte / 16], "0123456789abcdef"[byte % 16]};
    return "";
}

// ------------------------------------------------------------------------------------------------------------------ failures --

int Group::rank_of(const pcclPeerId_t &id) const {
    const auto found = std::ranges::find_if(ids_, [&](const pcclPeerId_t &other) { return equal(other, id); });
    return found == ids_.end() ? -1 : static_cast<int>(found - ids_.begin());
}

std::vector<int> Group::survivors() const {
    std::vector<pcclPeerId_t> members(ids_.size());
    std::size_t count = 0;
    if (!comm_ || pcclGetMembers(comm_, members.data(), members.size(), &count, nullptr) != pcclSuccess) return {rank_};
    std::vector<int> ranks;
    for (std::size_t i = 0; i < std::min(count, members.size()); ++i) {
        if (const int rank = rank_of(members[i]); rank >= 0) ranks.push_back(rank);
    }
    std::ranges::sort(ranks);
    return ranks;
}

std::string Group::why_cut_off() const {
    return pcclGetMembers(comm_, nullptr, 0, nullptr, nullptr) == pcclSuccess ? "" : pcclGetLastError();
}

std::uint32_t Group::cut_off_reason() const { return why_cut_off().empty() ? 0 : pcclGetLastErrorReason(); }

void Group::note_failure(std::uint64_t sequence) {
    const std::lock_guard lock(mutex_);
    if (over_ && (first_failure_ == 0 || sequence < first_failure_)) first_failure_ = sequence;
}

void Group::check_whole() {
    if (!over_) return;
    const std::lock_guard lock(mutex_);
    fail(why_over_);
}

void Group::check(pcclResult_t result, const std::string &call, bool is_fatal) {
    if (result == pcclSuccess) return;
    const std::string reason = pcclGetLastError();
    const bool has_lost = static_cast<int>(survivors().size()) < size();
    const std::string text = pcclExplainFailure(comm_, call.c_str(), reason.c_str(), 0);
    const bool ends = result == pcclRankConnectionLost || result == pcclMasterConnectionFailed || result == pcclTooFewPeers;
    if (ends || has_lost || is_fatal) end("the process group has ended: " + text);
    fail(text);
}

void Group::timed_out(const std::string &call, const Deadline &deadline) const {
    fail(pcclExplainFailure(comm_, call.c_str(), nullptr, static_cast<std::uint64_t>(deadline.length.count())));
}

void timed_out(const std::string &call, const Deadline &deadline, const std::string &awaited) {
    fail(c10::str(call, " Timed out waiting ", deadline.length.count(), " ms for ", awaited));
}

void Group::keep(std::shared_ptr<void> memory) {
    const std::lock_guard lock(mutex_);
    kept_.push_back(std::move(memory));
}

/// Later calls fail with the first reason.
void Group::end(const std::string &why) {
    {
        const std::lock_guard lock(mutex_);
        if (over_) return;
        why_over_ = why;
        over_ = true;
    }
    if (abort_hooks_) abort_hooks_->run();
}

void Group::abort(const std::string &why) {
    end(why.empty() ? "the process group was aborted at rank " + std::to_string(global_rank_) : why);
    if (!comm_) return;
    (void)pcclWithdrawSends(comm_);
    (void)pcclAbort(comm_);
}

Group::Alarm::Alarm(Group &group, const Deadline &deadline) : group_(group), deadline_(deadline) {
    (void)pcclSetWaitHook(&Alarm::on_wait, this);
}

Group::Alarm::~Alarm() { (void)pcclSetWaitHook(nullptr, nullptr); }

void Group::Alarm::on_wait(void *self) {
    auto &alarm = *static_cast<Alarm *>(self);
    if (alarm.rang_ || !alarm.deadline_.passed()) return;
    alarm.rang_ = true;
    (void)pcclAbort(alarm.group_.comm_);
}

}  // namespace pccl_torch
