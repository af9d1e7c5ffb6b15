// Runs tasks on the I/O thread of a communicator for threads that can outlive it: those of device drivers. Any thread.
#pragma once

#include <functional>
#include <memory>
#include <mutex>
#include <new>
#include <utility>

#include <asio/io_context.hpp>
#include <asio/post.hpp>

namespace pccl::peer {

class IoPost {
public:
    explicit IoPost(asio::io_context &io) : state_(std::make_shared<State>()) { state_->io = &io; }

    /// Drops the task after close(), and if there is no memory for it. So a task must only repeat early what the timer of the I/O
    /// thread does as well.
    void operator()(std::function<void()> task) const {
        const std::lock_guard lock(state_->mutex);
        if (!state_->io) return;
        try {
            asio::post(*state_->io, std::move(task));
        } catch (const std::bad_alloc &) {
        }
    }
    /// The event loop is not used after this.
    void close() const {
        const std::lock_guard lock(state_->mutex);
        state_->io = nullptr;
    }

private:
    struct State {
        std::mutex mutex;
        asio::io_context *io = nullptr;
    };
    std::shared_ptr<State> state_;
};

}  // namespace pccl::peer
