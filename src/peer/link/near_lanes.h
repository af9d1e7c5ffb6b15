// The first lane of each link of an event loop that is TCP over a short path. A caller that waits for a small operation reads them
// itself: the loop needs two further system calls for each frame. The loop continues to watch their sockets meanwhile.
//
// There is one such object per io_context. Only the thread that runs the loop uses it.
#pragma once

#include <algorithm>
#include <vector>

#include <asio/execution_context.hpp>

namespace pccl::peer {

class Lane;

class NearLanes final : public asio::execution_context::service {
public:
    static NearLanes &of(asio::execution_context &io) { return asio::use_service<NearLanes>(io); }

    explicit NearLanes(asio::execution_context &io) : asio::execution_context::service(io) {}
    void add(Lane &lane) {
        lanes_.push_back(&lane);
        ++changes_;
    }
    void remove(Lane &lane) { changes_ += std::erase(lanes_, &lane); }

    /// With more lanes, the loop finds the readable ones faster.
    bool are_few() const { return lanes_.size() <= kFew; }
    /// Receives what has arrived. False: nothing has.
    bool poll();

    static asio::execution_context::id id;

private:
    static constexpr std::size_t kFew = 32;

    void shutdown() override {}

    std::vector<Lane *> lanes_;
    std::size_t changes_ = 0;  ///< a lane that reads can add and remove others
};

}  // namespace pccl::peer
