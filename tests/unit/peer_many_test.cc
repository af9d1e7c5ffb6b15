// The containers that keep the work of a peer linear in the numbers of operations and tensors.
#include <gtest/gtest.h>

#include <random>

#include "peer/link/producers.h"
#include "peer/memory/range_set.h"
#include "peer/transfer/wanted_chunks.h"

namespace pccl::peer {
namespace {

TEST(RangeSet, AgreesWithAComparisonOfAllRanges) {
    std::mt19937 random(1);  // NOLINT(cert-msc*)
    const std::vector<std::byte> memory(1 << 16);
    const auto any = [&] { return ConstBufferView(&memory[random() % 60'000], random() % (2U << (random() % 12))); };
    RangeSet set;
    std::vector<ConstBufferView> all;
    int overlaps = 0;
    for (int i = 0; i < 20'000; ++i) {
        const ConstBufferView range = any();
        const bool expected = std::ranges::any_of(all, [&](ConstBufferView other) { return other.overlaps(range); });
        ASSERT_EQ(set.overlaps(range), expected) << i;
        overlaps += expected ? 1 : 0;
        set.add(all.emplace_back(i % 5 == 4 ? ConstBufferView(all.front()) : range));
        if (all.size() < 40) continue;
        std::swap(all[random() % all.size()], all.back());
        set.remove(all.back());
        all.pop_back();
    }
    EXPECT_GT(overlaps, 1000);
    EXPECT_LT(overlaps, 19'000);
}

TEST(BuffersInUse, AgreesWithAComparisonOfAllOperations) {
    std::mt19937 random(2);  // NOLINT(cert-msc*)
    const std::vector<std::byte> memory(64);
    const auto any = [&] { return ConstBufferView(&memory[random() % 8 * 8], random() % 3 * 4); };
    BuffersInUse in_use;
    std::vector<BuffersInUse::Buffers> all;
    for (int i = 0; i < 20'000; ++i) {
        const BuffersInUse::Buffers next{{any(), {}}, {any(), {}}};
        const auto conflicts = [&](const BuffersInUse::Buffers &other) {
            return other.written[0].overlaps(next.read[0]) || other.written[0].overlaps(next.written[0]) ||
                   other.read[0].overlaps(next.written[0]);
        };
        ASSERT_EQ(in_use.conflicts(next), std::ranges::any_of(all, conflicts)) << i;
        in_use.add(all.emplace_back(next));
        for (const std::size_t left = random() % 5; all.size() > left; all.pop_back()) {
            std::swap(all[random() % all.size()], all.back());
            in_use.remove(all.back());
        }
    }
}

struct Sleeper final : Producer {
    bool produce(Link & /*link*/, OutFrame & /*frame*/) override { return false; }
    bool falls_asleep() override { return true; }
};

std::vector<Producer *> asked_in(Producers &producers) {
    std::vector<Producer *> asked;
    producers.next([&](Producer &each) {
        asked.push_back(&each);
        return false;
    });
    return asked;
}

TEST(Producers, AmongManyOnlyThoseThatWereWokenAreAskedAgain) {
    std::vector<Sleeper> all(1000);
    Producers producers;
    for (Sleeper &each : all)
        producers.add(&each);
    EXPECT_EQ(asked_in(producers).size(), all.size());
    EXPECT_TRUE(asked_in(producers).empty());
    producers.wake(&all[7]);
    EXPECT_EQ(asked_in(producers), std::vector<Producer *>{&all[7]});
    for (std::size_t i = Producers::kAlwaysAsked; i < all.size(); ++i)
        producers.remove(&all[i]);
    for (int turn = 0; turn < 2; ++turn)
        EXPECT_EQ(asked_in(producers).size(), Producers::kAlwaysAsked);
}

TEST(Producers, TakeTurns) {
    std::vector<Sleeper> all(3);
    Producers producers;
    for (Sleeper &each : all)
        producers.add(&each);
    for (std::size_t turn = 0; turn < 7; ++turn)
        EXPECT_EQ(producers.next([](Producer &) { return true; }), &all[turn % 3]);
}

TEST(WantedChunks, AHolderFindsItsChunkBehindThoseOfOthersAtOnce) {
    WantedChunks wanted;
    for (std::uint32_t tensor = 0; tensor < 1000; ++tensor)
        wanted.add({tensor, 0}, 10, {PeerId{1}}, WantedChunks::Urgency::last);
    wanted.add({1000, 0}, 5, {PeerId{2}}, WantedChunks::Urgency::last);
    wanted.add({1000, 1}, 7, {PeerId{2}}, WantedChunks::Urgency::first);
    int looks = 0;
    EXPECT_EQ(wanted.take([&](ChunkId chunk) { return ++looks, chunk.tensor == 1000; }), (ChunkId{1000, 1}));
    EXPECT_EQ(looks, 2);
    EXPECT_EQ(wanted.bytes(), 10'005U);
}

}  // namespace
}  // namespace pccl::peer
