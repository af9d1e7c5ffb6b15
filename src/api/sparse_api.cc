// The C interface of the sparse all-reduce. Checks arguments, packs the input on the calling thread, and calls peer::Runtime.
#include <pccl/sparse.h>

#include <cstddef>
#include <memory>
#include <string>

#include "api/arguments.h"
#include "api/reduce_call.h"
#include "api/state.h"
#include "api/trainer_calls.h"
#include "device/device.h"
#include "op/sparse.h"
#include "peer/ops/sparse_device.h"
#include "peer/ops/sparse_input.h"

namespace pccl::api {
namespace {

constexpr std::size_t kDefaultKeep = 64;

Status check(const pcclSparseDescriptor_t &d) {
    if (d.count == 0) return invalid("descriptor->count is 0. Pass at least one element");
    if (d.count > (std::size_t{1} << 62) / sizeof(float))
        return invalid("descriptor->count is " + std::to_string(d.count) + ", which is larger than any memory");
    if (d.keep > op::kSparseChunk)
        return invalid("descriptor->keep is " + std::to_string(d.keep) + ", not 0 to " + std::to_string(op::kSparseChunk));
    if (!within(d.values, op::kSparseValues))
        return invalid("descriptor->values is " + std::to_string(number(d.values)) +
                       ", which is unknown. Use a value of pcclSparseValues_t");
    if (!within(d.merge, op::kSparseMerges))
        return invalid("descriptor->merge is " + std::to_string(number(d.merge)) +
                       ", which is unknown. Use a value of pcclSparseMerge_t");
    return {};
}

Status check_positions(const pcclSparseInput_t &input, std::size_t count) {
    if (input.entries > 0 && !device::place_of(input.positions).host())
        return invalid("input->positions is in the memory of a device. Copy it to host memory");
    for (std::size_t i = 0; i < input.entries; ++i) {
        const std::uint64_t position = input.positions[i];
        const bool ascends = i == 0 || position > input.positions[i - 1];
        if (position < count && ascends) continue;
        const std::string entry = "input->positions[" + std::to_string(i) + "] is " + std::to_string(position);
        if (ascends)
            return invalid(entry + ", but the buffer has " + std::to_string(count) + " elements. Count positions from 0");
        return invalid(entry + " after " + std::to_string(input.positions[i - 1]) +
                       ". Sort the positions, and pass each one once");
    }
    return {};
}

Status check_buffers(const peer::ReduceRequest &request, const peer::ConstBufferView &residual) {
    for (const auto &view : {request.send, residual}) {
        if (view.bytes() > 0 && device::place_of(view.read(0)) != device::place_of(request.recv.read(0)))
            return invalid("recvbuff and a buffer of `input` are not in the same memory. Put all on the host, or on one device");
    }
    const peer::ConstBufferView recv = request.recv;
    if (recv.overlaps(request.send) || recv.overlaps(residual))
        return invalid("recvbuff overlaps a buffer of `input`. Pass separate buffers");
    if (residual.address() != request.send.address() && residual.overlaps(request.send))
        return invalid("input->residual overlaps input->values. Pass the same buffer or separate ones");
    return {};
}

/// Checks the options as those of an average, and takes the ones that apply.
Status take_options(const pcclReduceOptions_t *options, op::OperationSpec &spec) {
    pcclReduceDescriptor_t average{};
    average.count = spec.count;
    average.op = pcclAvg;
    average.src_descriptor.datatype = pcclFloat;
    const auto parsed = parse_reduce(&average, options);
    if (!parsed) return parsed.error();
    const peer::ReduceRequest &dense = parsed->request;
    if (dense.spec.algorithm != op::Algorithm::automatic || dense.use.stream || dense.use.ordered)
        return invalid(
            "options->algorithm, stream or stream_ordered is set, which a sparse all-reduce does not support. Clear it");
    spec.on_peer_loss = dense.spec.on_peer_loss;
    spec.membership = dense.spec.membership;
    return {};
}

ParsedReduce without_buffers(const pcclSparseDescriptor_t &descriptor) {
    ParsedReduce parsed{{descriptor.tag}, {}};
    op::OperationSpec &spec = parsed.request.spec;
    spec.count = descriptor.count;
    spec.type = op::Type::f32;
    spec.collective = op::Collective::sparse_all_reduce;
    spec.sparse = {static_cast<op::SparseValues>(descriptor.values), static_cast<op::SparseMerge>(descriptor.merge)};
    return parsed;
}

Result<ParsedReduce> sparse(const pcclSparseInput_t *input, float *recv, const pcclSparseDescriptor_t *descriptor,
                            const pcclReduceOptions_t *options, const pcclComm_t *communicator) {
    if (!descriptor) return invalid("descriptor is NULL");
    if (!input) return invalid("input is NULL. Pass a zeroed pcclSparseInput_t to send nothing");
    if (!recv) return invalid("recvbuff is NULL");
    PCCL_TRY(check(*descriptor));
    const std::size_t size = !input->values ? 0 : input->positions ? input->entries : descriptor->count;
    if (!input->values && ((input->positions && input->entries > 0) || input->residual))
        return invalid("input->values is NULL. Pass the values, or clear the other fields to send nothing");
    if (input->positions) PCCL_TRY(check_positions(*input, descriptor->count));
    PCCL_TRY(api::check(communicator));

    ParsedReduce parsed = without_buffers(*descriptor);
    auto &request = parsed.request;
    PCCL_TRY(take_options(options, request.spec));
    request.send = {input->values, size * sizeof(float)};
    request.recv = {recv, descriptor->count * sizeof(float)};
    PCCL_TRY(check_buffers(request, {input->residual, input->residual ? size * sizeof(float) : 0}));
    const std::size_t keep = descriptor->keep > 0 ? descriptor->keep : kDefaultKeep;
    peer::SparseBuffers buffers{input->values, input->positions, input->positions ? input->entries : 0, input->residual};
    if (!device::place_of(recv).host()) {
        request.sparse_on_device = std::make_shared<peer::SparseOnDevice>(buffers, recv, descriptor->count);
        const auto on_host = request.sparse_on_device->read_input(keep);
        if (!on_host) return on_host.error();
        buffers = *on_host;
    }
    const auto packed = std::make_shared<peer::SparseInput>(request.spec.sparse.values, buffers, descriptor->count, keep);
    request.refusal = packed->refusal();
    request.sparse = packed;
    return parsed;
}

}  // namespace

pcclResult_t launch_sparse_average(const pcclSparseDescriptor_t &descriptor, op::Streams &streams, const pcclComm_t *comm) {
    return guarded_initialized([&] {
        ParsedReduce parsed = without_buffers(descriptor);
        peer::ReduceRequest &request = parsed.request;
        const op::SparseValues format = request.spec.sparse.values;
        const peer::SparseBuffers buffers{.streams = streams.makes_input() ? &streams : nullptr};
        request.sparse = std::make_shared<peer::SparseInput>(format, buffers, descriptor.count, descriptor.keep);
        request.refusal = request.sparse->refusal();
        request.streams = &streams;
        streams.sends_sparse(format, request.sparse->packed(0, request.sparse->chunks()));
        pcclAsyncReduceOp_t handle;
        return launch(std::move(parsed), comm, &handle);
    });
}

}  // namespace pccl::api

using namespace pccl;
using namespace pccl::api;

extern "C" {

pcclResult_t pcclSparseAllReduce(const pcclSparseInput_t *input, float *recvbuff, const pcclSparseDescriptor_t *descriptor,
                                 const pcclComm_t *communicator, pcclReduceReport_t *report) {
    return pcclSparseAllReduceWithOptions(input, recvbuff, descriptor, nullptr, communicator, report);
}

pcclResult_t pcclSparseAllReduceWithOptions(const pcclSparseInput_t *input, float *recvbuff,
                                            const pcclSparseDescriptor_t *descriptor, const pcclReduceOptions_t *options,
                                            const pcclComm_t *communicator, pcclReduceReport_t *report) {
    return guarded_initialized([&] {
        if (const auto status = check(report); !status) return fail(status.error());
        return perform(sparse(input, recvbuff, descriptor, options, communicator), communicator, report);
    });
}

pcclResult_t pcclSparseAllReduceAsync(const pcclSparseInput_t *input, float *recvbuff, const pcclSparseDescriptor_t *descriptor,
                                      const pcclComm_t *communicator, pcclAsyncReduceOp_t *reduce_handle_out) {
    return pcclSparseAllReduceAsyncWithOptions(input, recvbuff, descriptor, nullptr, communicator, reduce_handle_out);
}

pcclResult_t pcclSparseAllReduceAsyncWithOptions(const pcclSparseInput_t *input, float *recvbuff,
                                                 const pcclSparseDescriptor_t *descriptor, const pcclReduceOptions_t *options,
                                                 const pcclComm_t *communicator, pcclAsyncReduceOp_t *reduce_handle_out) {
    return guarded_initialized(
        [&] { return launch(sparse(input, recvbuff, descriptor, options, communicator), communicator, reduce_handle_out); });
}

}  // extern "C"
