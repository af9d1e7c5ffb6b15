// Workers change no bit of any algorithm's result, over TCP and with partners that share memory.
#include "harness/reduce.h"

#include <gtest/gtest.h>

#include <cstdlib>

namespace pccl::itest {
namespace {

constexpr int kWorkingPeers = 5;

/// The hashes of all peers' results, for each kind of call. The first three peers share memory. Three sites have a head that
/// packs its final chunks, and two sites have none.
std::vector<Json> results_with(const char *threads, const std::string &algorithm, const std::string &sites) {
    ::setenv("PCCL_IO_THREADS", threads, 1);
    World world;
    for (int rank = 0; rank < kWorkingPeers; ++rank) {  // one after the other, so that both runs have the same ring
        world.spawn({.site = sites.substr(static_cast<std::size_t>(rank), 1), .tcp = rank >= 3});
        world.join_all(rank + 1);
    }
    ::unsetenv("PCCL_IO_THREADS");
    std::vector<Json> hashes;
    for (const char *command : {"reduce", "sharded"}) {
        for (const std::string quant : {"none", "blockscale:i8", "minmax:u4"}) {
            const bool has_feedback = quant == "minmax:u4" && command == std::string("reduce");
            for (const bool in_place : {false, true}) {
                const Json request{{"count", 1'000'003},
                                   {"algorithm", algorithm},
                                   {"quant", quant},
                                   {"in_place", in_place},
                                   {"error_feedback", has_feedback}};
                const auto answers = world.call_each(command, ranked(kWorkingPeers, request));
                EXPECT_TRUE(all_right(answers)) << command << ' ' << request;
                hashes.push_back(answers[0].at("hash"));
            }
        }
    }
    return hashes;
}

void expect_same_bits(const std::string &algorithm, const std::string &sites) {
    EXPECT_EQ(results_with("4", algorithm, sites), results_with("1", algorithm, sites));
}

TEST(Workers, RingHasTheSameBits) { expect_same_bits("ring", "aaaaa"); }
TEST(Workers, TwoHopsHaveTheSameBits) { expect_same_bits("one-hop", "aaaaa"); }
TEST(Workers, TwoSitesHaveTheSameBits) { expect_same_bits("hierarchical", "aaabb"); }
TEST(Workers, ThreeSitesHaveTheSameBits) { expect_same_bits("hierarchical", "aabbc"); }

}  // namespace
}  // namespace pccl::itest
