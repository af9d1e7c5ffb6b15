// See relaying.h.
#include "peer/link/relaying.h"

#include "tls/secrets.h"
#include "wire/knock.h"

namespace pccl::peer {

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
        for (std::size_t next = 1; lane == 0 && next < lanes_for(self->lanes_asked_, round_trip); ++next)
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
