// The pinned memory of a communicator: its limit, and ranges that are freed in any order.
#include "peer/memory/mirror_memory.h"

#include <algorithm>
#include <random>

#include <gmock/gmock.h>
#include <gtest/gtest.h>

namespace pccl::peer {
namespace {

/// A driver without devices. Its pinned memory is ordinary memory.
class FakeDriver final : public device::Driver {
public:
    const char *name() const override { return "fake"; }
    int devices() const override { return 0; }
    std::string describe(int) const override { return ""; }
    device::Place place_of(const void *) const override { return {}; }
    Result<device::Memory> allocate(int, std::size_t) override { return Error{}; }
    Result<device::Memory> allocate_pinned(std::size_t bytes) override {
        if (fails) return Error{pcclInternalError, "none is left."};
        ++allocations;
        pinned += bytes;
        return device::Memory(new std::byte[bytes], [](std::byte *memory) { delete[] memory; });
    }
    Result<std::unique_ptr<device::Queue>> make_queue(int) override { return Error{}; }

    bool fails = false;
    int allocations = 0;
    std::size_t pinned = 0;
};

constexpr std::size_t kUnit = PinnedMemory::kGranularity, kUnits = 64;

TEST(PinnedMemory, IsAllocatedOnceAndHasNoneBefore) {
    FakeDriver driver;
    PinnedMemory memory(kUnits * kUnit);
    EXPECT_EQ(memory.get(1), nullptr);
    driver.fails = true;
    const Status failed = memory.open(driver);
    ASSERT_FALSE(failed);
    EXPECT_THAT(failed.what(), testing::HasSubstr("none is left. A smaller `pinned_bytes`"));
    driver.fails = false;
    EXPECT_TRUE(memory.open(driver));
    EXPECT_TRUE(memory.open(driver));
    EXPECT_EQ(driver.allocations, 1);
    const Buffer buffer = memory.get(1);
    ASSERT_NE(buffer, nullptr);
    EXPECT_TRUE(memory.holds(buffer.get()));
    EXPECT_FALSE(memory.holds(&driver));
}

TEST(PinnedMemory, JoinsFreedRangesAgain) {
    FakeDriver driver;
    PinnedMemory memory(kUnits * kUnit);
    ASSERT_TRUE(memory.open(driver));
    std::mt19937 random(3);
    for (int round = 0; round < 50; ++round) {
        std::vector<Buffer> all;
        std::size_t used = 0;
        while (true) {
            const std::size_t units = 1 + random() % 7;
            Buffer next = memory.get(units * kUnit - random() % kUnit);
            if (!next) break;
            used += units;
            std::fill_n(next.get(), units * kUnit, static_cast<std::byte>(all.size()));
            all.push_back(std::move(next));
        }
        EXPECT_GT(used + 7, kUnits);
        EXPECT_TRUE(memory.crowded());
        for (std::size_t i = 0; i < all.size(); ++i)
            EXPECT_EQ(all[i][0], static_cast<std::byte>(i)) << "two buffers share memory";
        std::ranges::shuffle(all, random);
        while (!all.empty())
            all.pop_back();
        EXPECT_FALSE(memory.crowded());
        EXPECT_NE(memory.get(kUnits * kUnit), nullptr) << "the block is in pieces";
    }
}

TEST(MirrorMemory, GrowsUpToItsLimitAndIsUsedAgain) {
    constexpr std::size_t kMiB = 1 << 20, kLimit = 60 * kMiB;
    FakeDriver driver;
    MirrorMemory memory(kLimit);
    EXPECT_EQ(memory.get(kLimit + 1, driver), nullptr);
    driver.fails = true;
    EXPECT_EQ(memory.get(1, driver), nullptr);
    driver.fails = false;
    for (int round = 0; round < 3; ++round) {
        const std::vector held{memory.get(0, driver), memory.get(25 * kMiB, driver), memory.get(15 * kMiB, driver),
                               memory.get(12 * kMiB, driver)};
        EXPECT_THAT(held, testing::Each(testing::NotNull()));
        EXPECT_EQ(memory.get(8 * kMiB, driver), nullptr);
        EXPECT_EQ(driver.allocations, 3);
    }
    EXPECT_EQ(driver.pinned, kLimit);
}

}  // namespace
}  // namespace pccl::peer
