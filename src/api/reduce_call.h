// Shared by all collectives: parses the arguments, launches and awaits the operation, fills the report.
#pragma once

#include <cstdint>

#include <pccl/pccl.h>

#include "api/comm.h"
#include "base/result.h"
#include "peer/ops/request.h"

namespace pccl::api {

/// An operation that a caller requests, after its arguments were checked.
struct ParsedReduce {
    Tag tag;
    peer::ReduceRequest request;
    /// The caller has set `keep_recvbuff`, which only a broadcast uses.
    bool keeps_recvbuff = false;
};

/// Parses an operation on a whole buffer and leaves its buffers unset. A `descriptor` of NULL is an error; `options` of NULL are
/// the defaults.
Result<ParsedReduce> parse_reduce(const pcclReduceDescriptor_t *descriptor, const pcclReduceOptions_t *options);
/// Makes the request one for this collective. Error: it does not support an option that the caller has set.
Status set_collective(peer::ReduceRequest &request, op::Collective collective);
/// Sets the buffers, which can be in host memory or in the memory of one device. NULL: a part without elements.
Status set_buffers(peer::ReduceRequest &request, const void *send, void *recv);
/// Returns an error if `struct_size` of the report is not set. A report of NULL is valid.
Status check(const pcclReduceReport_t *report);
/// Returns an error if `communicator` is NULL or not connected.
Status check(const pcclComm_t *communicator);

/// Waits for an operation. If it failed, restores the elements that it has overwritten.
pcclResult_t await_reduce(peer::Runtime &runtime, const peer::CallPtr &call);
/// Fills the fields that the caller's header has. NULL: does nothing.
void fill(pcclReduceInfo_t *info, const peer::ReduceRequest &reduce);
void fill(pcclReduceReport_t *report, const peer::ReduceRequest &reduce);

template <class Out> pcclResult_t perform(const Result<ParsedReduce> &parsed, const pcclComm_t *communicator, Out *out) {
    if (!parsed) return fail(parsed.error());
    if (const auto status = check(communicator); !status) return fail(status.error());
    peer::Runtime &runtime = mutable_of(communicator)->runtime;
    const std::uint16_t given_up = mutable_of(communicator)->aborted_batches.give_up(runtime, parsed->tag);
    const peer::CallPtr call = runtime.reduce(parsed->tag, parsed->request, true, given_up);
    const pcclResult_t result = await_reduce(runtime, call);
    fill(out, call->reduce);
    return result;
}

pcclResult_t launch(Result<ParsedReduce> &&parsed, const pcclComm_t *communicator, pcclAsyncReduceOp_t *handle);

}  // namespace pccl::api
