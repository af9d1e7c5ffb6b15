// The lanes of an event loop whose bytes go through shared memory. No system call reports such bytes: the thread that runs the
// loop looks for them with poll(), and before it sleeps, it lets the other processes know that they must wake it up.
//
// There is one such object per io_context. Only the thread that runs the loop uses it.
#pragma once

#include <algorithm>
#include <vector>

#include <asio/execution_context.hpp>

namespace pccl::peer {

class Lane;

class MemoryLanes final : public asio::execution_context::service {
public:
    static MemoryLanes &of(asio::execution_context &io) { return asio::use_service<MemoryLanes>(io); }

    explicit MemoryLanes(asio::execution_context &io) : asio::execution_context::service(io) {}
    void add(Lane &lane) { lanes_.push_back(&lane); }
    void remove(Lane &lane) { std::ranges::replace(lanes_, &lane, nullptr); }

    /// Receives and sends what is possible. False: nothing was.
    bool poll();
    /// Like poll(), but waits for up to a microsecond, which is shorter than a look at the sockets.
    bool poll_for_a_moment();
    /// Before the thread waits for the event loop. False: it must not, because a lane has work.
    [[nodiscard]] bool sleep();
    /// After that. Until the next sleep(), poll() must be called again and again.
    void wake();
    /// True between wake() and sleep().
    bool awake() const { return awake_; }

    static asio::execution_context::id id;

private:
    void shutdown() override {}

    std::vector<Lane *> lanes_;  ///< null: removed since the last poll() began
    bool awake_ = false;
};

}  // namespace pccl::peer
