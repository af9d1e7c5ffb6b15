// Decides when a communicator writes a trace by itself, and writes it on a thread of its own: after a call has failed (if
// PCCL_TRACE_DIR is set), on SIGUSR1, and when an operator asks for it.
//
// Guarantee: at most one file in ten seconds, and at most ten files per communicator; the next one replaces the oldest. I/O
// thread only, except where noted.
#pragma once

#include <atomic>
#include <functional>
#include <optional>
#include <string>
#include <thread>

#include "base/time.h"
#include "peer/trace/trace_file.h"
#include "peer/trace/trace_signal.h"

namespace pccl::peer {

class Tracer {
public:
    /// `folder` "": that of this user's state, for traces that somebody requests. `written` is called with the path, on another
    /// thread.
    Tracer(std::string folder, std::function<void(const std::string &)> written)
        : folder_(std::move(folder)), written_(std::move(written)) {}
    ~Tracer();
    Tracer(const Tracer &) = delete;
    Tracer &operator=(const Tracer &) = delete;

    /// A call has failed with this code.
    bool wants(pcclResult_t code, Time now) const {
        return !folder_.empty() && code != pcclSuccess && code != pcclTooFewPeers && code != pcclPendingAsyncOps &&
               may_write(now);
    }
    /// SIGUSR1 has arrived since the last call.
    bool signalled() { return std::exchange(signals_, trace_signals()) != trace_signals(); }
    bool may_write(Time now) const { return !busy_ && (last_ == Time{} || now - last_ >= kInterval); }
    /// Requires may_write().
    void write(Time now, Trace trace, TraceOrigin origin);

private:
    static constexpr Duration kInterval = std::chrono::seconds(10);
    static constexpr unsigned kFiles = 10;

    const std::string folder_;
    const std::function<void(const std::string &)> written_;
    std::uint32_t signals_ = trace_signals();
    Time last_;
    unsigned files_ = 0;
    std::atomic<bool> busy_{false};
    std::thread thread_;
};

}  // namespace pccl::peer
