// The C interface of point-to-point exchange. Checks arguments, converts peer ids and calls peer::Runtime.
#include <pccl/exchange.h>
#include <pccl/extend.h>

#include <algorithm>
#include <cstring>
#include <optional>

#include "api/arguments.h"
#include "api/comm.h"
#include "api/peer_ids.h"
#include "api/state.h"
#include "api/trainer_calls.h"
#include "device/copy.h"

namespace pccl::api {
namespace {

std::optional<Time> deadline(std::uint32_t timeout_ms) {
    if (timeout_ms == PCCL_FOREVER) return std::nullopt;
    return monotonic_now() + std::chrono::milliseconds(timeout_ms);
}

/// Returns the receiver of a post, which must be another member of the group.
Result<PeerId> receiver(const peer::GroupSnapshot &membership, const pcclPeerId_t &to) {
    const auto id = peer_of(membership.run, to);
    if (!id || std::ranges::find(membership.members, *id) == membership.members.end()) {
        return invalid("`to` is not a member of this peer's group. Choose a receiver from pcclGetMembers");
    }
    if (*id == membership.self) return invalid("`to` is this peer. Choose another member from pcclGetMembers");
    return *id;
}

template <class F> pcclResult_t connected(const pcclComm_t *communicator, F &&body) {
    return guarded_initialized([&] {
        if (!communicator) return fail(invalid("communicator is NULL"));
        auto &comm = *mutable_of(communicator);
        if (const auto status = comm.runtime.check_connected(); !status) return fail(status.error());
        return body(comm);
    });
}

/// Copies the first `capacity` ids of a list and sets the length of the list.
void copy_out(const std::vector<PeerId> &ids, std::uint64_t run, pcclPeerId_t *out, std::size_t capacity,
              std::size_t *count_out) {
    for (std::size_t i = 0; i < std::min(capacity, ids.size()); ++i)
        out[i] = peer_id_of(run, ids[i]);
    if (count_out) *count_out = ids.size();
}

/// Copies a message in the memory of a device to the host. Null: the message is in host memory and is read there.
Result<peer::Buffer> host_copy(const void *data, std::size_t bytes) {
    if (bytes == 0 || device::place_of(data).host()) return peer::Buffer();
    const peer::Buffer copy(new std::byte[bytes]);
    PCCL_TRY(device::copy_now(copy.get(), data, bytes));
    return copy;
}

/// Starts to send a message. `matched`: for a receive, not for the mailbox.
pcclResult_t send(const pcclComm_t *communicator, const pcclPeerId_t *to, std::uint64_t tag, const void *data, std::size_t bytes,
                  std::uint32_t timeout_ms, bool matched, pcclPostOp_t *out) {
    return connected(communicator, [&](pcclComm_t &comm) {
        if (!to) return fail(invalid("`to` is NULL"));
        if (!data && bytes > 0) return fail(invalid("data is NULL"));
        if (!out) return fail(invalid("post_out is NULL"));
        const auto id = receiver(comm.runtime.group(), *to);
        if (!id) return fail(id.error());
        const auto copy = host_copy(data, bytes);
        if (!copy) return fail(copy.error());
        const std::byte *const from = *copy ? copy->get() : static_cast<const std::byte *>(data);
        const std::lock_guard lock(comm.mutex);
        auto &entry = comm.posts[++comm.last_post];
        try {
            entry = comm.runtime.post(*id, Tag{tag}, from, bytes, deadline(timeout_ms), *copy, matched);
        } catch (...) {
            comm.posts.erase(comm.last_post);
            throw;
        }
        *out = {&comm, comm.last_post};
        return pcclSuccess;
    });
}

/// Starts a receive. `from` of NULL: from any member.
Result<peer::ReceivePtr> begin_receive(pcclComm_t &comm, const pcclPeerId_t *from, std::uint64_t tag, const void *buffer,
                                       std::size_t capacity) {
    if (!buffer && capacity > 0) return invalid("buffer is NULL");
    std::optional<PeerId> sender;
    if (from) {
        const auto group = comm.runtime.group();
        sender = peer_of(group.run, *from);
        if (!sender) return invalid("`from` is not a peer of this run. Choose a member from pcclGetMembers");
        if (*sender == group.self) return invalid("`from` is this peer. Choose another member from pcclGetMembers");
    }
    return comm.runtime.office().receive(sender, Tag{tag}, capacity);
}

pcclMessageInfo_t info_of(const peer::Message &message, std::uint64_t run) {
    return {peer_id_of(run, message.from), message.tag.value, message.number, message.bytes};
}

/// Lets a large message go straight into the buffer.
void lend(pcclComm_t &comm, peer::Receive &receive, void *buffer) {
    if (receive.capacity > wire::kMaxInlineMessage && device::place_of(buffer).host())
        comm.runtime.office().lend(receive, static_cast<std::byte *>(buffer));
}

/// Waits until the message is in the caller's buffer.
Status finish_receive(pcclComm_t &comm, const peer::ReceivePtr &receive, void *buffer, std::uint32_t timeout_ms,
                      pcclMessageInfo_t *info) {
    const std::uint64_t run = comm.runtime.group().run;
    peer::Message message;
    const Status taken = comm.runtime.await_receive(receive, deadline(timeout_ms), message);
    if (info && message.from != PeerId{}) *info = info_of(message, run);
    return taken && message.data ? device::copy_now(buffer, message.data.get(), message.bytes) : taken;
}

/// Returns the receive that a handle names.
Result<pcclComm_t::Receive> receive_of(const pcclRecvOp_t *recv) {
    if (!recv || !recv->comm) return invalid("recv is NULL or was not set by pcclRecvAsync");
    const std::lock_guard lock(recv->comm->mutex);
    if (const auto entry = recv->comm->receives.find(recv->number); entry != recv->comm->receives.end()) return entry->second;
    return Error{pcclInvalidUsage, "no receive with this handle is outstanding: it was never started, or an earlier "
                                   "pcclAwaitRecv returned its outcome"};
}

/// Returns the message that a handle names.
Result<peer::PostPtr> post_of(const pcclPostOp_t *post) {
    if (!post || !post->comm) return invalid("post is NULL or was not set by pcclPost");
    const std::lock_guard lock(post->comm->mutex);
    if (const auto entry = post->comm->posts.find(post->number); entry != post->comm->posts.end()) return entry->second;
    return Error{pcclInvalidUsage, "no message with this handle is outstanding: it was never posted, or an earlier "
                                   "pcclAwaitPost returned its outcome"};
}

/// `tells_program`: the caller is the program, which can send with the tag of a failed message again.
pcclResult_t await_post(const pcclPostOp_t *post, std::uint32_t timeout_ms, bool tells_program) {
    return guarded_initialized([&] {
        const auto found = post_of(post);
        if (!found) return fail(found.error());
        auto &comm = *post->comm;
        const OpenWait wait = comm.runtime.open_wait("the delivery of a message");
        const auto outcome = comm.runtime.office().await(**found, deadline(timeout_ms));
        if (outcome.code() == pcclTimeout) return fail(outcome.error());
        // The program learns here that the message has failed, so later messages with its tag are sent again.
        if (tells_program && (*found)->closure != 0)
            comm.runtime.with_messages([failed = *found](auto &messages) { messages.reopen(*failed); });
        const std::lock_guard lock(comm.mutex);
        comm.posts.erase(post->number);
        return outcome ? pcclSuccess : fail(outcome.error());
    });
}

}  // namespace

pcclResult_t take_message(const pcclComm_t *communicator, std::uint64_t tag, std::uint32_t timeout_ms,
                          std::shared_ptr<std::byte[]> &data, pcclMessageInfo_t &info) {
    return connected(communicator, [&](pcclComm_t &comm) {
        const std::uint64_t run = comm.runtime.group().run;
        peer::Message message;
        const auto taken = comm.runtime.take_message(Tag{tag}, SIZE_MAX, deadline(timeout_ms), message);
        if (!taken) return fail(taken.error());
        info = info_of(message, run);
        data = std::move(message.data);
        return pcclSuccess;
    });
}

}  // namespace pccl::api

using namespace pccl;
using namespace pccl::api;

extern "C" {

pcclResult_t pcclGetPeerId(const pcclComm_t *communicator, pcclPeerId_t *peer_id_out) {
    return connected(communicator, [&](pcclComm_t &comm) {
        if (!peer_id_out) return fail(invalid("peer_id_out is NULL"));
        const auto membership = comm.runtime.group();
        *peer_id_out = peer_id_of(membership.run, membership.self);
        return pcclSuccess;
    });
}

pcclResult_t pcclGetMembers(const pcclComm_t *communicator, pcclPeerId_t *peer_ids_out, size_t capacity, size_t *count_out,
                            uint64_t *epoch_out) {
    return connected(communicator, [&](pcclComm_t &comm) {
        if (!peer_ids_out && capacity > 0) return fail(invalid("peer_ids_out is NULL"));
        const auto membership = comm.runtime.group();
        copy_out(membership.members, membership.run, peer_ids_out, capacity, count_out);
        if (epoch_out) *epoch_out = membership.epoch.value;
        return pcclSuccess;
    });
}

pcclResult_t pcclPost(const pcclComm_t *communicator, const pcclPeerId_t *to, uint64_t tag, const void *data, size_t bytes,
                      uint32_t timeout_ms, pcclPostOp_t *post_out) {
    return send(communicator, to, tag, data, bytes, timeout_ms, false, post_out);
}

pcclResult_t pcclSendAsync(const pcclComm_t *communicator, const pcclPeerId_t *to, uint64_t tag, const void *data, size_t bytes,
                           uint32_t timeout_ms, pcclPostOp_t *post_out) {
    return send(communicator, to, tag, data, bytes, timeout_ms, true, post_out);
}

pcclResult_t pcclSend(const pcclComm_t *communicator, const pcclPeerId_t *to, uint64_t tag, const void *data, size_t bytes,
                      uint32_t timeout_ms) {
    pcclPostOp_t post{};
    const pcclResult_t started = send(communicator, to, tag, data, bytes, timeout_ms, true, &post);
    if (started != pcclSuccess) return started;
    pcclResult_t result = pcclTimeout;
    while (result == pcclTimeout)  // pcclAbort ends a wait, but the library still reads `data`
        result = pcclAwaitPost(&post, PCCL_FOREVER);
    return result;
}

pcclResult_t pcclRecv(const pcclComm_t *communicator, const pcclPeerId_t *from, uint64_t tag, void *buffer, size_t capacity,
                      uint32_t timeout_ms, pcclMessageInfo_t *info) {
    return connected(communicator, [&](pcclComm_t &comm) {
        const auto receive = begin_receive(comm, from, tag, buffer, capacity);
        if (!receive) return fail(receive.error());
        // A time limit must leave the buffer as it was, and a message must make progress over many short calls.
        if (timeout_ms == PCCL_FOREVER) lend(comm, **receive, buffer);
        Status result = finish_receive(comm, *receive, buffer, timeout_ms, info);
        if (result.code() == pcclTimeout && !comm.runtime.office().withdraw(*receive))
            result = finish_receive(comm, *receive, buffer, 0, info);
        return result ? pcclSuccess : fail(result.error());
    });
}

pcclResult_t pcclRecvAsync(const pcclComm_t *communicator, const pcclPeerId_t *from, uint64_t tag, void *buffer, size_t capacity,
                           pcclRecvOp_t *recv_out) {
    return connected(communicator, [&](pcclComm_t &comm) {
        if (!recv_out) return fail(invalid("recv_out is NULL"));
        const std::lock_guard lock(comm.mutex);
        const auto receive = begin_receive(comm, from, tag, buffer, capacity);
        if (!receive) return fail(receive.error());
        comm.receives[++comm.last_receive] = {*receive, buffer};
        *recv_out = {&comm, comm.last_receive};
        return pcclSuccess;
    });
}

pcclResult_t pcclAwaitRecv(const pcclRecvOp_t *recv, uint32_t timeout_ms, pcclMessageInfo_t *info) {
    return guarded_initialized([&] {
        const auto found = receive_of(recv);
        if (!found) return fail(found.error());
        auto &comm = *recv->comm;
        lend(comm, *found->receive, found->buffer);
        const auto result = finish_receive(comm, found->receive, found->buffer, timeout_ms, info);
        if (!result && result.error().code == pcclTimeout) return fail(result.error());
        const std::lock_guard lock(comm.mutex);
        comm.receives.erase(recv->number);
        return result ? pcclSuccess : fail(result.error());
    });
}

pcclResult_t pcclAwaitPost(const pcclPostOp_t *post, uint32_t timeout_ms) { return await_post(post, timeout_ms, true); }

pcclResult_t pcclCollectPost(const pcclPostOp_t *post, uint32_t timeout_ms) { return await_post(post, timeout_ms, false); }

pcclResult_t pcclWatchPost(const pcclPostOp_t *post, void (*ended)(void *context), void *context) {
    return guarded_initialized([&] {
        const auto found = ended ? post_of(post) : invalid("ended is NULL");
        if (!found) return fail(found.error());
        post->comm->runtime.office().watch(**found, [ended, context] { ended(context); });
        return pcclSuccess;
    });
}

pcclResult_t pcclWithdrawSends(const pcclComm_t *communicator) {
    return connected(communicator, [](pcclComm_t &comm) {
        comm.runtime.with_messages([](auto &messages) {
            messages.withdraw_sends({pcclRankConnectionFailed, "the message was withdrawn by an abort"});
        });
        return pcclSuccess;
    });
}

pcclResult_t pcclWatchRecv(const pcclRecvOp_t *recv, void (*ended)(void *context), void *context) {
    return guarded_initialized([&] {
        const auto found = ended ? receive_of(recv) : invalid("ended is NULL");
        if (!found) return fail(found.error());
        recv->comm->runtime.office().watch(found->receive, [ended, context] { ended(context); });
        return pcclSuccess;
    });
}

pcclResult_t pcclReceive(const pcclComm_t *communicator, uint64_t tag, void *buffer, size_t capacity, uint32_t timeout_ms,
                         pcclMessageInfo_t *info) {
    return connected(communicator, [&](pcclComm_t &comm) {
        if (!buffer && capacity > 0) return fail(invalid("buffer is NULL"));
        const std::uint64_t run = comm.runtime.group().run;
        peer::Message message;
        const auto taken = comm.runtime.take_message(Tag{tag}, capacity, deadline(timeout_ms), message);
        if (info && message.from != PeerId{}) *info = info_of(message, run);
        if (!taken) return fail(taken.error());
        const Status copied = device::copy_now(buffer, message.data.get(), message.bytes);
        return copied ? pcclSuccess : fail(copied.error());
    });
}

pcclResult_t pcclSetMailbox(const pcclComm_t *communicator, uint64_t max_bytes, uint32_t max_messages) {
    return guarded_initialized([&] {
        if (!communicator) return fail(invalid("communicator is NULL"));
        if (max_bytes == 0 || max_messages == 0) return fail(invalid("max_bytes and max_messages must be at least 1"));
        mutable_of(communicator)->runtime.set_mailbox({max_bytes, max_messages});
        return pcclSuccess;
    });
}

pcclResult_t pcclSetNeighbourGraph(const pcclComm_t *communicator, const pcclGraphOptions_t *options) {
    return connected(communicator, [&](pcclComm_t &comm) {
        if (!options) return fail(invalid("options is NULL"));
        if (!within(options->kind, static_cast<int>(wire::kGraphKinds)))
            return fail(invalid("options->kind is unknown: " + std::to_string(number(options->kind))));
        const wire::GraphSpec graph{static_cast<wire::GraphKind>(options->kind), options->degree, options->seed};
        if (!graph.well_formed())
            return fail(invalid("options->degree is " + std::to_string(graph.degree) +
                                ", which is out of range for this kind: see pcclGraphOptions_t"));
        return await(comm.runtime.set_graph(graph));
    });
}

pcclResult_t pcclGetNeighbours(const pcclComm_t *communicator, pcclPeerId_t *peer_ids_out, size_t capacity, size_t *count_out,
                               uint64_t *epoch_out) {
    return connected(communicator, [&](pcclComm_t &comm) {
        if (!peer_ids_out && capacity > 0) return fail(invalid("peer_ids_out is NULL"));
        const auto membership = comm.runtime.group();
        copy_out(membership.neighbours, membership.run, peer_ids_out, capacity, count_out);
        if (epoch_out) *epoch_out = membership.graph_epoch;
        return pcclSuccess;
    });
}

}  // extern "C"
