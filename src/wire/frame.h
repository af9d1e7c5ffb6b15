// The frames of data lanes: a header of 64 bytes, then the payload. Little-endian.
//
// `checksum` is XXH3-64 of the payload, `header_checksum` that of the 56 header bytes before it. The shell that does the I/O
// computes both: the 16-bit checksum of TCP is too weak for the traffic of a training run. In shared memory, the
// `checksum` of a chunk can be sampled (kernel/hash.h).
//
// The fields `epoch`, `index`, `aux` and `offset` have a meaning per kind; callers use the accessor named for it.
#pragma once

#include <cstddef>
#include <cstdint>
#include <cstring>
#include <iterator>
#include <type_traits>

#include "base/ids.h"
#include "op/operation_spec.h"
#include "wire/codec.h"
#include "wire/op_limits.h"

namespace pccl::wire {

inline constexpr std::uint32_t kFrameMagic = 0x31465043;  // "CPF1"

enum class FrameKind : std::uint8_t {
    link_hello = 0,   ///< first frame of a connection, from the dialler; payload: LinkHello
    link_accept,      ///< the answer to link_hello
    op_open,          ///< the sender posted this operation; payload: OperationSpec
    reduce_chunk,     ///< a contribution or partial result
    gather_chunk,     ///< a final chunk
    probe_data,       ///< payload without meaning
    probe_end,        ///< the sender has stopped
    probe_result,     ///< the receiver's measurement: bytes_measured() in elapsed_us()
    state_ask_list,   ///< requests the chunk checksums of tensor(); payload: the hash of the wanted content
    state_list,       ///< the checksums, 8 bytes per chunk
    state_ask_chunk,  ///< requests chunk() of tensor(); payload: the hash of the wanted content
    state_chunk,      ///< the bytes of the chunk
    state_refuse,     ///< the sender does not hold the content (any more)
    direct_chunk,     ///< a piece of what the member with rank `index` sends to the receiver alone
    reduce_credit,    ///< contributions to chunks below chunk() may be sent
    post_offer,     ///< offers message() of message_bytes() in chunks of `aux` bytes; payload: all of it, if it is small. `hop`:
                    ///< 1 if it is for a receive, 0 if it is for the mailbox
    post_grant,     ///< the receiver has a place for message()
    post_chunk,     ///< chunk() of message()
    post_end,       ///< message() is over; `aux`: its protocol::PostEnd
    post_withdraw,  ///< the sender withdraws message(). `hop`: as in its offer
    ask_again,      ///< requests a frame whose payload had a wrong checksum; payload: its header, 64 bytes
    op_done,        ///< the sender has its result of the operation. `aux`: 1 if every member has, 0 if only the sender and the
                    ///< members below it in the tree of the view have
    fetch_ask,      ///< a newcomer requests state before its admission (fetch_calls.h)
    fetch_answer,   ///< no payload: the sender serves no state
    want_lanes,     ///< the link needs `aux` lanes; `index`: the number of workers with which the sender receives
    post_farewell,  ///< `aux` 0: the sender is about to leave, and has sent ends_sent() on this link. `aux` 1: they have arrived
};
inline constexpr int kFrameKinds = 26;
constexpr const char *name_of(FrameKind kind) {
    constexpr const char *kNames[] = {
        "link_hello",    "link_accept",    "op_open",      "reduce_chunk",    "gather_chunk", "probe_data",    "probe_end",
        "probe_result",  "state_ask_list", "state_list",   "state_ask_chunk", "state_chunk",  "state_refuse",  "direct_chunk",
        "reduce_credit", "post_offer",     "post_grant",   "post_chunk",      "post_end",     "post_withdraw", "ask_again",
        "op_done",       "fetch_ask",      "fetch_answer", "want_lanes",      "post_farewell"};
    static_assert(std::size(kNames) == kFrameKinds);
    return kNames[static_cast<std::size_t>(kind)];
}

struct FrameHeader {
    std::uint32_t magic = kFrameMagic;
    FrameKind kind{};
    std::uint8_t planes = 0;  ///< 0: the payload is not compressed. Otherwise the size of its elements: 1, 2, 4 or 8
    std::uint16_t hop = 0;    ///< chunk: number of members that it passed before the sender; no ring: the sender's rank
    std::uint64_t epoch = 0;  ///< see op(), sync(), round() and message()
    std::uint64_t tag = 0;
    std::uint32_t seq = 0;
    std::uint32_t index = 0;   ///< the block of a chunk; see tensor() and queue()
    std::uint32_t aux = 0;     ///< see chunk() and elapsed_us()
    std::uint32_t bytes = 0;   ///< bytes of payload on the wire
    std::uint64_t offset = 0;  ///< see spec_hash(), bytes_measured() and message_bytes()
    std::uint64_t checksum = 0;
    std::uint64_t header_checksum = 0;

    // Frames of an operation.
    OpId op() const { return {ViewNumber{epoch}, Tag{tag}, seq}; }
    std::uint64_t spec_hash() const { return offset; }  ///< of a chunk: the hash of the sender's OperationSpec
    std::uint32_t block() const { return index; }       ///< of a chunk in a ring
    std::uint32_t chunk() const { return aux; }         ///< of a block, a tensor or a message
    // State frames.
    std::uint64_t sync() const { return epoch; }
    std::uint32_t tensor() const { return index; }
    // Probes.
    std::uint64_t round() const { return epoch; }
    std::uint64_t bytes_measured() const { return offset; }
    std::uint32_t elapsed_us() const { return aux; }
    // Messages between peers.
    std::uint64_t message() const { return epoch; }
    std::uint32_t queue() const { return index; }
    /// Counts the offers and withdrawals of messages for receives on this link, from 0.
    std::uint32_t position() const { return seq; }
    std::uint64_t message_bytes() const { return offset; }
    /// The number of post_end frames.
    std::uint64_t ends_sent() const { return offset; }
};
static_assert(sizeof(FrameHeader) == 64 && std::is_trivially_copyable_v<FrameHeader>);
inline constexpr std::size_t kFrameHeaderBytes = sizeof(FrameHeader);
inline constexpr std::size_t kHeaderChecked = offsetof(FrameHeader, header_checksum);

/// A compressed payload begins with its plain length, a u32.
inline constexpr std::size_t kPlainLengthBytes = 4;
/// Chunks can be compressed; small frames and frames with a meaning of their own cannot.
constexpr bool may_be_compressed(FrameKind kind) {
    return kind == FrameKind::reduce_chunk || kind == FrameKind::gather_chunk || kind == FrameKind::direct_chunk ||
           kind == FrameKind::state_chunk || kind == FrameKind::post_chunk || kind == FrameKind::fetch_answer;
}

/// The receiver requests such a frame again if its payload has a wrong checksum. The sender can check whether its source changed.
constexpr bool may_be_asked_again(FrameKind kind) {
    return kind == FrameKind::reduce_chunk || kind == FrameKind::gather_chunk || kind == FrameKind::direct_chunk ||
           kind == FrameKind::post_chunk;
}

/// The dialler, the peer it dials, and the proof that the master asked for this link.
struct LinkHello {
    Secret run{};
    PeerId from, to;
    std::uint32_t attempt = 0;
    Secret token{};
};
template <class V> void visit(V &v, LinkHello &m) { v(m.run, m.from, m.to, m.attempt, m.token); }
inline constexpr std::size_t kMaxLinkHelloBytes = 128;

template <class V> void visit(V &v, op::OperationSpec &m) {
    v(m.count, checked(m.type, op::is_operand), m.op, m.quantization.algorithm, checked(m.quantization.type, op::is_quantized),
      m.quantization.block, m.quantization.scale, m.algorithm, m.error_feedback, m.on_peer_loss, m.collective, m.root,
      m.membership, m.sparse.values, m.sparse.merge, m.given_up);
}

}  // namespace pccl::wire
