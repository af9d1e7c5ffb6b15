// See group.h.
#include "group.h"

#include <unistd.h>

#include <algorithm>
#include <cstring>
#include <sstream>
#include <thread>

#include <c10/util/Exception.h>

#include <torch/csrc/distributed/c10d/PrefixStore.hpp>
#include <torch/csrc/distributed/c10d/TCPStore.hpp>

#include "master_host.h"

namespace pccl_torch {

namespace {

/// The store can hold the address of an earlier master, for example after a restart. So each other rank draws a ticket, and
/// accepts only an answer that rank 0 wrote after that: "<highest ticket> <predecessors> <join string>".
const char *const kTicketsKey = "pccl/tickets";
const char *const kAnswerKey = "pccl/answer";
const char *const kGroupsKey = "pccl/groups";
const char *const kLostAgain = "a rank was lost while the process group was formed. Form it with the ranks that are left";
/// Interval between attempts to admit ranks that have not come yet.
constexpr auto kBetweenUpdates = std::chrono::milliseconds(2);
/// Longest interval between two reads of the store while rank 0 has not come.
constexpr auto kLongestPause = std::chrono::milliseconds(100);
/// The longest host name of Linux, with its terminator and padding.
constexpr std::size_t kHostBytes = 68;

[[noreturn]] void fail(const std::string &why) { C10_THROW_ERROR(DistBackendError, why); }

void require(pcclResult_t result, const char *what) {
    if (result != pcclSuccess) fail(std::string(what) + ": " + pcclGetLastError());
}

/// The host of the store, which all ranks reach; "": the store is inside this machine.
std::string host_of(c10d::Store &store) {
    c10::intrusive_ptr<c10d::Store> held;
    c10d::Store *inner = &store;
    if (auto *prefixed = dynamic_cast<c10d::PrefixStore *>(inner)) {
        held = prefixed->getUnderlyingNonPrefixStore();
        inner = held.get();
    }
    const auto *remote = dynamic_cast<c10d::TCPStore *>(inner);
    return remote ? remote->getHost() : "";
}

bool equal(const pcclPeerId_t &a, const pcclPeerId_t &b) { return std::memcmp(&a, &b, sizeof a) == 0; }

}  // namespace

std::uint32_t Deadline::left_ms() const {
    const auto left = std::chrono::ceil<Milliseconds>(at - Clock::now()).count();
    return static_cast<std::uint32_t>(std::clamp<std::int64_t>(left, 0, PCCL_FOREVER - 1));
}

// ---------------------------------------------------------------------------------------------------------------- formation --

bool Takeover::broken() const {
    if (hopeless && hopeless()) return true;
    if (!from) return false;
    const std::vector<int> alive = from->survivors();
    for (int rank = 0; rank < from->size(); ++rank) {
        const bool wanted = std::ranges::find(handles, from->handle_of(rank)) != handles.end();
        if (wanted && !std::ranges::binary_search(alive, rank)) return true;
    }
    return false;
}

Group::Group(c10d::Store &store, int rank, int size, const std::string &master, const std::string &handle,
             const Deadline &deadline, const Takeover &takeover)
    : rank_(rank) {
    require(pcclInit(), "cannot initialize PCCL");
    try {
        if (master.empty() && rank == 0) {
            const std::string own = host_master(address_towards(host_of(store)));
            join(own, size, deadline, takeover, offer_master(store, own));
            store.set(kAnswerKey, "0");  // the join string is a secret
        } else {
            join(master.empty() ? find_master(store, deadline, takeover) : master, size, deadline, takeover);
        }
        order_by_rank(size, handle, deadline);
    } catch (...) {
        leave();
        throw;
    }
}

Group::~Group() { leave(); }

void Group::leave() {
    if (comm_) (void)pcclDestroyCommunicator(std::exchange(comm_, nullptr));
    kept_.clear();
}

/// Returns a function that answers the tickets that were drawn since its last call.
std::function<void()> Group::offer_master(c10d::Store &store, const std::string &master) {
    predecessors_ = store.add(kGroupsKey, 1) - 1;
    (void)store.add(kTicketsKey, 0);
    return [&store, rest = c10::str(" ", predecessors_, " ", master), answered = std::string()]() mutable {
        const std::string highest = store.get_to_str(kTicketsKey);
        if (std::exchange(answered, highest) != highest) store.set(kAnswerKey, highest + rest);
    };
}

std::string Group::find_master(c10d::Store &store, const Deadline &deadline, const Takeover &takeover) {
    const std::int64_t ticket = store.add(kTicketsKey, 1);
    const auto begin = Clock::now();
    for (;;) {
        std::istringstream answer(store.check({kAnswerKey}) ? store.get_to_str(kAnswerKey) : "");
        std::int64_t highest = 0;
        std::string master;
        if (answer >> highest >> predecessors_ >> master && highest >= ticket) return master;
        if (takeover.broken()) fail(kLostAgain);
        if (deadline.passed()) timed_out("joining the process group", deadline);
        std::this_thread::sleep_for(std::clamp<Clock::duration>((Clock::now() - begin) / 10, kBetweenUpdates, kLongestPause));
    }
}

void Group::join(const std::string &master, int size, const Deadline &deadline, const Takeover &takeover,
                 const std::function<void()> &answer) {
    answer();
    pcclCommConfig_t config;
    (void)pcclCommConfigInit(&config);
    config.master_address = master.c_str();
    require(pcclCreateCommunicatorWithConfig(&config, &comm_), "cannot create a communicator");
    blocking("joining the process group", deadline, [&] { return pcclConnect(comm_); });
    for (;;) {
        int present = 0;
        require(pcclGetAttribute(comm_, PCCL_ATTRIBUTE_GLOBAL_WORLD_SIZE, &present), "cannot count the members");
        if (present == size) return;
        if (present > size) {
            fail("the process group has " + std::to_string(size) + " ranks, but " + std::to_string(present) +
                 " peers joined its run. Use a master that serves this process group alone");
        }
        if (deadline.passed()) {
            fail("only " + std::to_string(present) + " of " + std::to_string(size) +
                 " ranks joined the process group before its timeout of " + std::to_string(deadline.length.count()) +
                 " ms passed. Check that all ranks run and can reach one another");
        }
        if (takeover.broken()) fail(kLostAgain);
        answer();
        std::this_thread::sleep_for(kBetweenUpdates);
        blocking("joining the process group", deadline, [&] { return pcclUpdateTopology(comm_); });
    }
}

/// Exchanges ranks, handles and host names, and gives shards and parts the order of ranks.
void Group::order_by_rank(int size, const std::string &handle, const Deadline &deadline) {
    const auto count = static_cast<std::size_t>(size);
    std::vector<pcclPeerId_t> joined(count);
    std::size_t members = 0;
    require(pcclGetMembers(comm_, joined.data(), count, &members, nullptr), "cannot list the members");
    if (members != count) fail(kLostAgain);
    struct Seat {
        std::int32_t rank;
        char handle[kHandleBytes];
        char host[kHostBytes];
    };
    Seat mine{rank_, {}, {}};
    (void)::gethostname(mine.host, kHostBytes);
    std::memcpy(mine.handle, handle.data(), std::min(handle.size(), kHandleBytes));
    std::vector<Seat> seats(count);
    pcclShard_t shard{};
    require(pcclGetEqualShard(comm_, count * sizeof(Seat), &shard), "cannot divide the members");
    pcclReduceDescriptor_t descriptor{};
    descriptor.count = count * sizeof(Seat);
    blocking("joining the process group", deadline,
             [&] { return pcclAllGather(&mine, seats.data(), &descriptor, &shard, nullptr, comm_, nullptr); });
    std::vector<pcclPeerId_t> ids(count);
    handles_.resize(count);
    hosts_.resize(count);
    for (std::size_t i = 0; i < count; ++i) {
        const auto rank = static_cast<std::size_t>(seats[i].rank);
        if (rank >= count || !handles_[rank].empty()) {
            fail("two processes joined the process group with rank " + std::to_string(seats[i].rank) +
                 ". Give each process a rank of its own");
        }
        handles_[rank].assign(seats[i].handle, kHandleBytes);
        hosts_[rank].assign(seats[i].host, ::strnlen(seats[i].host, kHostBytes));
        ids[rank] = joined[i];
    }
    require(pcclSetMemberOrder(comm_, ids.data(), count), "cannot order the members");
    // The group is formed, even if a rank has ended since. Its collectives then fail, because they name the former members.
    membership_ = shard.membership;
    require(pcclGetEqualShard(comm_, count, &shard), "cannot divide the members");
    if (shard.world_size == count) membership_ = shard.membership;
    ids_ = std::move(ids);
    for (const std::uint8_t byte : ids_.front().data)
        name += {"0123456789abcdef"[byte / 16], "0123456789abcdef"[byte % 16]};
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

/// The part of an error text that names the lost ranks and their hosts; "" if no rank was lost.
std::string Group::lost_ranks() const {
    const auto alive = survivors();
    if (!why_cut_off().empty()) return "this rank lost the master of the process group: ";
    std::vector<int> ranks;
    std::vector<std::string> hosts;
    for (int rank = 0; rank < size(); ++rank) {
        if (std::ranges::binary_search(alive, rank)) continue;
        ranks.push_back(rank);
        hosts.push_back(hosts_[static_cast<std::size_t>(rank)]);
    }
    if (ranks.empty()) return "";
    const char *const plural = ranks.size() > 1 ? "s " : " ";
    return c10::str("rank", plural, c10::Join(", ", ranks), " of the process group lost (host", plural, c10::Join(", ", hosts),
                    "): ");
}

void Group::check_whole() {
    if (!over_) return;
    const std::lock_guard lock(mutex_);
    fail(why_over_);
}

void Group::check(pcclResult_t result, const std::string &call) {
    if (result == pcclSuccess) return;
    const std::string reason = pcclGetLastError();
    const std::string lost = lost_ranks();
    const std::string text = call + " failed at rank " + std::to_string(rank_) + ": " + lost + reason;
    const bool ends = result == pcclRankConnectionLost || result == pcclMasterConnectionFailed || result == pcclTooFewPeers;
    if (ends || !lost.empty()) end("the process group has ended: " + text);
    fail(text);
}

void timed_out(const std::string &call, const Deadline &deadline) {
    fail(call + " Timed out waiting " + std::to_string(deadline.length.count()) +
         " ms: not all ranks that it needs have made the call");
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

void Group::abort() {
    end("the process group was aborted at rank " + std::to_string(rank_));
    if (comm_) (void)pcclAbort(comm_);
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
