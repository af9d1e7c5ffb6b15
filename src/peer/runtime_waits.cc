// How a Runtime finds a call that makes no progress, and reports it in its log and in the run's status.
#include "base/log.h"
#include "base/units.h"
#include "peer/runtime.h"

namespace pccl::peer {

OpenWait Runtime::open_wait(const char *what, OpenWaits::Progress progress) {
    return forked() ? OpenWait() : waits_.open(monotonic_now(), what, progress);
}

/// Short calls can follow each other for ever without a result, so only the bytes of a call that two looks have seen count.
const PendingCall *Runtime::look_at_transfers(Time now) {
    const PendingCall *oldest = nullptr;
    if (const std::uint64_t done = published_.progress().done; std::exchange(seen_progress_, done) != done) moved_at_ = now;
    for (const auto &[id, call] : calls_) {
        const std::uint64_t bytes =
            call->sync ? call->sync->tx_bytes + call->sync->rx_bytes : call->reduce.tx_bytes + call->reduce.rx_bytes;
        if (std::exchange(call->seen_bytes, bytes).value_or(bytes) != bytes) moved_at_ = now;
        if (!oldest && call->awaited.load(std::memory_order_relaxed)) oldest = call.get();
    }
    return oldest;
}

/// The log repeats a wait whenever its time has doubled.
void Runtime::report_wait(Time now) {
    if (now < next_look_at_waits_) return;
    next_look_at_waits_ = now + std::chrono::seconds(1);
    const PendingCall *const call = look_at_transfers(now);
    std::optional<OpenWaits::Stalled> wait = waits_.stalled(now, moved_at_);
    if (const Duration idle = call ? now - std::max(call->began, moved_at_) : Duration{}; idle >= OpenWaits::kLong) {
        if (!wait) wait = {master_.welcomed() ? "the other members" : "the master", idle};
        const std::string phase = published_.progress().phase;
        wait->what += " (" + (phase.empty() ? std::string("in ") + call->name : phase) + ")";
    }
    const auto lasting = std::chrono::floor<std::chrono::seconds>(wait ? wait->lasting : Duration{});
    self_report_.set_wait(wait ? wait->what : "", static_cast<std::uint32_t>(lasting.count()));
    if (lasting < logged_wait_) logged_wait_ = {};
    if (!wait || lasting < 2 * logged_wait_) return;
    logged_wait_ = lasting;
    PCCL_LOG_WARN("this peer has made no progress for %s, and waits for %s. `pccl-status` shows the other peers",
                  span_text(static_cast<double>(lasting.count())).c_str(), wait->what.c_str());
}

}  // namespace pccl::peer
