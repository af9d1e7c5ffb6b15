// The plain bytes of the two kinds of connection that are not control connections, at the port of a master or a relay.
//
//   port:   the client sends kAskPort. The master answers with the port that it sees, a u16.
//   relay:  the client sends kAskRelay. The relay answers with a Nonce, and the client with a Claim. When the other end of the
//           lane has done the same, the relay sends the round trip between the two in microseconds, a u32, and forwards from then
//           on.
#pragma once

#include <array>
#include <cstdint>
#include <optional>
#include <span>

#include "wire/codec.h"

namespace pccl::wire {

using Knock = std::array<char, 8>;
/// As the length of a control frame, the first four bytes exceed every limit.
inline constexpr Knock kAskPort{'P', 'C', 'C', 'L', 'P', 'O', 'R', 'T'};
inline constexpr Knock kAskRelay{'P', 'C', 'C', 'L', 'R', 'L', 'Y', '1'};

using Nonce = Secret;

struct Claim {
    std::uint64_t permit = 0;
    bool second = false;  ///< which end of the Permit
    std::uint8_t lane = 0;
    std::array<std::uint8_t, 32> proof{};  ///< HMAC-SHA256 of proven_bytes() with the key of this end
};
template <class V> void visit(V &v, Claim &m) { v(m.permit, m.second, m.lane, m.proof); }
inline constexpr std::size_t kClaimBytes = 42;

inline Bytes proven_bytes(const Nonce &nonce, const Claim &claim) {
    Bytes bytes;
    Writer{bytes}(nonce, claim.permit, claim.second, claim.lane);
    return bytes;
}

/// Nullopt: not a valid claim.
inline std::optional<Claim> decode_claim(std::span<const std::byte> bytes) {
    Claim claim;
    Reader read(bytes);
    read(claim);
    if (!read.finished() || claim.lane >= kMaxLanes) return std::nullopt;
    return claim;
}

}  // namespace pccl::wire
