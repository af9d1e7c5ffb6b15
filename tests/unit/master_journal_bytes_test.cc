// The bytes of a journal's values. Releases have stored them, so no expectation here may change: other bytes are a new format.
#include "protocol/record.h"

#include <gtest/gtest.h>

#include "unit/hex_bytes.h"

namespace pccl::protocol::bytes_test {
namespace {

/// Every stored field has a value of its own.
Record full_record() {
    Record record;
    record.run.fill(0xa1);
    record.starts = 2;
    record.view = ViewNumber{9};
    record.view_groups = {{GroupId{3}, 2}};
    record.view_generation = 4;
    record.next_peer = 65;
    record.generation = 5;
    record.answer = {6, ViewNumber{7}, wire::Call::optimize_topology, pcclTooFewPeers, 8, 10, "run"};
    record.members = {{PeerId{1}, GroupId{3}, {0xb1}, {{true, {0xfd, 1}}, 0x1234}, 11, 12, 1, 13},
                      {PeerId{2}, GroupId{3}, {0xb2}, {{false, {127, 0, 0, 1}}, 0x1235}, 14}};
    record.paths = {{PeerId{1}, PeerId{2}, 940.5, 930.25}};
    record.closed = "closed";
    GroupRecord &group = record.groups.emplace_back();
    group.id = GroupId{3};
    wire::View &view = group.view;
    view.number = ViewNumber{15};
    view.epoch = ViewNumber{8};
    view.ring = {PeerId{2}, PeerId{1}};
    view.groups = {{GroupId{16}, 17}};
    view.full_mesh = true;
    view.tree = {18};
    view.sites = {19};
    view.hosts = {20};
    view.path = {21, 22, 23};
    view.generation = 24;
    view.ended.committed = {{Tag{25}, 26}};
    view.ended.begun = {{Tag{27}, 28}};
    view.ended.unmet = {{Tag{29}, 30}};
    view.ended.repaired = {{Tag{31}, 32, {{PeerId{33}, {{34, 35, 36}}}}}};
    view.why = "view";
    group.answer = {37, ViewNumber{38}, wire::Call::sync_shared_state, pcclTimeout, 39, 40, "sync"};
    group.synced = true;
    group.revision = 41;
    group.last_members = {PeerId{42}};
    group.schema = {{"w", op::Type::e4m3, 43, true, {0xc1}}};
    group.graph = {{wire::GraphKind::preferential, 44, 45}, 46, 47, {PeerId{48}}, {{PeerId{49}, PeerId{50}}}};
    return record;
}

/// full_record() as release b2c7941 encodes it.
NamedValues format_2() {
    return {
        {"closed", from_hex("06000000636c6f736564")},
        {"group/3/graph",
         from_hex("042c0000002d000000000000002e000000000000002f0000000000000001000000300000000000000001000000310000"
                  "00000000003200000000000000")},
        {"group/3/schema", from_hex("010000000100000077122b0000000000000001c1000000000000000000000000000000")},
        {"group/3/sync",
         from_hex("25000000000000002600000000000000040d270000000000000028000000000000000400000073796e63012900000000"
                  "000000010000002a00000000000000")},
        {"group/3/view",
         from_hex("0f0000000000000008000000000000000200000002000000000000000100000000000000010000001000000011000000"
                  "010100000012000000010000001300000001000000140000001500000016000000170000001800000000000000010000"
                  "0019000000000000001a000000010000001b000000000000001c000000010000001d000000000000001e000000010000"
                  "001f00000000000000200000000100000021000000000000000100000022000000000000002300000000000000240000"
                  "000400000076696577")},
        {"islands", from_hex("0100000001000000000000000c0000000000000001000000")},
        {"members", from_hex("02000000010000000000000003000000b100000000000000000000000000000001fd0100000000000000000000000000"
                             "0034120b000000020000000000000003000000b2000000000000000000000000000000007f0000010000000000000000"
                             "0000000035120e000000")},
        {"paths", from_hex("01000000010000000000000002000000000000000000000000648d400000000000128d40")},
        {"run", from_hex("a1a1a1a1a1a1a1a1a1a1a1a1a1a1a1a10200000000000000090000000000000001000000030000000200000004000000"
                         "000000004100000000000000050000000000000006000000000000000700000000000000030508000000000000000a00"
                         "0000000000000300000072756e0100000003000000")},
        {"sites", from_hex("0100000001000000000000000d00000000000000")},
    };
}

TEST(JournalBytes, Format2IsWrittenAndReadAsReleased) {
    EXPECT_EQ(encode(full_record()), format_2());
    const auto record = decode_record(format_2(), 2);
    ASSERT_TRUE(record) << record.error().what;
    EXPECT_EQ(encode(*record), format_2());
}

TEST(JournalBytes, ViewOfFormat1KeepsEveryField) {
    NamedValues values = format_2();
    values["group/3/view"] = from_hex("0f00000000000000 0800000000000000"                    // number, epoch
                                      "02000000 0200000000000000 0100000000000000"           // ring
                                      "01000000 10000000 11000000 01"                        // groups, full mesh
                                      "15000000 16000000 1800000000000000"                   // path, generation
                                      "01000000 1b00000000000000 1c000000"                   // begun
                                      "01000000 1f00000000000000 20000000"                   // repaired ...
                                      "01000000 2100000000000000"                            // ... its holdings ...
                                      "01000000 2200000000000000 2300000000000000 24000000"  // ... their ranges
                                      "04000000 76696577");                                  // why
    Record expected = full_record();
    wire::View &view = expected.groups[0].view;
    view.tree = view.sites = view.hosts = {};
    view.path.inside_mbit_per_s = 0;
    view.ended.committed = view.ended.unmet = {};
    const auto record = decode_record(values, 1);
    ASSERT_TRUE(record) << record.error().what;
    EXPECT_EQ(encode(*record), encode(expected));
    EXPECT_FALSE(decode_record(values, 2));
}

TEST(JournalBytes, EachTypeKeepsItsCode) {
    using enum op::Type;
    Record record = full_record();
    wire::Bytes codes;
    for (const op::Type type :
         {u8, i8, i16, u16, u32, i32, u64, i64, f16, bf16, f32, f64, boolean, complex64, complex128, e4m3, e5m2}) {
        record.groups[0].schema[0].type = type;
        codes.push_back(encode(record).at("group/3/schema").at(9));
    }
    EXPECT_EQ(codes, from_hex("00 01 02 03 04 05 06 07 08 09 0a 0b 0f 10 11 12 13"));
}

TEST(JournalBytes, ChangedByteIsRefusedOrReadAsChanged) {
    for (const auto &[name, bytes] : format_2()) {
        for (std::size_t at = 0; at < bytes.size(); ++at) {
            NamedValues values = format_2();
            values[name][at] ^= std::byte{0x40};
            const auto record = decode_record(values);
            EXPECT_TRUE(!record || encode(*record) != format_2()) << name << ", byte " << at;
            values[name].resize(at);
            EXPECT_FALSE(decode_record(values)) << name << ", cut to " << at;
        }
    }
}

}  // namespace
}  // namespace pccl::protocol::bytes_test
