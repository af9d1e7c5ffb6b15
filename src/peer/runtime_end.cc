// The end of a Runtime, and of its membership after an exception. See runtime.h.
#include "peer/runtime.h"

namespace pccl::peer {

using namespace protocol;

/// This object is being destroyed. Called at least once.
void Runtime::end() {
    if (leaving_ == Leaving::no) leave([this] { shut(); });
}

/// The other peers know that this one has left. After this, no handler of the event loop uses this object for long.
void Runtime::shut() {
    if (std::exchange(shut_, true)) return;
    master_.drop();
    advertised_.forget_all();
    links_.shut();
    has_shut_.set_value();
}

/// The membership ends. The process continues, and the caller can connect again.
void Runtime::start_over(const char *what) {
    if (shut_) return;
    inputs_.clear();
    effects_.clear();
    feeding_ = false;
    if (leaving_ == Leaving::farewell) leaving_ = Leaving::no;
    links_.clear({pcclInternalError, what});
    forget_order();
    advertised_.forget_all();
    master_.drop();
    peer_ = Peer(peer_options(options_));
    const Error error{pcclInternalError, std::string(what) + ": this peer has left the run. Call pcclConnect to join again"};
    published_.end_membership(error);
    withdraw_waiting_inputs(error);
    while (!calls_.empty()) {
        Complete complete{calls_.begin()->first, error.code, error.what, {}};
        finish(complete.call, complete);
    }
    if (const CallPtr call = std::exchange(disconnecting_, nullptr)) {
        leaving_ = Leaving::no;
        call->end();
    }
    if (leaving_ == Leaving::yes) return shut();
    links_.start_over();
}

}  // namespace pccl::peer
