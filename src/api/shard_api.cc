// The C interface of reduce-scatter and all-gather. Checks arguments and calls peer::Runtime.
#include <pccl/pccl.h>

#include <cstddef>
#include <string>

#include "api/arguments.h"
#include "api/comm.h"
#include "api/reduce_call.h"
#include "api/state.h"
#include "collective/blocks.h"
#include "peer/ops/shard.h"

namespace pccl::api {
namespace {

Status check(const pcclShard_t *shard, std::size_t count) {
    if (!shard) return invalid("shard is NULL");
    if (shard->membership == 0 || shard->world_size == 0 || shard->rank >= shard->world_size) {
        return invalid("shard is not set. Call pcclGetShard first");
    }
    const op::Span span = collective::Blocks(count, shard->world_size, op::shard_unit(shard->membership)).of(shard->rank);
    if (shard->first != span.begin || shard->elements != span.count) {
        return invalid("shard does not belong to a buffer of descriptor->count = " + std::to_string(count) +
                       " elements. Call pcclGetShard with this count");
    }
    return {};
}

Result<ParsedReduce> sharded(op::Collective collective, const void *send, void *recv, const pcclReduceDescriptor_t *descriptor,
                             const pcclShard_t *shard, const pcclReduceOptions_t *options) {
    auto parsed = parse_reduce(descriptor, options);
    if (!parsed) return parsed;
    auto &request = parsed->request;
    PCCL_TRY(check(shard, request.spec.count));
    const auto &row = op::row_of(collective);
    PCCL_TRY(set_collective(request, collective));
    // An argument that covers an empty shard can be NULL.
    const bool empty = shard->elements == 0;
    if (!send && !(row.input == op::Extent::own && empty)) return invalid("sendbuff is NULL");
    if (!recv && !(row.output == op::Extent::own && empty)) return invalid("recvbuff is NULL");
    request.own_part = {static_cast<std::size_t>(shard->first), static_cast<std::size_t>(shard->elements)};
    request.spec.membership = shard->membership;
    PCCL_TRY(set_buffers(request, send, recv));
    return parsed;
}

pcclResult_t get_shard(const pcclComm_t *communicator, std::size_t count, bool equal, pcclShard_t *out) {
    if (!out) return fail(invalid("shard_out is NULL"));
    if (count == 0) return fail(invalid("count is 0. Pass the elements of the whole buffer"));
    if (const auto status = api::check(communicator); !status) return fail(status.error());
    const auto membership = mutable_of(communicator)->runtime.group();
    if (membership.members.empty()) return fail(pcclInvalidUsage, "not connected. Call pcclConnect first");
    if (equal && count % membership.members.size() != 0) {
        return fail(invalid("count is " + std::to_string(count) + ", which is not a multiple of the " +
                            std::to_string(membership.members.size()) + " members. Add elements, or call pcclGetShard"));
    }
    const auto shard = peer::shard_of(count, membership.members, membership.self, membership.order, equal);
    *out = {shard.span.begin, shard.span.count, shard.membership, shard.members, shard.place};
    return pcclSuccess;
}

}  // namespace
}  // namespace pccl::api

using namespace pccl;
using namespace pccl::api;

extern "C" {

pcclResult_t pcclGetShard(const pcclComm_t *communicator, size_t count, pcclShard_t *shard_out) {
    return guarded_initialized([&] { return get_shard(communicator, count, false, shard_out); });
}

pcclResult_t pcclGetEqualShard(const pcclComm_t *communicator, size_t count, pcclShard_t *shard_out) {
    return guarded_initialized([&] { return get_shard(communicator, count, true, shard_out); });
}

pcclResult_t pcclReduceScatter(const void *sendbuff, void *recvbuff, const pcclReduceDescriptor_t *descriptor,
                               const pcclShard_t *shard, const pcclReduceOptions_t *options, const pcclComm_t *communicator,
                               pcclReduceReport_t *report) {
    return guarded_initialized([&] {
        if (const auto status = check(report); !status) return fail(status.error());
        return perform(sharded(op::Collective::reduce_scatter, sendbuff, recvbuff, descriptor, shard, options), communicator,
                       report);
    });
}

pcclResult_t pcclReduceScatterAsync(const void *sendbuff, void *recvbuff, const pcclReduceDescriptor_t *descriptor,
                                    const pcclShard_t *shard, const pcclReduceOptions_t *options, const pcclComm_t *communicator,
                                    pcclAsyncReduceOp_t *reduce_handle_out) {
    return guarded_initialized([&] {
        return launch(sharded(op::Collective::reduce_scatter, sendbuff, recvbuff, descriptor, shard, options), communicator,
                      reduce_handle_out);
    });
}

pcclResult_t pcclAllGather(const void *sendbuff, void *recvbuff, const pcclReduceDescriptor_t *descriptor,
                           const pcclShard_t *shard, const pcclReduceOptions_t *options, const pcclComm_t *communicator,
                           pcclReduceReport_t *report) {
    return guarded_initialized([&] {
        if (const auto status = check(report); !status) return fail(status.error());
        return perform(sharded(op::Collective::all_gather, sendbuff, recvbuff, descriptor, shard, options), communicator, report);
    });
}

pcclResult_t pcclAllGatherAsync(const void *sendbuff, void *recvbuff, const pcclReduceDescriptor_t *descriptor,
                                const pcclShard_t *shard, const pcclReduceOptions_t *options, const pcclComm_t *communicator,
                                pcclAsyncReduceOp_t *reduce_handle_out) {
    return guarded_initialized([&] {
        return launch(sharded(op::Collective::all_gather, sendbuff, recvbuff, descriptor, shard, options), communicator,
                      reduce_handle_out);
    });
}

}  // extern "C"
