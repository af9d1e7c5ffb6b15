#include "perf/measurement.h"

#include "common/elements.h"
#include "common/handles.h"

#include <pccl/exchange.h>

#include <algorithm>
#include <cstdio>
#include <cstring>
#include <stdexcept>
#include <string>

namespace pccl::perf {

Measurement::Measurement(const Options &options, const pcclComm_t *comm, int rank, const tools::Case &what)
    : options_(options), comm_(comm), rank_(rank), what_(what) {
    const std::size_t bytes = what.count * tools::size_of(what.type);
    for (int i = 0; i < options.concurrent; ++i) {
        send_.emplace_back(bytes);
        if (!options.in_place) receive_.emplace_back(bytes);
    }
    std::size_t members = 0;
    pcclPeerId_t self{};
    tools::require("pcclGetMembers", pcclGetMembers(comm, &root_, 1, &members, nullptr));  // the root is the first member
    tools::require("pcclGetPeerId", pcclGetPeerId(comm, &self));
    is_root_ = std::memcmp(&self, &root_, sizeof self) == 0;
    if (is_sharded(options.collective)) {
        tools::require("pcclGetShard", pcclGetShard(comm, what.count, &shard_));
        for (int i = 0; !options.in_place && i < options.concurrent; ++i)
            part_.emplace_back(shard_.elements * tools::size_of(what.type));
    }
    if (has_parts(options.collective)) {
        parts_.resize(members);
        tools::require("pcclGetParts", pcclGetParts(comm, what.count / members, parts_.data(), members, nullptr));
        while (std::memcmp(&parts_[place_].peer, &self, sizeof self) != 0)
            ++place_;
    }
    fill();
}

Iteration Measurement::iterate() {
    Iteration iteration;
    if (options_.collective != Collective::both) {
        perform(options_.collective, iteration);
        return iteration;
    }
    perform(Collective::reduce_scatter, iteration);
    perform(Collective::all_gather, iteration);
    return iteration;
}

void Measurement::perform(Collective collective, Iteration &iteration) {
    pcclReduceOptions_t how{};
    tools::require("pcclReduceOptionsInit", pcclReduceOptionsInit(&how));
    how.algorithm = options_.algorithm;
    how.quantization_block = what_.packing.block;
    how.quantization_scale = what_.packing.scale;
    how.error_feedback = options_.error_feedback && collective != Collective::all_gather;
    how.on_peer_loss = options_.on_peer_loss;
    pcclReduceReport_t report{};
    tools::require("pcclReduceReportInit", pcclReduceReportInit(&report));
    if (options_.concurrent == 1) {
        call(collective, 0, how, report);
        return finished(report, iteration);
    }
    std::vector<pcclAsyncReduceOp_t> handles(send_.size());
    for (std::size_t i = 0; i < send_.size(); ++i)
        launch(collective, i, how, handles[i]);
    for (const pcclAsyncReduceOp_t &handle : handles) {
        tools::require("pcclAwaitAsyncReduce", pcclAwaitAsyncReduceWithReport(&handle, &report));
        finished(report, iteration);
    }
}

void Measurement::call(Collective collective, std::size_t i, const pcclReduceOptions_t &how, pcclReduceReport_t &report) {
    const auto d = descriptor(i);
    switch (collective) {
    case Collective::reduce_scatter:
        return tools::require("pcclReduceScatter",
                              pcclReduceScatter(send_[i].data(), part(i), &d, &shard_, &how, comm_, &report));
    case Collective::all_gather:
        return tools::require("pcclAllGather", pcclAllGather(part(i), result(i), &d, &shard_, &how, comm_, &report));
    case Collective::broadcast:
        return tools::require("pcclBroadcast", pcclBroadcast(send_[i].data(), result(i), &d, &root_, &how, comm_, &report));
    case Collective::reduce:
        return tools::require("pcclReduce", pcclReduce(send_[i].data(), result(i), &d, &root_, &how, comm_, &report));
    case Collective::gather:
        return tools::require(
            "pcclGather", pcclGather(send_[i].data(), result(i), parts_.data(), parts_.size(), &d, &root_, &how, comm_, &report));
    case Collective::scatter:
        return tools::require("pcclScatter", pcclScatter(send_[i].data(), result(i), parts_.data(), parts_.size(), &d, &root_,
                                                         &how, comm_, &report));
    case Collective::all_to_all:
        return tools::require("pcclAllToAll", pcclAllToAll(send_[i].data(), result(i), parts_.data(), parts_.data(),
                                                           parts_.size(), &d, &how, comm_, &report));
    case Collective::sparse: {
        const auto sparse = sparse_descriptor(i);
        const pcclSparseInput_t input{reinterpret_cast<const float *>(send_[i].data()), nullptr, 0, nullptr};
        return tools::require("pcclSparseAllReduce", pcclSparseAllReduceWithOptions(&input, static_cast<float *>(result(i)),
                                                                                    &sparse, &how, comm_, &report));
    }
    case Collective::all_reduce:
    case Collective::both: break;
    }
    tools::require("pcclAllReduce", pcclAllReduceWithOptions(send_[i].data(), result(i), &d, &how, comm_, &report));
}

void Measurement::launch(Collective collective, std::size_t i, const pcclReduceOptions_t &how, pcclAsyncReduceOp_t &handle) {
    const auto d = descriptor(i);
    switch (collective) {
    case Collective::reduce_scatter:
        return tools::require("pcclReduceScatterAsync",
                              pcclReduceScatterAsync(send_[i].data(), part(i), &d, &shard_, &how, comm_, &handle));
    case Collective::all_gather:
        return tools::require("pcclAllGatherAsync", pcclAllGatherAsync(part(i), result(i), &d, &shard_, &how, comm_, &handle));
    case Collective::broadcast:
        return tools::require("pcclBroadcastAsync",
                              pcclBroadcastAsync(send_[i].data(), result(i), &d, &root_, &how, comm_, &handle));
    case Collective::reduce:
        return tools::require("pcclReduceAsync", pcclReduceAsync(send_[i].data(), result(i), &d, &root_, &how, comm_, &handle));
    case Collective::gather:
        return tools::require("pcclGatherAsync", pcclGatherAsync(send_[i].data(), result(i), parts_.data(), parts_.size(), &d,
                                                                 &root_, &how, comm_, &handle));
    case Collective::scatter:
        return tools::require("pcclScatterAsync", pcclScatterAsync(send_[i].data(), result(i), parts_.data(), parts_.size(), &d,
                                                                   &root_, &how, comm_, &handle));
    case Collective::all_to_all:
        return tools::require("pcclAllToAllAsync", pcclAllToAllAsync(send_[i].data(), result(i), parts_.data(), parts_.data(),
                                                                     parts_.size(), &d, &how, comm_, &handle));
    case Collective::sparse: {
        const auto sparse = sparse_descriptor(i);
        const pcclSparseInput_t input{reinterpret_cast<const float *>(send_[i].data()), nullptr, 0, nullptr};
        return tools::require(
            "pcclSparseAllReduceAsync",
            pcclSparseAllReduceAsyncWithOptions(&input, static_cast<float *>(result(i)), &sparse, &how, comm_, &handle));
    }
    case Collective::all_reduce:
    case Collective::both: break;
    }
    tools::require("pcclAllReduceAsync", pcclAllReduceAsyncWithOptions(send_[i].data(), result(i), &d, &how, comm_, &handle));
}

void Measurement::finished(const pcclReduceReport_t &report, Iteration &iteration) const {
    if (static_cast<int>(report.world_size) != what_.ranks) {
        throw std::runtime_error("the number of peers changed from " + std::to_string(what_.ranks) + " to " +
                                 std::to_string(report.world_size) + " during the measurement; start again");
    }
    iteration.tx_bytes += report.tx_bytes;
    iteration.algorithm = report.algorithm;
    iteration.lanes = report.lanes;
    iteration.chunk_bytes = report.chunk_bytes;
}

tools::Verdict Measurement::check() {
    fill();
    Iteration ignored;
    if (is_sharded(options_.collective)) {  // the result of both halves checks each of them
        perform(Collective::reduce_scatter, ignored);
        perform(Collective::all_gather, ignored);
    } else {
        whole_ = true;
        perform(options_.collective, ignored);
        whole_ = false;
    }
    if (options_.collective == Collective::reduce && !is_root_) return {};
    if (has_parts(options_.collective)) return check_parts();
    tools::Verdict total;
    for (std::size_t i = 0; i < send_.size(); ++i) {
        tools::Case what = what_;
        what.buffer = static_cast<int>(i);
        if (options_.collective == Collective::broadcast) what.ranks = 1;  // the "sum" of the root's input
        const tools::Verdict verdict = tools::check_result(what, result(i));
        if (verdict.wrong > 0 && total.wrong == 0) {
            std::fprintf(stderr,
                         "pccl-perf: peer %d: wrong result: %s %s of %zu elements, element %zu of buffer %zu: expected %.9g, "
                         "found %.9g\n",
                         rank_, tools::name_of(what.type), tools::name_of(what.op), what.count, verdict.first_wrong, i,
                         verdict.expected, verdict.found);
        }
        total.wrong += verdict.wrong;
        total.relative_error = std::max(total.relative_error, verdict.relative_error);
    }
    return total;
}

/// Every part has the elements that its sender has for its receiver.
tools::Verdict Measurement::check_parts() {
    tools::Verdict total;
    const std::size_t bytes = parts_[0].elements * tools::size_of(what_.type);
    if (options_.collective == Collective::gather && !is_root_) return total;
    for (std::size_t i = 0; i < send_.size(); ++i) {
        tools::Case what = what_;
        what.buffer = static_cast<int>(i);
        std::vector<unsigned char> sent(what.count * tools::size_of(what.type));
        const std::size_t senders = options_.collective == Collective::scatter ? 1 : parts_.size();
        for (std::size_t from = 0; from < senders; ++from) {
            tools::fill_input(what, static_cast<int>(from), sent.data());
            const std::size_t first = options_.collective == Collective::gather ? 0 : place_ * bytes;
            if (std::memcmp(static_cast<const unsigned char *>(result(i)) + from * bytes, sent.data() + first, bytes) == 0)
                continue;
            std::fprintf(stderr, "pccl-perf: peer %d: wrong result: the part of peer %zu in buffer %zu\n", rank_, from, i);
            total.wrong += parts_[0].elements;
        }
    }
    return total;
}

std::uint64_t Measurement::buffer_bytes() const {
    std::uint64_t bytes = 0;
    for (const auto &buffer : send_)
        bytes += buffer.size();
    for (const auto &buffer : receive_)
        bytes += buffer.size();
    for (const auto &buffer : part_)
        bytes += buffer.size();
    return bytes;
}

void Measurement::fill() {
    for (std::size_t i = 0; i < send_.size(); ++i) {
        tools::Case what = what_;
        what.buffer = static_cast<int>(i);
        // The root of a broadcast has the input of rank 0, and the others have another one.
        const bool broadcasts = options_.collective == Collective::broadcast;
        if (broadcasts) what.ranks = 1;
        const int rank = has_parts(options_.collective) ? static_cast<int>(place_) : !broadcasts ? rank_ : is_root_ ? 0 : 1;
        tools::fill_input(what, rank, send_[i].data());
    }
}

pcclReduceDescriptor_t Measurement::descriptor(std::size_t i) const {
    pcclReduceDescriptor_t d{};
    d.count = has_parts(options_.collective) ? parts_[0].elements : what_.count;
    d.op = what_.op;
    d.tag = i;
    d.src_descriptor.datatype = what_.type;
    d.quantization_options = what_.packing.quantization;
    return d;
}

pcclSparseDescriptor_t Measurement::sparse_descriptor(std::size_t i) const {
    const auto merge = what_.op == pcclAvg ? pcclSparseMeanOfAll : pcclSparseSum;
    if (whole_) return {what_.count, i, 4096, pcclSparseFloat, merge};
    return {what_.count, i, options_.keep, options_.values, merge};
}

}  // namespace pccl::perf
