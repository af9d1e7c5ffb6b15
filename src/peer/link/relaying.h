// One end's connections to a relay (wire/knock.h). I/O thread only.
//
// Both ends open the further lanes when the relay has joined the first one.
#pragma once

#include "peer/link/dialling.h"

namespace pccl::peer {

class Relaying final : public Meeting, public std::enable_shared_from_this<Relaying> {
public:
    /// `order.relay` must be complete.
    Relaying(asio::io_context &io, const std::string &congestion_control, const wire::UseRelay &order, const wire::OpenLink &how,
             Found found)
        : sockets_(io, congestion_control), order_(order), second_(!how.dial), lanes_asked_(how.lanes), found_(std::move(found)) {
    }

    void start() { open(0); }
    void close() override;
    std::string why() const override { return "the relay at " + to_string(order_.relay) + ": " + why_; }

private:
    void open(std::uint8_t lane);
    void claim(const SocketPtr &socket, std::uint8_t lane, const wire::Bytes &nonce);
    /// False: the lane does not continue.
    bool passes(const std::string &why);

    Sockets sockets_;
    const wire::UseRelay order_;
    const bool second_;
    const std::uint32_t lanes_asked_;
    Found found_;
    std::string why_ = "no answer";
};

}  // namespace pccl::peer
