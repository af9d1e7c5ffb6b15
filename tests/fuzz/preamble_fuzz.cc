// The first bytes of a connection: a version is found only behind the magic, equals that of the complete Hello or Resume, and
// does not depend on later bytes. The refusal of any version is one whole frame.
#include <algorithm>
#include <string>

#include "check.h"
#include "wire/messages.h"
#include "wire/preamble.h"

extern "C" int LLVMFuzzerTestOneInput(const std::uint8_t *data, std::size_t size) {
    using namespace pccl;
    const auto bytes = std::as_bytes(std::span(data, size));
    const std::string text(reinterpret_cast<const char *>(data), size);
    const auto of_frame = wire::version_of_frame(bytes), of_stream = wire::version_of_stream(bytes);
    FUZZ_CHECK(of_stream == wire::version_of_stream(bytes.first(std::min(size, wire::kMaxPreambleBytes))));
    FUZZ_CHECK(!(of_frame || of_stream) || text.find("PCCL") != std::string::npos);

    if (wire::ToMaster message; wire::decode(bytes, message)) {
        const auto *resume = std::get_if<wire::Resume>(&message);
        const auto *hello = resume ? &resume->hello : std::get_if<wire::Hello>(&message);
        if (hello) FUZZ_CHECK(hello->magic == wire::kMagic ? of_frame == hello->version : !of_frame);
    }

    wire::FrameBuffer frames(wire::kMaxControlBytes);
    frames.append(wire::encode_refusal(of_stream.value_or(0), pcclInvalidUsage, text));
    std::span<const std::byte> frame;
    FUZZ_CHECK(frames.next(frame) == wire::FrameBuffer::Next::frame);
    FUZZ_CHECK(frames.next(frame) == wire::FrameBuffer::Next::need_more);
    return 0;
}
