// The bytes that every version of the protocol shares. Released programs send and expect them, so no expectation here may change.
#include "wire/preamble.h"

#include "unit/hex_bytes.h"
#include "unit/worked_example.h"
#include "wire/channel.h"
#include "wire/credentials.h"
#include "wire/messages.h"

namespace pccl::wire {
namespace {

Bytes preamble_in(const Bytes &frame) { return {frame.begin() + 4, frame.begin() + 11}; }

TEST(Preamble, BeginsHelloAndResume) {
    Resume resume;
    resume.hello.version = 0x1234;
    EXPECT_EQ(preamble_in(encode(ToMaster(resume.hello))), from_hex("00 50 43 43 4c 34 12"));
    EXPECT_EQ(preamble_in(encode(ToMaster(resume))), from_hex("0e 50 43 43 4c 34 12"));
}

TEST(Preamble, IsReadWithoutTheRestOfTheMessage) {
    EXPECT_EQ(version_of_frame(from_hex("00 50 43 43 4c 06 00")), 6);
    EXPECT_EQ(version_of_frame(from_hex("0f 50 43 43 4c 06 00 ff")), 6) << "Resume of version 6";
    EXPECT_EQ(version_of_frame(from_hex("77 50 43 43 4c 34 12 ff ff ff")), 0x1234);
    for (const char *none : {"", "00 50 43 43 4c 06", "00 50 43 43 4d 06 00", "f2 50 43 43 4c 06 00"})
        EXPECT_FALSE(version_of_frame(from_hex(none))) << none;
}

TEST(Preamble, IsFoundWithAndWithoutAChannel) {
    EXPECT_EQ(version_of_stream(from_hex("2e000000 00 5043434c 0600")), 6);
    const Bytes in_channel = from_hex("5f000000 f2 01000000 56000000 00 5043434c 1c00");
    EXPECT_EQ(in_channel, worked_example("preamble"));
    EXPECT_EQ(version_of_stream(in_channel), 28);
    for (std::size_t size = 0; size < in_channel.size(); ++size)
        EXPECT_FALSE(version_of_stream(std::span(in_channel).first(size))) << size;
}

TEST(Preamble, RefusalHasTheFormOfThePeersVersion) {
    EXPECT_EQ(encode_refusal(6, pcclInvalidUsage, "no"), from_hex("08000000 01 04 02000000 6e6f"));
    const Bytes refusal = from_hex("0c000000 01 04 02000000 6e6f 00000000");
    EXPECT_EQ(encode_refusal(18, pcclInvalidUsage, "no"), refusal);
    EXPECT_EQ(encode_refusal(0xffff, pcclInvalidUsage, "no"), refusal);
    EXPECT_EQ(encode(ToPeer(Removed{pcclInvalidUsage, "no"})), refusal) << "this peer cannot read the refusal of other masters";
    EXPECT_EQ(worked_example("refusal"), refusal);
}

TEST(Preamble, FramesBeforeItKeepTheirBytes) {
    EXPECT_EQ(encode(Credentials{"t", "key"}), from_hex("0d000000 f0 01000000 74 03000000 6b6579"));
    Bytes channel;
    append_channel_bytes(channel, 7, from_hex("aabb"));
    EXPECT_EQ(channel, from_hex("07000000 f2 07000000 aabb"));
    EXPECT_EQ(kMaxHelloBytes, 1024U);
}

TEST(Preamble, RequestsWithoutOneKeepTheirBytes) {
    EXPECT_EQ(encode(ToMaster(StatusRequest{StatusPart::events, 5})), from_hex("0a000000 15 01 0500000000000000"));
    EXPECT_EQ(encode(ToMaster(RunCommand{RunAction::admit, 1})), from_hex("0a000000 16 02 0100000000000000"));
    EXPECT_EQ(encode(ToMaster(Remark{"x"})), from_hex("06000000 17 01000000 78"));
    EXPECT_EQ(encode(ToPeer(StatusText{"{}"})), from_hex("07000000 12 02000000 7b7d"));
}

}  // namespace
}  // namespace pccl::wire
