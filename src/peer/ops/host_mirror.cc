// See host_mirror.h.
#include "peer/ops/host_mirror.h"

#include "kernel/finite.h"

namespace pccl::peer {
namespace {

/// Chunks that are only passed on need no arithmetic and no copy of the input, and they overlap the bus with the network. The
/// parts of an exchange can also lie far apart.
bool gains_by_mirror(const ReduceRequest &request) {
    const op::OperationSpec &spec = request.spec;
    if (request.reduced_on_device || spec.error_feedback || spec.exchanges()) return false;
    return spec.collective != op::Collective::broadcast || request.is_small();
}

}  // namespace

/// The input and the result have separate copies even in place, which saves the host a third one for a restart.
std::shared_ptr<HostMirror> HostMirror::make(const std::shared_ptr<DeviceQueues> &queues,
                                             const std::shared_ptr<device::Queue> &queue, ReduceRequest &request) {
    if (!gains_by_mirror(request) || request.overlaps_itself()) return nullptr;
    const Buffer input = queues->mirrors().get(request.send.bytes(), *device::driver());
    const Buffer result = input ? queues->mirrors().get(request.recv.bytes(), *device::driver()) : nullptr;
    if (!result) return nullptr;
    const std::shared_ptr<HostMirror> mirror(new HostMirror(queues, queue, request));
    mirror->kept_ = {input, result};
    mirror->input_ = input.get();
    request.mirrored = {request.send, request.recv};
    request.send = {input.get(), request.send.bytes()};
    request.recv = {result.get(), request.recv.bytes()};
    request.keeps_recv = false;
    return mirror;
}

bool HostMirror::fetch() {
    const ConstBufferView send = request_.mirrored->send;
    if (send.bytes() == 0) return false;
    use();
    queue().copy(input_, send.read(0), send.bytes());
    request_.device_copied += send.bytes();
    return true;
}

void HostMirror::commit() {
    const BufferView recv = request_.mirrored->recv;
    if (recv.bytes() == 0) return;
    use();
    queue().copy(recv.write(0), request_.recv.read(0), recv.bytes());
    request_.device_copied += recv.bytes();
}

Result<std::size_t> HostMirror::first_not_finite(const ReduceRequest &request) {
    return kernel::first_not_finite(request.spec.type, input_, request.inputs().count);
}

}  // namespace pccl::peer
