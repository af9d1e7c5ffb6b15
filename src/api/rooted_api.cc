// The C interface of broadcast and reduce, whose root is one member, and of the barrier. Checks arguments and calls
// peer::Runtime.
#include <pccl/collectives.h>

#include <cstdint>

#include "api/arguments.h"
#include "api/comm.h"
#include "api/peer_ids.h"
#include "api/reduce_call.h"
#include "api/state.h"

namespace pccl::api {
namespace {

/// Buffers that this member does not use are ignored.
Result<ParsedReduce> rooted(op::Collective collective, const void *send, void *recv, const pcclReduceDescriptor_t *descriptor,
                            const pcclPeerId_t *root, const pcclReduceOptions_t *options, const pcclComm_t *communicator) {
    auto parsed = parse_reduce(descriptor, options);
    if (!parsed) return parsed;
    if (!root) return invalid("root is NULL. Pass the id of a member, from pcclGetMembers");
    PCCL_TRY(check(communicator));
    const auto group = mutable_of(communicator)->runtime.group();
    const auto id = peer_of(group.run, *root);
    if (!id) return invalid("root is not a peer of this run. Choose a member from pcclGetMembers");
    auto &request = parsed->request;
    PCCL_TRY(set_collective(request, collective));
    request.spec.root = *id;
    const bool is_root = *id == group.self;
    if (is_root) request.own_part = {0, static_cast<std::size_t>(request.spec.count)};
    const bool sends = is_root || request.spec.input() == op::Extent::whole;
    const bool receives = is_root || request.spec.output() == op::Extent::whole;
    if (sends && !send) return invalid("sendbuff is NULL");
    if (receives && !recv) return invalid("recvbuff is NULL");
    PCCL_TRY(set_buffers(request, sends ? send : nullptr, receives ? recv : nullptr));
    request.keeps_recv = parsed->keeps_recvbuff && !is_root && receives;
    if (request.keeps_recv && !request.use.place.host())
        return invalid("options->keep_recvbuff is set, which buffers on a device do not support. Receive into a second buffer");
    return parsed;
}

}  // namespace
}  // namespace pccl::api

using namespace pccl;
using namespace pccl::api;

extern "C" {

pcclResult_t pcclBroadcast(const void *sendbuff, void *recvbuff, const pcclReduceDescriptor_t *descriptor,
                           const pcclPeerId_t *root, const pcclReduceOptions_t *options, const pcclComm_t *communicator,
                           pcclReduceReport_t *report) {
    return guarded_initialized([&] {
        if (const auto status = check(report); !status) return fail(status.error());
        return perform(rooted(op::Collective::broadcast, sendbuff, recvbuff, descriptor, root, options, communicator),
                       communicator, report);
    });
}

pcclResult_t pcclBroadcastAsync(const void *sendbuff, void *recvbuff, const pcclReduceDescriptor_t *descriptor,
                                const pcclPeerId_t *root, const pcclReduceOptions_t *options, const pcclComm_t *communicator,
                                pcclAsyncReduceOp_t *reduce_handle_out) {
    return guarded_initialized([&] {
        return launch(rooted(op::Collective::broadcast, sendbuff, recvbuff, descriptor, root, options, communicator),
                      communicator, reduce_handle_out);
    });
}

pcclResult_t pcclReduce(const void *sendbuff, void *recvbuff, const pcclReduceDescriptor_t *descriptor, const pcclPeerId_t *root,
                        const pcclReduceOptions_t *options, const pcclComm_t *communicator, pcclReduceReport_t *report) {
    return guarded_initialized([&] {
        if (const auto status = check(report); !status) return fail(status.error());
        return perform(rooted(op::Collective::reduce, sendbuff, recvbuff, descriptor, root, options, communicator), communicator,
                       report);
    });
}

pcclResult_t pcclReduceAsync(const void *sendbuff, void *recvbuff, const pcclReduceDescriptor_t *descriptor,
                             const pcclPeerId_t *root, const pcclReduceOptions_t *options, const pcclComm_t *communicator,
                             pcclAsyncReduceOp_t *reduce_handle_out) {
    return guarded_initialized([&] {
        return launch(rooted(op::Collective::reduce, sendbuff, recvbuff, descriptor, root, options, communicator), communicator,
                      reduce_handle_out);
    });
}

pcclResult_t pcclBarrier(const pcclComm_t *communicator, uint64_t tag) {
    return guarded_initialized([&] {
        std::uint8_t nothing = 0;
        ParsedReduce parsed{{tag}, {}};
        parsed.request.spec.count = 1;
        parsed.request.spec.collective = op::Collective::barrier;
        parsed.request.set_buffers(&nothing, &nothing);
        pcclReduceReport_t *const no_report = nullptr;
        return perform(Result<ParsedReduce>(std::move(parsed)), communicator, no_report);
    });
}

}  // extern "C"
