// The part of a process group that the library provides to the backend of torch.distributed: its formation, and the texts of its
// errors. See protocol/master_fixed.cc for the master's side.
#include <pccl/exchange.h>
#include <pccl/extend.h>

#include <algorithm>
#include <cstring>
#include <thread>

#include "api/arguments.h"
#include "api/comm.h"
#include "api/peer_ids.h"
#include "api/state.h"
#include "net/interfaces.h"
#include "system/process.h"

namespace pccl::api {
namespace {

/// The master's answer to an abort takes one round trip.
constexpr Duration kAbsentAreKnownWithin = std::chrono::seconds(1);
constexpr std::size_t kRanksNamed = 8;  ///< in one text

/// The bytes that each rank contributes to the first collective.
struct Introduction {
    std::uint32_t rank, global_rank;
    char handle[PCCL_HANDLE_BYTES];
    char host[64];
};

/// Aborts the calling thread's calls when the caller gives up. The thread's own wait hook continues to run.
class Vigil {
public:
    Vigil(peer::Runtime &runtime, bool (*gives_up)(void *), void *context)
        : runtime_(runtime), gives_up_(gives_up), context_(context) {
        (void)pcclSetWaitHook(&Vigil::on_wait, this);
    }
    ~Vigil() { (void)pcclSetWaitHook(outer_.function, outer_.context); }
    Vigil(const Vigil &) = delete;
    Vigil &operator=(const Vigil &) = delete;

private:
    static void on_wait(void *context) {
        auto &self = *static_cast<Vigil *>(context);
        if (self.outer_.function) self.outer_.function(self.outer_.context);
        if (self.has_given_up_ = self.has_given_up_ || self.gives_up_(self.context_); self.has_given_up_) self.runtime_.abort();
    }

    peer::Runtime &runtime_;
    bool (*const gives_up_)(void *);
    void *const context_;
    const peer::WaitHook outer_ = peer::wait_hook();
    bool has_given_up_ = false;
};

/// The address of the interface that the program has chosen for Gloo or NCCL; unspecified if there is none.
IpAddress interface_of_other_backends() {
    for (const auto &[variable, syntax] :
         {std::pair("GLOO_SOCKET_IFNAME", InterfaceList::names), std::pair("NCCL_SOCKET_IFNAME", InterfaceList::as_in_nccl)}) {
        const char *const list = sys::getenv(variable);
        if (const auto ip = address_of_interface(list ? list : "", syntax); ip && !ip->loopback()) return *ip;
    }
    return {};
}

/// Exchanges ranks, handles and hosts, and gives shards and parts the order of ranks.
pcclResult_t order_by_rank(pcclComm_t *comm, const pcclSeat_t &seat, pcclRank_t *ranks, std::uint64_t &membership) {
    const peer::GroupSnapshot group = comm->runtime.group();
    pcclShard_t shard{};
    pcclReduceDescriptor_t descriptor{};
    descriptor.count = seat.size * sizeof(Introduction);
    if (group.members.size() != seat.size || pcclGetEqualShard(comm, descriptor.count, &shard) != pcclSuccess ||
        shard.world_size != seat.size)
        return fail(pcclRankConnectionLost, "a rank was lost while the process group was formed");
    Introduction own{seat.rank, seat.global_rank, {}, {}};
    std::memcpy(own.handle, seat.handle, sizeof own.handle);
    sys::host_name().copy(own.host, sizeof own.host);
    std::vector<Introduction> all(seat.size);
    if (const auto result = pcclAllGather(&own, all.data(), &descriptor, &shard, nullptr, comm, nullptr); result != pcclSuccess)
        return result;
    std::vector<PeerId> order(seat.size);
    peer::MemberNames names;
    for (std::size_t i = 0; i < all.size(); ++i) {
        const Introduction &one = all[i];
        if (one.rank >= seat.size || order[one.rank] != PeerId{})
            return fail(pcclInvalidUsage,
                        "two processes have joined with rank " + std::to_string(one.rank) + ". Give each a rank of its own");
        order[one.rank] = group.members[i];
        names[group.members[i]] = {one.global_rank, {one.host, std::ranges::find(one.host, '\0')}};
        ranks[one.rank].id = peer_id_of(group.run, group.members[i]);
        std::memcpy(ranks[one.rank].handle, one.handle, sizeof one.handle);
        const std::string name = peer::in_terms_of_ranks(to_string(group.members[i]), names);
        ranks[one.rank].name[name.copy(ranks[one.rank].name, sizeof ranks[one.rank].name - 1)] = '\0';
    }
    comm->runtime.name_members(std::move(names));
    comm->own_rank = seat.global_rank;
    comm->runtime.set_order(std::move(order));
    // The group is formed, even if a rank has ended since. Its collectives then fail, because they name the former members.
    membership = shard.membership;
    if (pcclGetEqualShard(comm, seat.size, &shard) == pcclSuccess && shard.world_size == seat.size) membership = shard.membership;
    return pcclSuccess;
}

/// "ranks 1, 2", `between`, " (hosts a, b)".
std::string ranks_text(std::vector<peer::MemberName> named, const std::string &between) {
    std::ranges::sort(named, {}, &peer::MemberName::rank);
    std::string ranks, hosts;
    for (std::size_t i = 0; i < std::min(named.size(), kRanksNamed); ++i) {
        ranks += (i == 0 ? "" : ", ") + std::to_string(named[i].rank);
        hosts += (i == 0 ? "" : ", ") + named[i].host;
    }
    if (named.size() > kRanksNamed) ranks += " and " + std::to_string(named.size() - kRanksNamed) + " more";
    const std::string plural = named.size() > 1 ? "s " : " ";
    return "rank" + plural + ranks + between + " (host" + plural + hosts + ")";
}

std::string lost_text(const peer::Runtime &runtime, const peer::MemberNames &names) {
    const std::vector<PeerId> members = runtime.group().members;
    if (members.empty()) return "this rank lost the master of the process group: ";
    std::vector<peer::MemberName> lost;
    for (const auto &[id, name] : names) {
        if (!std::ranges::binary_search(members, id)) lost.push_back(name);
    }
    return lost.empty() ? "" : ranks_text(lost, " of the process group lost") + ": ";
}

std::string absent_text(const peer::Runtime &runtime, const peer::MemberNames &names) {
    const Time limit = monotonic_now() + kAbsentAreKnownWithin;
    while (runtime.group().absent.empty() && runtime.check_connected() && monotonic_now() < limit)
        std::this_thread::sleep_for(std::chrono::milliseconds(2));
    std::vector<peer::MemberName> absent;
    for (const PeerId id : runtime.group().absent) {
        if (names.contains(id)) absent.push_back(names.at(id));
    }
    if (absent.empty()) return "no rank is known to be missing from the call. The network can be slow or down";
    return ranks_text(absent, "") + (absent.size() > 1 ? " have" : " has") + " not made the call";
}

}  // namespace
}  // namespace pccl::api

using namespace pccl;
using namespace pccl::api;

pcclResult_t pcclJoinProcessGroup(pcclComm_t *comm, const pcclSeat_t *seat, bool (*gives_up)(void *context), void *context,
                                  pcclRank_t *ranks_out, uint64_t *membership_out) {
    return guarded_initialized([&] {
        if (!comm || !seat || !gives_up || !ranks_out || !membership_out) return fail(invalid("an argument is NULL"));
        if (seat->rank >= seat->size) return fail(invalid("seat->rank is not below seat->size"));
        if (const auto status = comm->runtime.check_process(); !status) return fail(status.error());
        const Vigil vigil(comm->runtime, gives_up, context);
        comm->runtime.fix_group({{seat->size, seat->silence_ms}, interface_of_other_backends()});
        const pcclResult_t connected = pcclConnect(comm);
        return connected == pcclSuccess ? order_by_rank(comm, *seat, ranks_out, *membership_out) : connected;
    });
}

bool pcclHasLostRank(const pcclComm_t *comm) {
    bool has_lost = true;
    (void)guarded_initialized([&] {
        if (!comm) return fail(invalid("comm is NULL"));
        const peer::GroupSnapshot group = comm->runtime.group();
        has_lost = group.members.size() + group.left < comm->runtime.member_names().size();
        return pcclSuccess;
    });
    return has_lost;
}

const char *pcclExplainFailure(const pcclComm_t *comm, const char *call, const char *reason, uint64_t timeout_ms) {
    (void)guarded_initialized([&] {
        if (!comm || !call) return fail(invalid("an argument is NULL"));
        const peer::MemberNames names = comm->runtime.member_names();
        if (!reason) {
            return fail(pcclTimeout, std::string(call) + " Timed out waiting " + std::to_string(timeout_ms) +
                                         " ms: " + absent_text(comm->runtime, names));
        }
        return fail(pcclRankConnectionLost, std::string(call) + " failed at rank " + std::to_string(comm->own_rank) + ": " +
                                                lost_text(comm->runtime, names) + peer::in_terms_of_ranks(reason, names));
    });
    return pcclGetLastError();
}
