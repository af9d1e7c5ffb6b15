// The arithmetic of the hierarchical all-reduce: every element is in one chunk, the members of a site have equal shares, and the
// held bytes are bounded.
#include "collective/hierarchical_plan.h"

#include <gtest/gtest.h>

namespace pccl::collective {
namespace {

using Sites = std::vector<std::uint32_t>;
const Sites kLayouts[] = {{0, 1}, {0, 0, 1}, {0, 1, 0, 1}, {0, 0, 0, 1, 1, 2}, {0, 0, 0, 0, 1, 1, 1, 1}, {3, 0, 1, 2, 2, 1}};

TEST(HierarchicalPlan, ChunksAlignToQuantizationBlocksAndCoverAllOnce) {
    for (const Sites &sites : kLayouts)
        for (const std::size_t bytes : {1, 2, 4, 8})
            for (const std::size_t count : {1, 511, 512, 513, 10007, 3 << 20}) {
                const HierarchicalPlan plan(count, bytes, sites, true);
                std::size_t next = 0;
                for (std::size_t c = 0; c < plan.chunks(); ++c) {
                    const Span chunk = plan.chunk(c);
                    ASSERT_EQ(chunk.begin, next);
                    ASSERT_EQ(chunk.begin % HierarchicalPlan::kUnit, 0u);
                    ASSERT_GT(chunk.count, 0u);
                    ASSERT_LE(chunk.count, plan.max_chunk_elements());
                    next += chunk.count;
                }
                ASSERT_EQ(next, count);
            }
}

TEST(HierarchicalPlan, MembersOfASiteAreHeadsInTurn) {
    for (const Sites &sites : kLayouts) {
        const HierarchicalPlan plan(3 << 20, 4, sites, true);
        for (std::size_t rank = 0; rank < sites.size(); ++rank) {
            std::size_t headed = 0;
            for (std::size_t c = 0; c < plan.chunks(); ++c)
                headed += plan.head(c, sites[rank]) == rank;
            const std::size_t share = plan.chunks() / static_cast<std::size_t>(std::ranges::count(sites, sites[rank]));
            EXPECT_TRUE(headed == share || headed == share + 1);
        }
    }
}

TEST(HierarchicalPlan, SitesOwnChunksInTurnUnlessSumsCross) {
    const HierarchicalPlan crossing(3 << 20, 4, {0, 0, 1, 1}, true), owned(3 << 20, 4, {0, 0, 1, 1}, false),
        three(3 << 20, 4, {0, 0, 1, 1, 2, 2}, true);
    for (std::size_t c = 0; c < crossing.chunks(); ++c) {
        EXPECT_TRUE(crossing.completes(c, 0) && crossing.completes(c, 1));
        EXPECT_NE(owned.completes(c, 0), owned.completes(c, 1));
        EXPECT_EQ(three.completes(c, 0) + three.completes(c, 1) + three.completes(c, 2), 1);
    }
}

TEST(HierarchicalPlan, PartnersAreTheSiteAndTheHeadsOfOthers) {
    const HierarchicalPlan plan(3 << 20, 4, {0, 0, 0, 1, 1, 1}, true);
    EXPECT_EQ(plan.links_of(0), 3u);
    EXPECT_EQ(plan.partners(1), (std::vector<bool>{true, false, true, false, true, false}));
    for (const Sites &sites : kLayouts) {
        for (const std::size_t count : {1, 5000, 3 << 20}) {
            const HierarchicalPlan any(count, 4, sites, false);
            for (std::size_t a = 0; a < sites.size(); ++a) {
                for (std::size_t b = 0; b < sites.size(); ++b)
                    EXPECT_EQ(any.partners(a)[b], any.partners(b)[a]);
            }
        }
    }
}

TEST(HierarchicalPlan, WindowIsWithinTheBound) {
    for (const Sites &sites : kLayouts) {
        const HierarchicalPlan plan(std::size_t{1} << 30, 4, sites, true);
        const std::size_t chunk = plan.max_chunk_elements() * 4;
        EXPECT_GE(plan.window(chunk), 8u);
        for (std::size_t rank = 0; rank < sites.size(); ++rank) {
            std::size_t buffers = 0;
            for (std::size_t c = 0; c < plan.window(chunk); ++c)
                buffers += plan.combines(c, rank) ? plan.operands(c, rank).size() - 1 + plan.sites() : 0;
            EXPECT_LE(buffers * chunk, HierarchicalPlan::kMaxHeld);
        }
    }
}

TEST(HierarchicalPlan, NeedsOnlyTheLinksOfTheRingWithoutAMesh) {
    for (const Sites &sites : {Sites{0, 0, 0, 1, 1, 1}, Sites{0, 0, 1, 1, 1, 0}, Sites{0, 0, 0, 1, 0, 0}}) {
        const HierarchicalPlan plan(1 << 20, 4, sites, true, {}, false);
        for (std::size_t a = 0; a < 6; ++a) {
            for (std::size_t b = 0; b < 6; ++b)
                EXPECT_EQ(plan.partners(a)[b], (a + 1) % 6 == b || (b + 1) % 6 == a);
        }
    }
}

}  // namespace
}  // namespace pccl::collective
