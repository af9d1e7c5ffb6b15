// See relaying.h.
#include "peer/link/relaying.h"

#include "tls/secrets.h"
#include "wire/knock.h"

namespace pccl::peer {

/// Nothing paces the lanes together behind the relay, so more of them overflow the queue there, and the operation waits for the
/// one that lost most. At 100 Mbit/s and 50 ms, 16 lanes carry 0.65 of the path, 4 carry 0.86 and 2 carry 0.89.
constexpr std::uint32_t kRelayedLanes = 2;

bool Relaying::passes(const std::string &why) {
    if (!why.empty()) why_ = why;
    return found_ && why.empty();
}

void Relaying::open(std::uint8_t lane) {
    sockets_.connect(order_.relay, [self = shared_from_this(), lane](const SocketPtr &socket, const std::string &failure) {
        if (!self->passes(failure)) return;
        const auto knock = std::as_bytes(std::span(wire::kAskRelay));
        const auto answered = [self, socket, lane](const wire::Bytes &nonce, const std::string &why) {
            if (self->passes(why)) self->claim(socket, lane, nonce);
        };
        exchange(socket, {knock.begin(), knock.end()}, sizeof(wire::Nonce), answered);
    });
}

void Relaying::claim(const SocketPtr &socket, std::uint8_t lane, const wire::Bytes &nonce) {
    wire::Nonce read{};
    wire::Reader{nonce}(read);
    wire::Claim claim{order_.permit, second_, lane};
    claim.proof = tls::hmac_sha256(order_.key, wire::proven_bytes(read, claim));
    wire::Bytes bytes;
    wire::Writer{bytes}(claim);
    why_ = "the other peer has not come to it";
    const auto joined = [self = shared_from_this(), socket, lane](const wire::Bytes &answer, const std::string &why) {
        if (!self->passes(why)) return;
        std::uint32_t round_trip_us = 0;
        wire::Reader{answer}(round_trip_us);
        const Duration round_trip(round_trip_us);
        const std::size_t lanes = lanes_for(self->lanes_asked_ > 0 ? self->lanes_asked_ : kRelayedLanes, round_trip);
        for (std::size_t next = 1; lane == 0 && next < lanes; ++next)
            self->open(static_cast<std::uint8_t>(next));
        Found(self->found_)(std::move(*socket), {wire::Way::relayed, self->order_.relay, round_trip});
    };
    exchange(socket, std::move(bytes), sizeof(std::uint32_t), joined);
}

void Relaying::close() {
    found_ = {};
    sockets_.close();
}

}  // namespace pccl::peer
