// The wait of a leaving peer for the senders of its messages. See MessageTransfer::bid_farewell().
#pragma once

#include <functional>
#include <set>
#include <utility>

#include "base/ids.h"
#include "base/time.h"

namespace pccl::peer {

class Farewell {
public:
    /// Calls `then` when all `senders` have answered, or at the first tick after `deadline`.
    void begin(std::set<PeerId> senders, Time deadline, std::function<void()> then) {
        unanswered_ = std::move(senders);
        deadline_ = deadline;
        then_ = std::move(then);
    }
    /// The sender has answered, or never will.
    void settle(PeerId sender) {
        if (unanswered_.erase(sender) != 0 && unanswered_.empty()) end();
    }
    void tick(Time now) {
        if (now >= deadline_) end();
    }
    /// Does nothing unless a farewell is in progress.
    void end() {
        unanswered_.clear();
        if (const auto then = std::exchange(then_, nullptr)) then();
    }

private:
    std::set<PeerId> unanswered_;
    Time deadline_;
    std::function<void()> then_;
};

}  // namespace pccl::peer
