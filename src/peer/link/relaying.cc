// See relaying.h.
#include "peer/link/relaying.h"

#include "tls/secrets.h"
#include "wire/knock.h"

namespace pccl::peer {

/// Nothing paces the lanes together behind the relay, so more of them overflow the queue there, and the operation waits for the
/// one that lost most. At 100 Mbit/s and 50 ms, 16 lanes carry 0.65 of the path, 4 carry 0.86 and 2 carry 0.89.
constexpr std::uint32_t kRelayedLanes = 2;
constexpr Duration kKnockPatience = std::chrono::seconds(1);

bool Relaying::passes(const std::string &why) {
    const bool has_ended = why == asio::error_code(asio::error::eof).message();
    if (!why.empty()) why_ = has_ended ? "it has closed the connection; its log says why" : why;
    return found_ && why.empty();
}

std::string Relaying::why() const {
    const std::string where = relay_.name.host.empty() ? to_string(relay_.addresses.front()) : to_string(relay_.name);
    return "the relay at " + where + ": " + (why_.empty() ? approaches_.front()->results() : why_);
}

std::shared_ptr<Approach> Relaying::approach(std::uint8_t lane) {
    const auto reached = [weak = weak_from_this(), lane](Socket socket, const Entrance &entrance) {
        if (const auto self = weak.lock()) self->knock(std::make_shared<Socket>(std::move(socket)), lane, entrance);
    };
    return approaches_.emplace_back(std::make_shared<Approach>(io_, options_, relay_, Approach::Callbacks{reached, [] {}}));
}

void Relaying::knock(const SocketPtr &socket, std::uint8_t lane, const Entrance &entrance) {
    sockets_.push_back(socket);
    if (lane == 0) {
        why_ = "it accepts a connection and does not answer";
        silence_.expires_after(kKnockPatience);
        silence_.async_wait([self = shared_from_this()](const asio::error_code &error) {
            if (!error) self->try_next_way();
        });
    }
    const auto knock = std::as_bytes(std::span(wire::kAskRelay));
    const auto answered = [self = shared_from_this(), socket, lane, entrance](const wire::Bytes &nonce, const std::string &why) {
        if (lane == 0 && self->is_answered_) return;
        if (!self->passes(why)) return lane == 0 ? self->try_next_way() : void();
        if (lane == 0) {
            self->is_answered_ = true;
            self->entrance_ = entrance;
            self->approaches_.front()->close();
        }
        self->claim(socket, lane, nonce);
    };
    exchange(socket, {knock.begin(), knock.end()}, sizeof(wire::Nonce), answered);
}

/// A firewall or another host can have taken the connection. A relay that is only slow can still answer.
void Relaying::try_next_way() {
    if (found_ && !is_answered_) approaches_.front()->resume(why_, Approach::Rest::all);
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
            self->approach(static_cast<std::uint8_t>(next))->repeat(self->entrance_);
        Found(self->found_)(std::move(*socket), {wire::Way::relayed, self->entrance_.address, round_trip});
    };
    exchange(socket, std::move(bytes), sizeof(std::uint32_t), joined);
}

void Relaying::close() {
    found_ = {};
    silence_.cancel();
    for (const auto &each : approaches_)
        each->close();
    asio::error_code ignored;
    for (const auto &known : sockets_) {
        if (const SocketPtr socket = known.lock()) socket->close(ignored);
    }
}

}  // namespace pccl::peer
