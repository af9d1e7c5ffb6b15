// One end's connections to a relay (wire/knock.h). I/O thread only.
//
// Both ends open the further lanes when the relay has joined the first one.
#pragma once

#include "peer/link/approach.h"

namespace pccl::peer {

class Relaying final : public Meeting, public std::enable_shared_from_this<Relaying> {
public:
    Relaying(asio::io_context &io, SocketOptions options, wire::UseRelay order, Destination relay, const wire::OpenLink &how,
             Found found)
        : io_(io), options_(std::move(options)), order_(std::move(order)), relay_(std::move(relay)), second_(!how.dial),
          lanes_asked_(how.lanes), found_(std::move(found)), silence_(io) {}

    void start() { approach(0)->start(); }
    void close() override;
    std::string why() const override;

private:
    std::shared_ptr<Approach> approach(std::uint8_t lane);
    void knock(const SocketPtr &socket, std::uint8_t lane, const Entrance &entrance);
    void claim(const SocketPtr &socket, std::uint8_t lane, const wire::Bytes &nonce);
    void try_next_way();
    /// False: the lane does not continue.
    bool passes(const std::string &why);

    asio::io_context &io_;
    const SocketOptions options_;
    const wire::UseRelay order_;
    const Destination relay_;
    const bool second_;
    const std::uint32_t lanes_asked_;
    Found found_;
    asio::steady_timer silence_;                         ///< of the first lane's last knock
    bool is_answered_ = false;                           ///< one of its knocks
    std::vector<std::shared_ptr<Approach>> approaches_;  ///< one for each lane
    std::vector<std::weak_ptr<Socket>> sockets_;
    Entrance entrance_;  ///< of the first lane
    std::string why_;    ///< "": the relay has not been reached
};

}  // namespace pccl::peer
