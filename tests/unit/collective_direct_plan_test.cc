// The arithmetic of the direct exchange: every element is in exactly one piece, and there are as many pieces as connections
// can carry at the same time.
#include "collective/routes.h"

#include <gtest/gtest.h>

namespace pccl::collective {
namespace {

std::vector<Routes::Chunk> pieces(std::size_t count, op::Type type, bool long_path) {
    op::OperationSpec spec;
    spec.count = count;
    spec.type = type;
    return direct_routes(spec, 3, 0, long_path).chunks;
}

TEST(DirectPlan, PiecesCoverEveryElementOnce) {
    for (const bool long_path : {false, true})
        for (const op::Type type : {op::Type::u8, op::Type::f16, op::Type::f32, op::Type::f64})
            for (const std::size_t count : {1, 511, 4096, 4097, 10007, 131072}) {
                std::size_t next = 0;
                for (const auto &[piece, route] : pieces(count, type, long_path)) {
                    ASSERT_EQ(piece.begin, next);
                    ASSERT_GT(piece.count, 0u);
                    ASSERT_LE(piece.count, long_path ? (64u << 10) / op::size_of(type) : count);
                    next += piece.count;
                }
                ASSERT_EQ(next, count);
            }
}

TEST(DirectPlan, ContributionIsSplitOverLongPathsOnly) {
    EXPECT_EQ(pieces(262144, op::Type::f32, false).size(), 1u);
    EXPECT_EQ(pieces(1024, op::Type::f32, true).size(), 1u) << "a few packets";
    EXPECT_EQ(pieces(1025, op::Type::f32, true).size(), 2u);
    EXPECT_EQ(pieces(8192, op::Type::f32, true).size(), 8u);
    EXPECT_EQ(pieces(65536, op::Type::f32, true).size(), 16u);
    EXPECT_EQ(pieces(262144, op::Type::f32, true).size(), 16u);
    EXPECT_EQ(pieces(524288, op::Type::f32, true).size(), 32u) << "no piece is larger than a chunk of a ring there";
}

}  // namespace
}  // namespace pccl::collective
