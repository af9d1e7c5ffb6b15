// See preamble.h.
#include "wire/preamble.h"

#include <algorithm>
#include <array>

namespace pccl::wire {
namespace {

constexpr std::array kPreambleMagic{std::byte{'P'}, std::byte{'C'}, std::byte{'C'}, std::byte{'L'}};
constexpr std::size_t kLengthBytes = 4, kVersionAt = 1 + kPreambleMagic.size(), kPreambleBytes = kVersionAt + 2;
/// The frames of credentials and channels have this type and higher ones. They have no preamble.
constexpr std::byte kFirstTransportType{0xf0};
constexpr std::byte kChannelType{0xf2};
constexpr std::size_t kChannelHead = kLengthBytes + 1 + 4;
static_assert(kMaxPreambleBytes == kChannelHead + kLengthBytes + kPreambleBytes);

constexpr std::byte kRefusalType{1};
constexpr std::size_t kMaxRefusalText = 4096;
/// Earlier versions reject a refusal that ends with `pause_ms`.
constexpr std::uint16_t kFirstVersionWithPause = 16;

void put_u32(std::byte *out, std::size_t value) {
    for (std::size_t i = 0; i < sizeof(std::uint32_t); ++i)
        out[i] = static_cast<std::byte>(value >> (8 * i));
}

}  // namespace

std::optional<std::uint16_t> version_of_frame(std::span<const std::byte> frame) {
    if (frame.size() < kPreambleBytes || frame[0] >= kFirstTransportType) return std::nullopt;
    if (!std::ranges::equal(frame.subspan(1, kPreambleMagic.size()), kPreambleMagic)) return std::nullopt;
    return static_cast<std::uint16_t>(std::to_integer<unsigned>(frame[kVersionAt]) |
                                      std::to_integer<unsigned>(frame[kVersionAt + 1]) << 8U);
}

std::optional<std::uint16_t> version_of_stream(std::span<const std::byte> bytes) {
    if (bytes.size() > kChannelHead && bytes[kLengthBytes] == kChannelType) bytes = bytes.subspan(kChannelHead);
    if (bytes.size() < kLengthBytes) return std::nullopt;
    return version_of_frame(bytes.subspan(kLengthBytes));
}

Bytes encode_refusal(std::uint16_t peer_version, pcclResult_t code, const std::string &why) {
    const auto text = std::as_bytes(std::span(why).first(std::min(why.size(), kMaxRefusalText)));
    const bool has_pause = peer_version >= kFirstVersionWithPause;
    constexpr std::size_t kTextAt = kLengthBytes + 2 + kLengthBytes;
    Bytes frame(kTextAt + text.size() + (has_pause ? sizeof(std::uint32_t) : 0));
    put_u32(frame.data(), frame.size() - kLengthBytes);
    frame[kLengthBytes] = kRefusalType;
    frame[kLengthBytes + 1] = static_cast<std::byte>(code);
    put_u32(&frame[kLengthBytes + 2], text.size());
    std::ranges::copy(text, frame.begin() + kTextAt);
    return frame;
}

}  // namespace pccl::wire
