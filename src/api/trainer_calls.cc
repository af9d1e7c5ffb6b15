// See trainer_calls.h. The calls that extend one function of the C interface are in the file of that function.
#include "api/trainer_calls.h"

#include "api/arguments.h"
#include "api/reduce_call.h"
#include "device/copy.h"
#include "system/careful_copy.h"

namespace pccl::api {
namespace {

Result<ParsedReduce> parse_average(const void *send, void *recv, const pcclReduceDescriptor_t &descriptor,
                                   const pcclReduceOptions_t *options, op::Streams *streams) {
    auto parsed = parse_reduce(&descriptor, options);
    if (!parsed) return parsed;
    peer::ReduceRequest &request = parsed->request;
    PCCL_TRY(set_collective(request, op::Collective::all_reduce));
    const bool made = streams && streams->makes_input();
    PCCL_TRY(set_buffers(request, made ? recv : send, recv));
    if (made) request.send = {};
    request.streams = streams;
    request.expendable = !request.use.place.host() && send == recv;
    if (streams) request.error_decay = streams->begin(request.spec.quantization, request.error_decay);
    return parsed;
}

}  // namespace

pcclResult_t launch_average(const void *send, void *recv, const pcclReduceDescriptor_t &descriptor,
                            const pcclReduceOptions_t *options, op::Streams *streams, const pcclComm_t *comm, bool makes_links) {
    pcclAsyncReduceOp_t handle;
    return guarded_initialized([&] {
        auto parsed = parse_average(send, recv, descriptor, options, streams);
        if (parsed) parsed->request.makes_links = makes_links;
        return launch(std::move(parsed), comm, &handle);
    });
}

wire::FetchCalls &fetch_calls_of(const pcclComm_t *comm) { return mutable_of(comm)->runtime.fetch_calls(); }

std::unique_ptr<wire::FetchServer> &offer_of(const pcclComm_t *comm) { return mutable_of(comm)->offer; }

void finish_training(const pcclComm_t *comm, LoopEnd how, const RunRecord &record, bool is_unsaved) {
    if (!comm->runtime.forked()) mutable_of(comm)->runtime.finish_training({how, record, is_unsaved});
}

void reach_step(const pcclComm_t *comm, RunStep step, std::uint64_t length) {
    if (comm->runtime.check_connected()) mutable_of(comm)->runtime.reach_step({step, length});
}

RunNews last_news_of(const pcclComm_t *comm) { return comm->runtime.news(); }

RunNews news_of(const pcclComm_t *comm) { return comm->runtime.check_connected() ? comm->runtime.news() : RunNews{}; }

Status check_connected(const pcclComm_t *comm) { return comm->runtime.check_connected(); }

void show_min_peers(const pcclComm_t *comm, std::uint32_t members) {
    if (!comm->runtime.forked()) mutable_of(comm)->runtime.show_min_peers(members);
}

void show_training(const pcclComm_t *comm, const TrainingReport &report) {
    if (!comm->runtime.forked()) mutable_of(comm)->runtime.show_training(report);
}

OpenWait open_wait(const pcclComm_t *comm, const char *what, OpenWaits::Progress progress) {
    return mutable_of(comm)->runtime.open_wait(what, progress);
}

std::weak_ptr<void> lifetime_of(const pcclComm_t *comm) { return comm->runtime.lifetime(); }

bool copy_if_readable(void *to, const void *from, std::size_t bytes) {
    if (!device::place_of(from).host()) return static_cast<bool>(device::copy_now(to, from, bytes));
    return pccl::copy_carefully(static_cast<std::byte *>(to), static_cast<const std::byte *>(from), bytes);
}

std::size_t bytes_of(const pcclTensorInfo_t &tensor) {
    if (!is_within(tensor.datatype, std::size(op::kTypeTable))) return 0;
    return tensor.count * op::size_of(static_cast<op::Type>(tensor.datatype));
}

}  // namespace pccl::api
