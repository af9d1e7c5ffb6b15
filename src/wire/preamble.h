// The first bytes of a peer, and the refusal of a master. Every version of the protocol has them in this form, so that any two
// versions can report both numbers. docs/internals/protocol.md ("Versions") has the bytes.
//
// Invariant: the bytes that these functions read and write never change. They do not depend on the fields of any message.
#pragma once

#include <cstddef>
#include <cstdint>
#include <optional>
#include <span>
#include <string>

#include <pccl/status.h>

#include "wire/codec.h"

namespace pccl::wire {

/// Bytes of a connection that version_of_stream() needs at most.
inline constexpr std::size_t kMaxPreambleBytes = 20;

/// The version that a frame (after its length) announces: its type is followed by "PCCL" and a u16. The type and all further
/// bytes are ignored. Nullopt: the frame has no preamble.
std::optional<std::uint16_t> version_of_frame(std::span<const std::byte> frame);
/// As version_of_frame(), for the first bytes of a plain connection with or without channels. The frame need not be complete.
std::optional<std::uint16_t> version_of_stream(std::span<const std::byte> bytes);

/// The control frame that refuses a peer of that version, in the form that the peer can read.
Bytes encode_refusal(std::uint16_t peer_version, pcclResult_t code, const std::string &why);

}  // namespace pccl::wire
