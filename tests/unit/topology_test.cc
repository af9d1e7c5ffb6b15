#include "topology/ring.h"

#include <algorithm>
#include <chrono>
#include <gtest/gtest.h>
#include <numeric>
#include <random>

#include "topology/exact.h"
#include "topology/local_search.h"

namespace pccl::topology {
namespace {

/// Portable random numbers: a seed gives the same numbers on every machine.
class Dice {
public:
    explicit Dice(unsigned seed) : engine_(seed) {}
    std::size_t below(std::size_t limit) { return engine_() % limit; }
    double speed() { return std::exp2(static_cast<double>(below(1'000'000)) / 1e5); }  // 1 to 1024 Mbit/s, most of them slow

private:
    std::mt19937_64 engine_;
};

Matrix random_matrix(Dice &dice, std::size_t n, std::size_t levels = 0) {
    Matrix matrix(n);
    for (std::size_t from = 0; from < n; ++from)
        for (std::size_t to = 0; to < n; ++to)
            if (from != to) matrix.at(from, to).mbit_per_s = levels ? static_cast<double>(1 + dice.below(levels)) : dice.speed();
    return matrix;
}

void cut(Matrix &matrix, Dice &dice, std::size_t links) {
    for (std::size_t i = 0; i < links; ++i)
        matrix.at(dice.below(matrix.size()), dice.below(matrix.size())).reachable = false;
}

bool is_permutation_from_zero(const Ring &ring, std::size_t n) {
    Ring sorted = ring, all(n);
    std::iota(all.begin(), all.end(), 0);
    std::sort(sorted.begin(), sorted.end());
    return sorted == all && (n == 0 || ring[0] == 0);
}

/// Tries all rings in lexicographic order and returns the first of the best rings.
std::optional<Ring> brute_force(const Matrix &matrix) {
    const Speeds speeds(matrix);
    Ring ring(matrix.size());
    std::iota(ring.begin(), ring.end(), 0);
    std::optional<Ring> best;
    Score best_score;
    do {
        const Score now = score(speeds, ring);
        if (ring.size() > 1 && now.slowest == 0) continue;
        if (best && now <= best_score) continue;
        best = ring;
        best_score = now;
    } while (std::next_permutation(ring.begin() + 1, ring.end()));
    return best;
}

TEST(BestRing, NoneOneAndTwoMembersHaveTrivialRings) {
    EXPECT_EQ(best_ring(Matrix(0)), Ring{});
    EXPECT_EQ(best_ring(Matrix(1)), Ring{0});
    Matrix two(2);
    EXPECT_EQ(best_ring(two), (Ring{0, 1}));
    two.at(1, 0).reachable = false;
    EXPECT_EQ(best_ring(two), std::nullopt);
}

TEST(BestRing, PrefersTheFastestSlowestLinkToTheLargestSum) {
    Matrix matrix(4);
    for (std::size_t a = 0; a < 4; ++a)
        for (std::size_t b = 0; b < 4; ++b)
            matrix.at(a, b).mbit_per_s = 10;
    for (const auto &[from, to] : {std::pair{0, 1}, {1, 2}, {2, 3}})
        matrix.at(from, to).mbit_per_s = 1000;
    matrix.at(3, 0).mbit_per_s = 5;  // the ring 0 1 2 3 has the largest sum and contains this link
    const auto ring = best_ring(matrix);
    ASSERT_TRUE(ring);
    EXPECT_EQ(quality(matrix, *ring).slowest, 10);
    EXPECT_EQ(*ring, brute_force(matrix));
}

TEST(BestRing, EqualsBruteForce) {
    for (unsigned seed = 0; seed < 400; ++seed) {
        Dice dice(seed);
        const std::size_t n = 1 + dice.below(7);
        // Few levels make many ties. The lexicographically smallest ring must be chosen.
        Matrix matrix = random_matrix(dice, n, seed % 2 ? 3 : 0);
        ASSERT_EQ(best_ring(matrix), brute_force(matrix)) << "seed " << seed << " n " << n;
    }
}

TEST(BestRing, EqualsBruteForceWithUnreachableAndUnmeasuredLinks) {
    int without_ring = 0;
    for (unsigned seed = 0; seed < 400; ++seed) {
        Dice dice(seed);
        const std::size_t n = 2 + dice.below(6);
        Matrix matrix = random_matrix(dice, n, seed % 2 ? 3 : 0);
        cut(matrix, dice, dice.below(2 * n));
        for (std::size_t i = dice.below(n); i > 0; --i)
            matrix.at(dice.below(n), dice.below(n)).mbit_per_s = 0;
        const auto ring = best_ring(matrix);
        ASSERT_EQ(ring, brute_force(matrix)) << "seed " << seed << " n " << n;
        if (!ring) ++without_ring;
    }
    EXPECT_GT(without_ring, 20);
    EXPECT_LT(without_ring, 380);
}

TEST(BestRing, OneDeadDirectionMakesALinkUseless) {
    Matrix matrix(3);
    matrix.at(2, 0).reachable = false;
    EXPECT_EQ(best_ring(matrix), std::nullopt);
}

TEST(Quality, UnmeasuredLinksCountAsTheMedianOrAsOne) {
    Matrix matrix(3);
    EXPECT_EQ(quality(matrix, {0, 1, 2}).sum, 3);
    matrix.at(0, 1).mbit_per_s = 10;
    matrix.at(1, 0).mbit_per_s = 20;
    matrix.at(0, 2).mbit_per_s = 90;
    const Quality q = quality(matrix, {0, 1, 2});  // 10, then twice the median of 10, 20, 90
    EXPECT_EQ(q.slowest, 10);
    EXPECT_EQ(q.sum, 50);
    EXPECT_EQ(quality(matrix, {0}).sum, 0);
}

TEST(Quality, MeasurementsThatAreNoSpeedCountAsUnmeasured) {
    Matrix matrix(2);
    matrix.at(0, 1).mbit_per_s = -5;
    matrix.at(1, 0).mbit_per_s = std::numeric_limits<double>::quiet_NaN();
    EXPECT_EQ(quality(matrix, {0, 1}).sum, 2);
    matrix.at(0, 1).mbit_per_s = std::numeric_limits<double>::infinity();
    EXPECT_EQ(quality(matrix, {0, 1}).sum, 2);
    matrix.at(0, 1).mbit_per_s = 1e300;
    EXPECT_TRUE(best_ring(matrix));
}

TEST(SearchRing, FindsTheExactOptimumOfMostSmallMatrices) {
    int same_slowest = 0, same_score = 0;
    constexpr unsigned kSeeds = 30;
    for (unsigned seed = 0; seed < kSeeds; ++seed) {
        Dice dice(seed);
        Matrix matrix = random_matrix(dice, 10 + seed % 3);
        if (seed % 2) cut(matrix, dice, 15);
        const Speeds speeds(matrix);
        const auto exact = exact_ring(speeds), found = search_ring(speeds);
        ASSERT_EQ(exact.has_value(), found.has_value()) << seed;
        if (!exact) continue;
        ASSERT_TRUE(is_permutation_from_zero(*found, matrix.size())) << seed;
        ASSERT_LE(score(speeds, *found), score(speeds, *exact)) << seed;
        same_slowest += score(speeds, *found).slowest == score(speeds, *exact).slowest;
        same_score += score(speeds, *found) == score(speeds, *exact);
    }
    EXPECT_EQ(same_slowest, static_cast<int>(kSeeds));
    EXPECT_GE(same_score, static_cast<int>(kSeeds) - 2);
}

TEST(SearchRing, IsDeterministic) {
    Dice dice(1);
    const Matrix matrix = random_matrix(dice, 40);
    EXPECT_EQ(best_ring(matrix), best_ring(matrix));
}

TEST(SearchRing, FindsARingOfGoodLinksThatIsHiddenAmongBadOnes) {
    for (unsigned seed = 0; seed < 4; ++seed) {
        Dice dice(seed);
        const std::size_t n = 32 + 32 * seed;
        Matrix matrix(n);
        Ring hidden(n);
        std::iota(hidden.begin(), hidden.end(), 0);
        for (std::size_t i = n - 1; i > 0; --i)
            std::swap(hidden[i], hidden[dice.below(i + 1)]);
        for (std::size_t a = 0; a < n; ++a)
            for (std::size_t b = 0; b < n; ++b)
                matrix.at(a, b).mbit_per_s = dice.below(16) == 0 ? 100 : 10;
        for (std::size_t i = 0; i < n; ++i)
            matrix.at(hidden[i], hidden[(i + 1) % n]).mbit_per_s = 100;
        const auto ring = best_ring(matrix);
        ASSERT_TRUE(ring);
        EXPECT_EQ(quality(matrix, *ring).slowest, 100) << "n " << n;
    }
}

TEST(SearchRing, AvoidsUnreachablePairs) {
    for (unsigned seed = 0; seed < 4; ++seed) {
        Dice dice(seed);
        const std::size_t n = 13 + 29 * seed;
        Matrix matrix = random_matrix(dice, n);
        cut(matrix, dice, n * n / 8);
        const auto ring = best_ring(matrix);
        ASSERT_TRUE(ring) << "n " << n;
        ASSERT_TRUE(is_permutation_from_zero(*ring, n));
        EXPECT_GT(quality(matrix, *ring).slowest, 0);
    }
}

TEST(SearchRing, ReportsThatNoRingExists) {
    Matrix matrix(20);
    for (std::size_t a = 0; a < 10; ++a)
        for (std::size_t b = 10; b < 20; ++b)
            matrix.at(a, b).reachable = false;
    EXPECT_EQ(best_ring(matrix), std::nullopt);
    Matrix lonely(20);
    for (std::size_t a = 1; a < 20; ++a)
        lonely.at(a, 0).reachable = false;
    EXPECT_EQ(best_ring(lonely), std::nullopt);
}

TEST(AnyRing, ExistsExactlyWhereTheBestRingDoes) {
    std::size_t found = 0, none = 0;
    for (unsigned seed = 0; seed < 60; ++seed) {
        Dice dice(seed);
        const std::size_t n = 1 + seed % 20;
        Matrix matrix = random_matrix(dice, n);
        cut(matrix, dice, n * n * (1 + seed / 20) / 4);
        const auto ring = any_ring(matrix);
        ASSERT_EQ(ring.has_value(), best_ring(matrix).has_value()) << "seed " << seed;
        if (n > kExactLimit) ++(ring ? found : none);
        if (!ring) continue;
        ASSERT_TRUE(is_permutation_from_zero(*ring, n));
        EXPECT_TRUE(n == 1 || quality(matrix, *ring).slowest > 0) << "seed " << seed;
    }
    EXPECT_GT(found, 0U);
    EXPECT_GT(none, 0U);
}

TEST(AnyRing, NeedsTwoNeighboursOfEachPeerAndNoMore) {
    constexpr std::size_t kPeers = 20;
    Matrix matrix(kPeers);
    for (std::size_t other = 3; other < kPeers; ++other)
        matrix.at(0, other).reachable = false;
    EXPECT_TRUE(any_ring(matrix));
    matrix.at(2, 0).reachable = false;
    EXPECT_FALSE(any_ring(matrix));
}

TEST(SearchRing, CrossesBetweenContinentsOnce) {
    constexpr std::size_t n = 48, continents = 3;
    Matrix matrix(n);
    Dice dice(5);
    for (std::size_t a = 0; a < n; ++a)
        for (std::size_t b = 0; b < n; ++b)
            matrix.at(a, b).mbit_per_s = a % continents == b % continents ? 1000 + static_cast<double>(dice.below(100)) : 50;
    const auto ring = best_ring(matrix);
    ASSERT_TRUE(ring);
    std::size_t crossings = 0;
    for (std::size_t i = 0; i < n; ++i)
        crossings += (*ring)[i] % continents != (*ring)[(i + 1) % n] % continents;
    EXPECT_EQ(crossings, continents);
}

TEST(SearchRing, IsQuickAt128Peers) {
    Dice dice(9);
    const Matrix matrix = random_matrix(dice, 128);
    const auto begin = std::chrono::steady_clock::now();
    const auto ring = best_ring(matrix);
    const std::chrono::duration<double> took = std::chrono::steady_clock::now() - begin;
    ASSERT_TRUE(ring);
    RecordProperty("seconds", std::to_string(took.count()));
    // The limit is two orders of magnitude above the time of a release build. A longer time is an error in the work bounds,
    // even with sanitizers.
    EXPECT_LT(took.count(), 30);
}

}  // namespace
}  // namespace pccl::topology
