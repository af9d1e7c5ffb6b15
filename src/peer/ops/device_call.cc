// See device_call.h.
#include "peer/ops/device_call.h"

#include <utility>

#include "base/time.h"
#include "peer/ops/device_work.h"
#include "peer/ops/host_mirror.h"

namespace pccl::peer {

Status DeviceCall::begin(const std::shared_ptr<DeviceQueues> &queues, Residuals &residuals, Tag tag, ReduceRequest &request) {
    // Stream 2 is that of the calling thread, and another thread can await the operation.
    if (reinterpret_cast<std::uintptr_t>(request.use.stream) == 2) request.use.ordered = false;
    const auto queue = queues->take(request.use.place.device);
    if (!queue) return queue.error();
    const auto &spec = request.spec;
    // By default the host adds plain data, because a kernel for each chunk waits behind all other kernels of the device.
    request.reduced_on_device =
        spec.quantized() || (spec.combines() && spec.type < op::Type::i4 && request.use.reduce_on == ReduceOn::device);
    std::shared_ptr<DeviceCall> call = HostMirror::make(queues, *queue, request);
    if (!call) {
        auto work = DeviceWork::make(queues, *queue, residuals, tag, request);
        if (!work) return work.error();
        call = std::move(*work);
    }
    if (request.use.stream) call->queue().follow(request.use.stream);
    call->input_ = call->queue().mark();
    if (const auto is_sound = call->queue().passed(0); !is_sound) return is_sound.error();
    if (request.check_finite) PCCL_TRY(call->await_input(request));
    request.device = std::move(call);
    return {};
}

/// The caller waits for the check of the input, because the operation must fail at all members before any data is sent.
Status DeviceCall::await_input(ReduceRequest &request) {
    do {
        PCCL_TRY(queue().drain());
    } while (!is_ready(request));
    PCCL_TRY(request.device_failure);
    const auto first = first_not_finite(request);
    if (!first) return first.error();
    if (*first < request.inputs().count) request.refusal = refusal_of(*first);
    return {};
}

bool DeviceCall::is_ready(ReduceRequest &request) {
    const Result<bool> passed = queue().passed(input_);
    if (!passed) request.device_failure = passed.error();
    if (!passed || !*passed) return !passed;
    if (std::exchange(has_input_, true) || !fetch()) return true;
    input_ = queue().mark();
    if (notify_) queue().call(notify_);
    return false;
}

bool DeviceCall::gets_ready(ReduceRequest &request) {
    constexpr Duration kMoment = std::chrono::microseconds(200);
    const Time end = monotonic_now() + kMoment;
    while (!is_ready(request)) {
        if (monotonic_now() > end) return false;
    }
    return true;
}

void DeviceCall::notify(std::function<void()> then) {
    notify_ = std::move(then);
    queue().call(notify_);
}

Status DeviceCall::end(ReduceRequest &request, bool committed) {
    Status done;
    if (is_used_ && !committed) put_back();
    if (is_used_ && committed && use_.ordered) {
        queue().release_to(use_.stream);
        if (const auto is_sound = queue().passed(0); !is_sound) done = is_sound.error();
    } else if (is_used_) {  // Otherwise the queue can still wait for the caller's stream.
        done = queue().drain();
        kept_.clear();
    }
    if (!committed) request.next_residual = {};  // It is freed here, because the I/O thread must not wait for the device.
    leave();
    if (done || !committed) return done;
    return Error{done.code(), "the other members have the result, so this call must not be repeated: " + done.what()};
}

/// Returns the queue. Memory that its work may still use goes with it.
void DeviceCall::leave() {
    if (queue_) queues_->give_back(use_.place.device, std::move(queue_), std::exchange(kept_, {}));
}

}  // namespace pccl::peer
