// Sends, receives and monitored barriers. See backend.h.
#include "call.h"

namespace pccl_torch {

namespace {

/// Tags of messages of monitored barriers; those of programs are ints.
constexpr std::uint64_t kMonitoredBarrier = std::uint64_t{1} << 40;

/// The library does not order messages after the kernels that use their tensors.
void await_stream(const at::Tensor &tensor) {
    if (!tensor.is_cpu()) c10::impl::VirtualGuardImpl(tensor.device().type()).getStream(tensor.device()).synchronize();
}

}  // namespace

Backend::WorkPtr Backend::send(Tensors &tensors, int to, int tag) {
    const at::Tensor &tensor = single(tensors, "the tensor of a send");
    TORCH_CHECK(to != getRank() && to >= 0 && to < getSize(), "pccl: cannot send to rank ", to, " from rank ", getRank());
    return start(c10d::OpType::SEND, "pccl:send", tensors, {}, c10d::kUnsetTimeout, [&](Call &call) {
        const at::Tensor from = call.source(tensor);
        await_stream(from);
        call.operation.awaited = call.group()->name_of(to);
        pcclPostOp_t post{};
        call.group()->check(pcclSendAsync(call.group()->comm(), &call.group()->id_of(to), static_cast<std::uint64_t>(tag),
                                          call.read(from), from.nbytes(), PCCL_FOREVER, &post),
                            "send");
        call.operation.watch = [post](auto ended, void *context) { return pcclWatchPost(&post, ended, context); };
        call.operation.waits.push_back([group = call.group().get(), post](const Deadline &until) {
            const pcclResult_t result = pcclCollectPost(&post, until.left_ms());
            if (result == pcclTimeout) return false;
            group->check(result, "send", true);
            return true;
        });
    });
}

Backend::WorkPtr Backend::receive(Tensors &tensors, std::optional<int> from, int tag) {
    const at::Tensor &tensor = single(tensors, "the tensor of a receive");
    TORCH_CHECK(!from || (*from != getRank() && *from >= 0 && *from < getSize()), "pccl: cannot receive from rank ",
                from.value_or(-1), " at rank ", getRank());
    const auto type = from ? c10d::OpType::RECV : c10d::OpType::RECVANYSOURCE;
    return start(type, from ? "pccl:recv" : "pccl:recvAnySource", tensors, tensors, c10d::kUnsetTimeout, [&](Call &call) {
        TORCH_CHECK(call.group(), "pccl: a process group of one rank receives no messages");
        const at::Tensor to = call.contiguous(tensor);
        await_stream(to);
        if (from) call.operation.awaited = call.group()->name_of(*from);
        pcclRecvOp_t receive{};
        const pcclPeerId_t *const sender = from ? &call.group()->id_of(*from) : nullptr;
        call.group()->check(
            pcclRecvAsync(call.group()->comm(), sender, static_cast<std::uint64_t>(tag), call.written(to), to.nbytes(), &receive),
            "recv");
        const std::size_t bytes = to.nbytes();
        const auto wait = [group = call.group().get(), receive, bytes, &operation = call.operation](const Deadline &until) {
            pcclMessageInfo_t info{};
            const pcclResult_t result = pcclAwaitRecv(&receive, until.left_ms(), &info);
            if (result == pcclTimeout) return false;
            group->check(result, "recv");
            TORCH_CHECK(info.bytes == bytes, "pccl: received ", info.bytes, " bytes, but the tensor has ", bytes);
            operation.source = group->rank_of(info.from);
            return true;
        };
        try {  // from the first wait on, a message goes straight into the tensor
            if (wait(Deadline(Milliseconds(0)))) return;
            call.operation.waits.push_back(wait);
            call.operation.watch = [receive](auto ended, void *context) { return pcclWatchRecv(&receive, ended, context); };
        } catch (...) {
            call.operation.waits.push_back(
                [failure = std::current_exception()](const Deadline &) -> bool { std::rethrow_exception(failure); });
        }
    });
}

Backend::WorkPtr Backend::recv(Tensors &tensors, int from, int tag) { return receive(tensors, from, tag); }

Backend::WorkPtr Backend::recvAnysource(Tensors &tensors, int tag) { return receive(tensors, std::nullopt, tag); }

/// Each rank reports to rank 0, which answers when all have.
void Backend::monitoredBarrier(const c10d::BarrierOptions &options, bool wait_for_all) {
    const std::uint64_t tag = kMonitoredBarrier + monitored_barriers_++;
    if (!group_) return;
    const Milliseconds timeout = options.timeout == c10d::kUnsetTimeout ? options_->timeout : options.timeout;
    const Deadline deadline(timeout);
    pcclComm_t *const comm = group_->comm();
    std::uint8_t passed = 0;
    if (getRank() != 0) {
        const pcclPeerId_t &root = group_->id_of(0);
        const bool reached = pcclSend(comm, &root, tag, nullptr, 0, deadline.left_ms()) == pcclSuccess &&
                             pcclRecv(comm, &root, tag, &passed, 1, deadline.left_ms(), nullptr) == pcclSuccess;
        TORCH_CHECK(reached && passed == 1, "Rank ", getRank(),
                    " successfully reached monitoredBarrier, but received errors while waiting for send/recv from rank 0. "
                    "Rank 0 names the ranks that did not come");
        return;
    }
    TORCH_CHECK(timeout.count() > 0, "Rank 0 timed out in monitoredBarrier after ", timeout.count(), " ms");
    std::vector<int> missing;
    for (int rank = 1; rank < getSize() && (missing.empty() || wait_for_all); ++rank) {
        if (pcclRecv(comm, &group_->id_of(rank), tag, nullptr, 0, deadline.left_ms(), nullptr) != pcclSuccess)
            missing.push_back(rank);
    }
    passed = missing.empty();
    for (int rank = 1; rank < getSize(); ++rank) {
        pcclPostOp_t post{};
        if (pcclSendAsync(comm, &group_->id_of(rank), tag, &passed, 1, static_cast<std::uint32_t>(timeout.count()), &post) ==
            pcclSuccess)
            (void)pcclAwaitPost(&post, PCCL_FOREVER);
    }
    TORCH_CHECK(missing.empty(), missing.size() == 1 ? "Rank " : "Ranks ", c10::Join(", ", missing),
                " failed to pass monitoredBarrier in ", timeout.count(), " ms");
}

}  // namespace pccl_torch
