// The algorithm that is chosen for each operation, size and path.
#include "collective/algorithm.h"

#include <gtest/gtest.h>

#include "collective/sparse_plan.h"

namespace pccl::collective {
namespace {

using op::Algorithm;

op::OperationSpec floats(std::size_t count, Algorithm asked = Algorithm::automatic) {
    op::OperationSpec what;
    what.count = count;
    what.type = op::Type::f32;
    what.algorithm = asked;
    return what;
}

Algorithm choose(const op::OperationSpec &what, std::size_t members = 4, bool full_mesh = true) {
    return choose_algorithm(what, members, full_mesh, {});
}

TEST(Algorithm, SmallAllReducesTakeOneOrTwoHopsIfAllAreConnected) {
    for (const std::size_t members : {2u, 3u}) {
        EXPECT_EQ(choose(floats(1), members), Algorithm::direct);
        EXPECT_EQ(choose(floats(8192), members), Algorithm::direct);
    }
    for (const std::size_t members : {4u, 64u, 256u}) {
        EXPECT_EQ(choose(floats(1), members), Algorithm::one_hop);
        EXPECT_EQ(choose(floats(8192), members), Algorithm::one_hop);
    }
    EXPECT_EQ(choose(floats(8193)), Algorithm::ring);
    EXPECT_EQ(choose(floats(1), 4, false), Algorithm::ring);
    EXPECT_EQ(choose(floats(1), 257), Algorithm::tree);
}

TEST(Algorithm, NearSumsOfHalvesAvoidWidePartialSums) {
    auto halves = floats(1 << 24);
    halves.type = op::Type::bf16;
    EXPECT_EQ(choose(halves), Algorithm::one_hop);
    EXPECT_EQ(choose(halves, 2), Algorithm::ring);
    EXPECT_EQ(choose(halves, 17), Algorithm::ring);
    EXPECT_EQ(choose_algorithm(halves, 4, true, {20'000}), Algorithm::ring);
}

TEST(Algorithm, SmallReduceScattersAndAllGathersTakeOneHop) {
    for (const auto collective : {op::Collective::reduce_scatter, op::Collective::all_gather}) {
        const auto part = [&](std::size_t count, Algorithm asked = Algorithm::automatic) {
            auto what = floats(count, asked);
            what.collective = collective;
            return what;
        };
        EXPECT_EQ(choose(part(8192)), Algorithm::one_hop);
        EXPECT_EQ(choose(part(8193)), Algorithm::ring);
        EXPECT_EQ(choose(part(1), 4, false), Algorithm::ring);
        EXPECT_EQ(choose(part(1), 65), Algorithm::ring);
        EXPECT_EQ(choose(part(1, Algorithm::direct)), Algorithm::one_hop) << "no member needs all contributions";
        auto packed = part(1 << 20);
        packed.quantization.algorithm = op::Quant::block_scale;
        EXPECT_EQ(choose(packed), collective == op::Collective::reduce_scatter ? Algorithm::one_hop : Algorithm::ring);
    }
}

TEST(Algorithm, RequestedAlgorithmIsUsedWhereItWorks) {
    EXPECT_EQ(choose(floats(1, Algorithm::ring)), Algorithm::ring);
    EXPECT_EQ(choose(floats(std::size_t{1} << 18, Algorithm::direct)), Algorithm::direct);
    EXPECT_NE(choose(floats((std::size_t{1} << 18) + 1, Algorithm::direct)), Algorithm::direct);
    EXPECT_EQ(choose(floats(1, Algorithm::direct), 4, false), Algorithm::ring);
    EXPECT_EQ(choose(floats(1000000, Algorithm::direct)), Algorithm::one_hop);
    EXPECT_EQ(choose(floats(1, Algorithm::one_hop)), Algorithm::one_hop);
    EXPECT_EQ(choose(floats(1, Algorithm::one_hop), 4, false), Algorithm::ring);
    EXPECT_EQ(choose(floats(1, Algorithm::one_hop), 257), Algorithm::ring);
}

TEST(Algorithm, BlockScalesAreRoundedOnceIfAllAreConnected) {
    auto what = floats(1000);
    what.quantization = {op::Quant::block_scale, op::Type::i4, 32, {}};
    EXPECT_EQ(choose(what), Algorithm::one_hop);
    EXPECT_EQ(choose(what, 4, false), Algorithm::ring);
    EXPECT_EQ(choose(what, 2), Algorithm::ring);
    what.algorithm = Algorithm::ring;
    EXPECT_EQ(choose(what), Algorithm::ring);
}

TEST(Algorithm, CodesOfLessThanAByteAreRoundedOnceWithEveryFormat) {
    auto what = floats(1000000);
    for (const auto algorithm : {op::Quant::min_max, op::Quant::zero_point_scale}) {
        for (const auto type : {op::Type::u4, op::Type::u2}) {
            what.quantization = {algorithm, type, 0, {}};
            EXPECT_EQ(choose(what), Algorithm::one_hop);
            EXPECT_EQ(choose(what, 2), Algorithm::ring);
        }
        what.quantization.type = op::Type::u8;
        EXPECT_EQ(choose(what), Algorithm::ring);
    }
}

TEST(Algorithm, OneHopIsUsedOnLongPathsWhereItIsFaster) {
    const auto choose_on = [](std::size_t bytes, std::size_t members, Path path) {
        return choose_algorithm(floats(bytes / 4), members, true, path);
    };
    EXPECT_EQ(choose_on(1 << 20, 8, {}), Algorithm::ring) << "nothing is known of the path";
    EXPECT_EQ(choose_on(1 << 20, 8, {50000, 1000}), Algorithm::one_hop);
    EXPECT_EQ(choose_on(1 << 20, 8, {50000, 0}), Algorithm::one_hop);
    EXPECT_EQ(choose_on(1 << 20, 8, {50, 10000}), Algorithm::ring) << "short path";
    EXPECT_EQ(choose_on(4 << 20, 8, {50000, 1000}), Algorithm::one_hop);
    EXPECT_EQ(choose_on(5 << 20, 8, {50000, 1000}), Algorithm::ring) << "large buffer";
    EXPECT_EQ(choose_on(4 << 20, 4, {2000, 100}), Algorithm::ring) << "the delay is small compared with the transfer";
    EXPECT_EQ(choose_on(2 << 20, 2, {50000, 1000}), Algorithm::ring) << "with two members, each is the other's neighbour";
}

TEST(Algorithm, DirectIsUsedOnLongPathsWhereItIsFaster) {
    const auto choose_on = [](std::size_t bytes, std::size_t members, Path path) {
        return choose_algorithm(floats(bytes / 4), members, true, path);
    };
    EXPECT_EQ(choose_on(1 << 20, 2, {50000, 1000}), Algorithm::direct);
    EXPECT_EQ(choose_on((1 << 20) + 4, 2, {50000, 1000}), Algorithm::ring) << "too large for the buffer of contributions";
    EXPECT_EQ(choose_on(1 << 20, 2, {1000, 1}), Algorithm::direct) << "between two members it sends no more than a ring";
    EXPECT_EQ(choose_on(64 << 10, 2, {999, 1000}), Algorithm::ring) << "short path";
    EXPECT_EQ(choose_on(256 << 10, 4, {50000, 1000}), Algorithm::direct);
    EXPECT_NE(choose_on(512 << 10, 4, {50000, 1000}), Algorithm::direct) << "three contributions are too large for the buffer";
    EXPECT_NE(choose_on(256 << 10, 4, {50000, 100}), Algorithm::direct)
        << "the additional bytes take longer than the saved delay";
    EXPECT_NE(choose_on(256 << 10, 65, {50000, 1000}), Algorithm::direct);
    EXPECT_EQ(choose_algorithm(floats(65536), 2, false, {50000, 1000}), Algorithm::ring) << "not all are connected";
}

TEST(Algorithm, SeveralSitesCombineLargeBuffersFirst) {
    const Path far{40'000, 1000};
    const auto choose_for = [&](const op::OperationSpec &what, const Sites &sites, Path path) {
        return choose_algorithm(what, sites.size(), true, path, sites);
    };
    const Sites two{0, 0, 1, 1}, lone{0, 1, 2, 3};
    EXPECT_EQ(choose_for(floats(16 << 20), two, far), Algorithm::hierarchical);
    EXPECT_EQ(choose_for(floats(16 << 20), two, {}), Algorithm::hierarchical) << "nothing is known of the path";
    EXPECT_EQ(choose_for(floats(16 << 20), {0, 1, 2, 0, 1, 2}, far), Algorithm::hierarchical);
    EXPECT_EQ(choose_for(floats(16 << 20), lone, far), Algorithm::ring) << "no site has anything to combine";
    EXPECT_NE(choose_for(floats(8192), two, far), Algorithm::hierarchical) << "small";
    EXPECT_EQ(choose_for(floats(16 << 20, Algorithm::ring), two, far), Algorithm::ring);
    EXPECT_EQ(choose_for(floats(1, Algorithm::hierarchical), two, far), Algorithm::hierarchical);
    EXPECT_EQ(choose_for(floats(1, Algorithm::hierarchical), lone, far), Algorithm::one_hop);
    EXPECT_EQ(choose_algorithm(floats(16 << 20), 4, false, far, two), Algorithm::hierarchical) << "along the ring";
    for (const Sites &sites : {Sites{0, 1, 0, 1}, Sites{0, 0, 1, 2}})
        EXPECT_EQ(choose_algorithm(floats(16 << 20), 4, false, far, sites), Algorithm::ring) << "its links do not exist";
    auto packed = floats(16 << 20);
    packed.quantization = {op::Quant::block_scale, op::Type::i8, 32, {}};
    EXPECT_EQ(choose_for(packed, two, far), Algorithm::hierarchical);
    EXPECT_NE(choose_for(packed, two, {40'000, 1000, 1000}), Algorithm::hierarchical)
        << "plain chunks inside the sites take longer";
    auto scattered = floats(16 << 20);
    scattered.collective = op::Collective::reduce_scatter;
    EXPECT_EQ(choose_for(scattered, two, far), Algorithm::hierarchical);
    auto broadcast = floats(16 << 20);
    broadcast.collective = op::Collective::broadcast;
    EXPECT_EQ(choose_for(broadcast, two, far), Algorithm::ring) << "this ring uses each uplink once";
    EXPECT_EQ(choose_for(broadcast, {0, 1, 0, 1}, far), Algorithm::hierarchical);
}

TEST(Algorithm, LargeGroupsTakeATreeForSmallBuffers) {
    EXPECT_EQ(choose_algorithm(floats(1024), 256, false, {}), Algorithm::tree);
    EXPECT_EQ(choose_algorithm(floats(65536), 256, false, {}), Algorithm::tree);
    EXPECT_EQ(choose_algorithm(floats(65537), 256, false, {}), Algorithm::ring);
    EXPECT_EQ(choose_algorithm(floats(65536), 25, false, {}), Algorithm::ring);
    EXPECT_EQ(choose_algorithm(floats(65537, Algorithm::tree), 4, true, {}), Algorithm::one_hop);
}

TEST(Algorithm, SitesAreNumberedWithoutGaps) {
    EXPECT_TRUE(well_formed({}, 3));
    EXPECT_TRUE(well_formed({1, 0, 1}, 3));
    for (const Sites &sites : {Sites{0, 0, 0}, Sites{0, 1}, Sites{0, 2, 2}, Sites{1, 2, 1}, Sites{0, 1, UINT32_MAX}})
        EXPECT_FALSE(well_formed(sites, 3)) << testing::PrintToString(sites);
}

TEST(Algorithm, BytesInFlightFillThePathWithinLimits) {
    EXPECT_EQ(bytes_in_flight({50, 40000}), 0u);
    EXPECT_EQ(bytes_in_flight({50'000, 1000}), 9'375'000u);
    EXPECT_EQ(bytes_in_flight({50'000, 0}), 9'375'000u);
    EXPECT_EQ(bytes_in_flight({200'000, 10'000}), std::size_t{16} << 20);
}

TEST(Algorithm, WindowFollowsTheRoundTripAndNotTheHost) {
    EXPECT_EQ(window_bytes({.round_trip_us = 40}, 2), window_bytes({.round_trip_us = 40, .one_host = true}, 2));
    EXPECT_EQ(window_bytes({}, 4), 3 * window_bytes({}, 2));
    EXPECT_EQ(window_bytes({}, 500), window_bytes({}, 5));
    for (const double us : {20.0, 200.0, 999.0})  // 40 Gbit/s, with a chunk at each end
        EXPECT_GE(window_bytes({us}, 2), us / 2 * 5000 + 2.0 * static_cast<double>(max_chunk_bytes(floats(1 << 20), {us})));
}

TEST(Algorithm, ChunksOfCodesAreLargerOnShortPaths) {
    auto what = floats(1 << 20);
    const std::size_t plain = max_chunk_bytes(what, {50, 40000}), over_a_long_path = max_chunk_bytes(what, {50'000, 1000});
    EXPECT_LT(over_a_long_path, plain);
    what.quantization = {op::Quant::min_max, op::Type::u16, 0, {}};
    EXPECT_EQ(max_chunk_bytes(what, {50, 40000}), 2 * plain);
    for (const auto type : {op::Type::u8, op::Type::i8, op::Type::i4, op::Type::u4, op::Type::u2}) {
        what.quantization.type = type;
        EXPECT_EQ(max_chunk_bytes(what, {50, 40000}), 8 * plain);
        EXPECT_EQ(max_chunk_bytes(what, {50'000, 1000}), over_a_long_path);
    }
}

TEST(Algorithm, QuantizedOperationsAreNeverDirect) {
    auto what = floats(1000);
    what.quantization.algorithm = op::Quant::min_max;
    EXPECT_NE(choose(what), Algorithm::direct);
    what.algorithm = Algorithm::direct;
    EXPECT_NE(choose(what), Algorithm::direct);
}

TEST(Algorithm, CountsBeyondAnyMemoryDoNotOverflow) {
    auto what = floats(std::size_t{1} << 60, Algorithm::direct);
    what.type = op::Type::f64;
    EXPECT_NE(choose(what, 2), Algorithm::direct);
}

TEST(SparsePlan, NoMemberOwnsMuchMoreThanItsShare) {
    for (const std::size_t chunks : {4, 256, 292, 1028}) {
        const SparsePlan plan(chunks * op::kSparseChunk, 4);
        std::size_t owned = 0;
        for (std::size_t piece = 0; piece < plan.pieces(); piece += 4)
            owned += plan.chunks(piece).count;
        EXPECT_LE(owned, chunks / 4 * 102 / 100) << chunks;
    }
}

}  // namespace
}  // namespace pccl::collective
