// Lists the first lane (TCP connection) of each TCP link of an event loop that has a short round trip. A caller that waits for a
// small operation reads these sockets directly, because the event loop needs two more system calls for each frame. The loop
// continues to watch the sockets meanwhile.
//
// There is one such object per io_context. Only the thread that runs the loop uses it.
#pragma once

#include <algorithm>
#include <vector>

#include <asio/execution_context.hpp>

namespace pccl::peer {

class Lane;

/// Lets a waiting caller poll the low-latency TCP connections directly, without going through the event loop.
class NearLanes final : public asio::execution_context::service {
public:
    static NearLanes &of(asio::execution_context &io) { return asio::use_service<NearLanes>(io); }

    explicit NearLanes(asio::execution_context &io) : asio::execution_context::service(io) {}
    void add(Lane &lane) {
        lanes_.push_back(&lane);
        ++changes_;
    }
    void remove(Lane &lane) { changes_ += std::erase(lanes_, &lane); }

    /// Returns true if there are few enough lanes to poll them directly. With more, the event loop finds the readable ones
    /// faster.
    bool are_few() const { return lanes_.size() <= kFew; }
    /// Reads the data that has arrived on the lanes, without blocking. Returns false if nothing has arrived.
    bool poll();

    static asio::execution_context::id id;

private:
    static constexpr std::size_t kFew = 32;

    void shutdown() override {}

    std::vector<Lane *> lanes_;
    /// Counts additions and removals, so that poll() notices when reading from one lane has changed the list of lanes.
    std::size_t changes_ = 0;
};

}  // namespace pccl::peer
