// The calls that trainers make on a communicator in addition to collectives: messages between peers, and the graph of neighbours.
#pragma once

#include <cstddef>
#include <cstdint>
#include <memory>
#include <vector>

#include <pccl/exchange.h>

#include "base/result.h"

namespace pccl::train {

/// Each function does the same as the call of that name in pccl/exchange.h. Thread-safe.
class PointToPoint {
public:
    virtual ~PointToPoint() = default;
    virtual Status set_graph(const pcclGraphOptions_t &graph) = 0;
    /// Gets this peer's neighbours. `epoch` changes whenever the neighbours change.
    virtual Status neighbours(std::vector<pcclPeerId_t> &out, std::uint64_t &epoch) = 0;
    /// Gets the members of the group, including this peer.
    virtual Status members(std::vector<pcclPeerId_t> &out) = 0;
    virtual Status post(const pcclPeerId_t &to, std::uint64_t tag, const void *data, std::size_t bytes, std::uint32_t timeout_ms,
                        std::uint64_t &number) = 0;
    virtual Status await_post(std::uint64_t number, std::uint32_t timeout_ms) = 0;
    virtual Status receive(std::uint64_t tag, void *buffer, std::size_t capacity, std::uint32_t timeout_ms,
                           pcclMessageInfo_t &info) = 0;
    /// As receive(), for a message of any size, which the caller then owns.
    virtual Status take(std::uint64_t tag, std::uint32_t timeout_ms, std::shared_ptr<std::byte[]> &data, pcclMessageInfo_t &info);
    virtual Status limit_mailbox(std::uint64_t bytes, std::uint32_t messages) = 0;
};

/// The number of a peer in logs.
std::uint64_t number_of(const pcclPeerId_t &rank);

/// The point-to-point calls of a communicator, which must outlive the result.
std::unique_ptr<PointToPoint> point_to_point_of(pcclComm_t *comm);

}  // namespace pccl::train
