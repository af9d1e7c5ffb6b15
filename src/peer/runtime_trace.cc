// The traces of a Runtime, and the progress of its calls that take long, for people. See runtime.h.
#include <future>

#include <asio/post.hpp>

#include "peer/runtime.h"

namespace pccl::peer {

using namespace protocol;

void Runtime::record_end(const PendingCall &call, Time now) {
    TraceEvent event;
    event.end = now;
    event.name = call.name;
    event.tag = call.tag.value;
    event.bytes = call.operates ? call.reduce.bytes() : 0;
    event.duration_us = FlightRecorder::microseconds(now - call.began);
    event.aux = static_cast<std::uint32_t>(call.code);
    event.kind = TraceEvent::Kind::call;
    links_.recorder().add(event);
    if (call.code == pcclSuccess) return;
    links_.recorder().note(std::string(call.name) + " failed: " + call.why);
    if (trace_wanted_.empty() && tracer_.wants(call.code, now)) trace_wanted_ = std::string(call.name) + " failed: " + call.why;
}

/// Adds the calls in flight to the recorded events.
Trace Runtime::take_trace() {
    Trace trace = links_.recorder().trace();
    for (const auto &[id, call] : calls_) {
        TraceEvent event;
        event.end = trace.taken;
        event.name = call->name;
        event.tag = call->tag.value;
        event.bytes = call->operates ? call->reduce.bytes() : 0;
        event.duration_us = FlightRecorder::microseconds(trace.taken - call->began);
        event.kind = TraceEvent::Kind::call;
        trace.events.push_back(event);
    }
    return trace;
}

TraceOrigin Runtime::trace_origin(const std::string &reason) const {
    const wire::PeerReport &self = self_report_.latest();
    return {published_.group().run, peer_.id(), self.name, self.host, self.version, reason, peer_.clock_offset(monotonic_now())};
}

/// Writes the trace that something has requested, if one may be written now.
void Runtime::save_trace(Time now) {
    if (!tracer_.may_write(now)) return;
    if (tracer_.signalled()) trace_wanted_ = "SIGUSR1";
    if (trace_wanted_.empty()) return;
    tracer_.write(now, take_trace(), trace_origin(std::exchange(trace_wanted_, {})));
}

Status Runtime::write_trace(const std::string &path, const std::string &reason) {
    constexpr std::chrono::seconds kLimit{5};
    const auto taken = std::make_shared<std::promise<std::pair<Trace, TraceOrigin>>>();
    auto ready = taken->get_future();
    run_on_io_thread([this, taken, reason] { taken->set_value({take_trace(), trace_origin(reason)}); });
    if (ready.wait_for(kLimit) != std::future_status::ready)
        return Error{pcclInternalError, "the communicator's thread does not answer"};
    const auto [trace, origin] = ready.get();
    PCCL_TRY(write_trace_file(path, trace, origin));
    self_report_.set_trace(path);
    return {};
}

// ----------------------------------------------------------------------------------------------------------------- progress --

CallProgress Runtime::connecting() {
    if (!master_.welcomed()) return {"connecting to the master"};
    if (const wire::CatchUp &fetched = peer_.catch_up(); fetched.holds && fetched.done != 0)
        return {"catching up with the members", fetched.done, fetched.total, true};
    std::uint64_t up = 0, all = 0;
    links_.for_each([&](Link &link) {
        ++all;
        up += link.up();
    });
    if (up < all) return {"connecting to the members", up, all};
    return {"waiting until the members admit this peer"};
}

void Runtime::update_progress(Time now) {
    CallProgress progress;
    for (const auto &[id, call] : calls_) {
        if (call->operates) break;  // the calls below run alone
        if (call->sync) {
            const std::uint64_t missing = transfer_.missing_bytes(), received = call->sync->rx_bytes;
            progress = missing + received > 0 ? CallProgress{"receiving the shared state", received, received + missing, true}
                                              : CallProgress{"comparing the shared state"};
        } else if (call->name == kConnect) {
            progress = connecting();
        }
    }
    published_.set_progress(progress, now);
}

}  // namespace pccl::peer
