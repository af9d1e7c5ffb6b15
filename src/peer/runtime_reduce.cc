// Collective operations of a Runtime: prepares them on the calling thread and posts them. See runtime.h.
//
// An operation on the memory of a device is posted when the stream that produces its input has got there. Until then this peer
// behaves as one that has not made the call yet.
#include <cstring>
#include <map>
#include <utility>

#include <asio/post.hpp>

#include "device/copy.h"
#include "kernel/finite.h"
#include "kernel/reduce.h"
#include "peer/runtime.h"

namespace pccl::peer {

using namespace protocol;

namespace {

/// Why an operation that requires finite elements must fail; empty if all are finite.
std::string not_finite(const ReduceRequest &request) {
    const op::Span inputs = request.inputs();
    const std::size_t first = kernel::first_not_finite(request.spec.type, request.input(inputs.begin), inputs.count);
    return first == inputs.count ? "" : refusal_of(first);
}

/// Makes a copy of the input times its factor, which the operation sends instead.
void scale_input(ReduceRequest &request) {
    const op::Span inputs = request.inputs();
    const std::size_t bytes = request.in_bytes(inputs.count);
    const char *const remedy = "free memory and call again, or scale the buffer before the call";
    const std::byte *const input = request.input(inputs.begin);
    if (request.in_place()) {
        request.original = MappedBuffer(bytes, "a copy of the input that is overwritten", remedy);
        std::memcpy(request.original.get(), input, bytes);
    }
    request.scaled = MappedBuffer(bytes, "the input times options->factor", remedy);
    kernel::scale(request.spec.type, request.scaled.get(), input, inputs.count, request.factor);
    request.send = {request.scaled.get(), bytes};
}

PostReduce post_of(CallId id, Tag tag, const op::OperationSpec &spec) { return {id, tag, spec.on_peer_loss, spec.root}; }

/// Ends a call that the I/O thread does not know.
void end_with(PendingCall &call, const Error &error) {
    call.code = error.code;
    call.why = error.what;
    call.end();
}

IoThread::Stay stay_for(const ReduceRequest &request) {
    using enum IoThread::Stay;
    if (request.is_small()) return for_small_frames;
    const bool has_long_copy = request.in_bytes(part_of(request.sends, request.self).count) > std::size_t{1} << 20;
    return has_long_copy ? briefly : while_frames_move;
}

}  // namespace

CallPtr Runtime::reduce(Tag tag, const ReduceRequest &request, bool waits, std::uint16_t given_up) {
    auto call = std::make_shared<PendingCall>();
    call->name = op::name_of(request.spec.collective);
    call->tag = tag;
    const auto refuse = [&](const Error &error) {
        call->refused = true;
        end_with(*call, error);
        return call;
    };
    call->claim = TagClaims::claim(tags_in_flight_, tag);
    if (!call->claim) {
        return refuse({pcclInvalidUsage, "tag " + std::to_string(tag.value) +
                                             " names an operation that is in flight. Await that operation first, or use another "
                                             "tag"});
    }
    ReduceRequest &own = call->reduce;
    own.send = request.send;
    own.recv = request.recv;
    own.spec = request.spec;
    own.spec.given_up = given_up;
    own.sends = request.sends;
    own.receives = request.receives;
    own.self = request.self;
    own.own_part = request.own_part;
    own.use = request.use;
    own.check_finite = request.check_finite;
    own.factor = request.factor;
    own.error_decay = request.error_decay;
    own.callers_residual = request.callers_residual;
    own.callers_next_residual = request.callers_next_residual;
    if (request.callers_residual.bytes() > 0) {
        own.residual = std::make_shared<Residual>(own.spec.count, own.spec.type, request.callers_residual.read(0));
        own.next_residual = ResidualMemory(request.callers_next_residual.write(0));
    }
    own.streams = request.streams;
    own.expendable = request.expendable;
    own.keeps_recv = request.keeps_recv;
    own.makes_links = request.makes_links;
    own.sparse = request.sparse;
    own.sparse_on_device = request.sparse_on_device;
    own.attended = waits && own.is_small();
    if (waits && !own.is_small()) own.accepted = &call->accepted;
    own.refusal = request.refusal;
    if (const Status prepared = prepare(tag, own); !prepared) return refuse(prepared.error());
    if (own.device && !(waits ? own.device->gets_ready(own) : own.device->is_ready(own))) {
        post_when_ready(call, tag);
        return call;
    }
    // A small operation sends its input when it starts, so its launch need not wake the I/O thread.
    if (!own.has_device_steps() && !(own.streams && own.sparse) && (waits || own.is_small())) {
        record_caller();
        const CallId id{next_call_++};
        const auto start = [&] {
            if (waits) call->await_here();
            enter(id, call);
            feed(post_of(id, tag, request.spec));
        };
        if (waits ? thread_->run_here(stay_for(own), start, [&] { return call->ended(); }) : thread_->start_here(start))
            return call;
    }
    return submit(call, [tag, spec = request.spec](CallId id) { return post_of(id, tag, spec); });
}

void Runtime::await(PendingCall &call) {
    if (!call.ended() && !call.awaited.load(std::memory_order_relaxed) && !call.reduce.has_device_steps() && !forked()) {
        call.await_here();
        thread_->run_here(
            stay_for(call.reduce), [] {}, [&] { return call.ended(); });
    }
    call.wait();
}

/// Allocates on the calling thread, where a lack of memory fails this call only.
Status Runtime::prepare(Tag tag, ReduceRequest &request) {
    if (request.spec.error_feedback) residuals_.enter(group().run);
    if (!request.use.place.host()) {
        const auto *driver = device::driver();
        if (driver && !device_reported_.exchange(true)) self_report_.set_device(driver->describe(request.use.place.device));
        return DeviceCall::begin(device_queues_, residuals_, tag, request);
    }
    if (request.use.stream) {  // managed and pinned memory
        const void *const send = request.send.bytes() > 0 ? request.send.read(0) : nullptr;
        const void *const recv = request.recv.bytes() > 0 ? request.recv.read(0) : send;
        if (send) PCCL_TRY(device::wait_for(send, request.use.stream));
        if (recv != send) PCCL_TRY(device::wait_for(recv, request.use.stream));
    }
    if (request.check_finite) request.refusal = not_finite(request);
    if (request.factor != 1) scale_input(request);
    request.begin_undo();
    if (!request.spec.error_feedback || request.residual) return {};
    request.residual = residuals_.of(tag, request.spec.count, request.spec.type, {});
    request.next_residual = request.residual->allocate();
    return {};
}

/// The queue of the operation belongs to the I/O thread as soon as that has the call.
void Runtime::post_when_ready(const CallPtr &call, Tag tag) {
    record_caller();
    const CallId id{next_call_++};
    call->reduce.device->notify([this, post = device_queues_->post()] { post([this] { post_ready_inputs(); }); });
    run_on_io_thread([this, call, id, tag] {
        waiting_inputs_[id] = {call, tag};
        post_ready_inputs();
    });
}

/// If a device has failed, its operation is posted as well, so that it fails at all members.
void Runtime::post_ready_inputs() {
    if (waiting_inputs_.empty()) return;
    std::map<CallId, WaitingInput> ready;
    for (auto next = waiting_inputs_.begin(); next != waiting_inputs_.end();) {
        const auto waiting = next++;
        ReduceRequest &request = waiting->second.call->reduce;
        if (request.device->is_ready(request)) ready.insert(waiting_inputs_.extract(waiting));
    }
    for (const auto &[id, input] : ready) {
        enter(id, input.call);
        feed(post_of(id, input.tag, input.call->reduce.spec));
    }
}

void Runtime::withdraw_waiting_inputs(const Error &why) {
    for (const auto &[id, input] : std::exchange(waiting_inputs_, {}))
        end_with(*input.call, why);
}

}  // namespace pccl::peer
