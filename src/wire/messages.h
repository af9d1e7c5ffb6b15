// The frames in which the messages between peers and master travel.
#pragma once

#include <cstdint>
#include <span>

#include "wire/to_master.h"
#include "wire/to_peer.h"

namespace pccl::wire {

/// A control frame: u32 length of the rest, u8 type code, body.
Bytes encode(const ToMaster &message);
Bytes encode(const ToPeer &message);

/// Decodes a frame after its length. False: not a valid message (unknown type, invalid field, bytes left over).
bool decode(std::span<const std::byte> frame, ToMaster &out);
bool decode(std::span<const std::byte> frame, ToPeer &out);

/// The name of a message's type, for logs and transcripts.
const char *name_of(const ToMaster &message);
const char *name_of(const ToPeer &message);

/// Splits a byte stream into control frames. Holds at most `limit` bytes, and allocates only for bytes that have arrived.
class FrameBuffer {
public:
    /// `limit`: bytes of a frame after its length word.
    explicit FrameBuffer(std::size_t limit) : limit_(limit) {}
    void set_limit(std::size_t limit) { limit_ = limit; }

    void append(std::span<const std::byte> bytes);

    enum class Next { frame, need_more, bad };
    /// `frame`: the next whole frame, valid until the next call. `bad`: a length of zero or beyond the limit; close the
    /// connection.
    Next next(std::span<const std::byte> &frame);

private:
    Bytes buffer_;
    std::size_t begin_ = 0;
    std::size_t limit_;
};

}  // namespace pccl::wire
