// A ring alone, with both ends in one thread. Its memory is not mapped twice here, so the tests read only what has no wrap.
#include "net/memory_ring.h"

#include <cstring>
#include <vector>

#include <gtest/gtest.h>

namespace pccl {
namespace {

struct MemoryRing : testing::Test {
    RingControl control{};
    std::vector<std::byte> data = std::vector<std::byte>(2 * RingEnd::kBytes);
    RingWriter writer{&control, data.data()};
    RingReader reader{&control, data.data()};

    bool put(std::size_t bytes) { return writer.publish(std::min(bytes, writer.room().size())); }
};

TEST_F(MemoryRing, BytesArriveInOrder) {
    EXPECT_TRUE(reader.arrived().empty());
    std::memcpy(writer.room().data(), "abcdef", 6);
    EXPECT_FALSE(writer.publish(6));
    ASSERT_EQ(reader.arrived().size(), 6u);
    EXPECT_FALSE(reader.release(2));
    EXPECT_EQ(reader.arrived().front(), std::byte{'c'});
    EXPECT_EQ(writer.unread(), 4u);
}

TEST_F(MemoryRing, EmptyRingBeginsAtTheFrontAgain) {
    for (int i = 0; i < 1000; ++i) {
        EXPECT_EQ(writer.room().data(), data.data());
        put(700);
        EXPECT_EQ(reader.arrived().data(), data.data());
        (void)reader.release(700);
    }
}

TEST_F(MemoryRing, FullRingTakesNothing) {
    put(RingEnd::kBytes);
    EXPECT_TRUE(writer.room().empty());
    EXPECT_FALSE(writer.ready());
    (void)reader.release(1);
    EXPECT_EQ(writer.room().size(), 1u);
    EXPECT_FALSE(writer.ready()) << "a writer is not woken up for one byte";
}

TEST_F(MemoryRing, SleepingReaderIsWokenOnce) {
    EXPECT_TRUE(reader.sleep());
    EXPECT_TRUE(put(1));
    EXPECT_FALSE(put(1)) << "it was woken up already";
    EXPECT_FALSE(reader.sleep()) << "there are bytes to read";
}

TEST_F(MemoryRing, ReaderCanWaitForSeveralBytes) {
    reader.want(100);
    put(99);
    EXPECT_FALSE(reader.ready());
    EXPECT_TRUE(reader.sleep());
    EXPECT_TRUE(put(1));
    EXPECT_TRUE(reader.ready());
}

TEST_F(MemoryRing, SleepingWriterIsWokenWhenAQuarterIsFree) {
    put(RingEnd::kBytes);
    EXPECT_TRUE(writer.sleep());
    EXPECT_FALSE(reader.release(RingWriter::kWorthWaking - 1));
    EXPECT_TRUE(reader.release(1));
    EXPECT_TRUE(writer.ready());
}

TEST_F(MemoryRing, AwakeEndsAreNotWoken) {
    EXPECT_TRUE(reader.sleep());
    reader.wake();
    EXPECT_FALSE(put(1));
}

TEST_F(MemoryRing, ImpossiblePositionBreaksTheEndThatReadsIt) {
    control.written = RingEnd::kBytes + 1;
    EXPECT_TRUE(reader.arrived().empty());
    EXPECT_TRUE(reader.broken());
    control.read = 1;  // nothing was written
    EXPECT_TRUE(writer.room().empty());
    EXPECT_TRUE(writer.broken());
    EXPECT_TRUE(writer.ready()) << "a waiting writer must notice it";
}

}  // namespace
}  // namespace pccl
