// Hierarchical all-reduces of peers that name their sites: correct for every type, operator and quantization, with the same bits
// at every peer, in any order of calls. Failures leave inputs unchanged. The memory for a slow peer is bounded.
#include "harness/several_hops.h"

namespace pccl::itest {
namespace {

/// Spawns a peer for each letter, at the site with that name, and joins them. The peers with capital letters share a second host.
void join_sites(World &world, const std::string &sites) {
    for (const char site : sites) {
        PeerOptions options;
        options.site = std::string(1, static_cast<char>(std::tolower(site)));
        if (std::isupper(site)) options.advertise = "127.0.0.2";
        world.spawn(options);
    }
    world.join_all(static_cast<int>(world.size()));
}

SeveralHops between(const std::string &sites) {
    return {"hierarchical", [=](World &world) { join_sites(world, sites); }, 64};
}

Json hierarchical(Json request) { return between("").request(std::move(request)); }

class HierarchicalMatrix : public ::testing::TestWithParam<const char *> {};

/// `command`: of the harness, for all-reduces or for their halves.
void expect_exact_matrix(const char *sites, const char *command, const Json &request) {
    World world;
    join_sites(world, sites);
    const auto answers = world.call_each(command, ranked(static_cast<int>(world.size()), request), Millis(kMatrixLimitMs));
    for (const Json &answer : answers)
        EXPECT_EQ(answer.value("failures", Json::array()), Json::array());
    EXPECT_TRUE(all_same(answers, "hash"));
    EXPECT_EQ(answers[0].value("cases", 0), 12 * 5 * 4 * 2);
}

TEST_P(HierarchicalMatrix, EveryTypeAndOperatorIsExactAndBitIdentical) {
    expect_exact_matrix(GetParam(), "matrix", hierarchical({{"counts", {1, 7, 1000, 100003}}}));
}

TEST_P(HierarchicalMatrix, ReduceScatterAndAllGatherAreExact) {
    expect_exact_matrix(GetParam(), "sharded_matrix", hierarchical({{"counts", {1, 7, 1000, 30011}}}));
}

TEST(Tree, EveryTypeAndOperatorIsExactAndBitIdentical) {
    expect_exact_matrix("aaaa", "matrix", {{"counts", {1, 7, 1000, 10007}}, {"algorithm", "tree"}});
}

INSTANTIATE_TEST_SUITE_P(Sites, HierarchicalMatrix, ::testing::Values("aab", "aAbA", "aabbcc"),
                         [](const auto &sites) { return std::string(sites.param); });

TEST(Hierarchical, EveryQuantizationIsWithinToleranceAndBitIdentical) {
    for (const char *sites : {"aAAb", "aabbc"}) {
        World world;
        join_sites(world, sites);
        const int peers = static_cast<int>(world.size());
        for (const char *type : {"float", "double", "half", "bfloat16"}) {
            for (const char *op : {"sum", "avg", "prod", "max", "min"}) {
                for (const char *quant : {"minmax:u8", "zps:i16", "blockscale:i8", "blockscale:i4:64:pow2", "minmax:u4"}) {
                    const Json request =
                        hierarchical({{"count", 10007}, {"type", type}, {"op", op}, {"quant", quant}, {"offset", 1}});
                    const auto answers = world.call_each("reduce", ranked(peers, request));
                    ASSERT_TRUE(all_right(answers)) << sites << ' ' << type << ' ' << op << ' ' << quant;
                    ASSERT_EQ(answers[0].at("algorithm"), "hierarchical");
                }
            }
        }
    }
}

TEST(Hierarchical, IsUsedForLargeBuffersOfSeveralSites) {
    World world;
    join_sites(world, "aabb");
    const auto taken = [&](const Json &request) { return world.call_each("reduce", ranked(4, request))[0].at("algorithm"); };
    EXPECT_EQ(taken({{"count", 1000000}}), "hierarchical");
    EXPECT_EQ(taken({{"count", 1000000}, {"quant", "minmax:u8"}}), "hierarchical");
    EXPECT_EQ(taken({{"count", 1000000}, {"algorithm", "ring"}}), "ring");
    EXPECT_NE(taken({{"count", 100}}), "hierarchical");
    World one;
    join_sites(one, "aaa");
    EXPECT_EQ(one.call_each("reduce", ranked(3, {{"count", 1000000}}))[0].at("algorithm"), "ring");
    EXPECT_EQ(one.call_each("reduce", ranked(3, hierarchical({{"count", 1000000}})))[0].at("algorithm"), "one-hop");
}

TEST(Hierarchical, ConcurrentOperationsSurviveDifferentOrders) {
    expect_concurrent_operations_to_survive_different_orders(between("aAAb"));
}

TEST(Hierarchical, LossFailsItEverywhereAndTheInputIsIntact) {
    expect_loss_to_fail_everywhere_with_intact_input(between("abab"));
}

TEST(Hierarchical, MemoryHeldForALatePeerIsBounded) { expect_bounded_memory_for_a_late_peer(between("aabb")); }

TEST(Hierarchical, LargeAndQuantizedHalvesAreBitIdentical) {
    World world;
    join_sites(world, "AbaAc");
    for (const char *quant : {"none", "minmax:u8", "blockscale:i4:64:pow2"}) {
        for (const bool in_place : {false, true}) {
            const Json request = hierarchical({{"count", in_place ? 2000003 : 10007}, {"quant", quant}, {"in_place", in_place}});
            EXPECT_TRUE(all_right(world.call_each("sharded", ranked(5, request)))) << quant << ' ' << in_place;
        }
    }
}

TEST(Hierarchical, BuffersBeyondTheWindowPassThroughHosts) {
    World world;
    join_sites(world, "aaAAb");
    for (const char *command : {"reduce", "sharded"})
        EXPECT_TRUE(all_right(world.call_each(command, ranked(5, hierarchical({{"count", 9000001}, {"in_place", true}})))));
}

TEST(Hierarchical, TwoSitesNeedNoFullMesh) {
    World world;
    for (const char *site : {"a", "b"})
        world.join(14, {.site = site});
    for (const char *quant : {"none", "minmax:u8"}) {
        const auto answers = world.call_each("reduce", ranked(28, {{"count", 200003}, {"quant", quant}}));
        EXPECT_TRUE(all_right(answers));
        EXPECT_EQ(answers[0].at("algorithm"), "hierarchical");
    }
}

TEST(Hierarchical, SharedStateComesFromTheOwnSiteIfItCan) {
    World world;
    join_sites(world, "aabbb");
    const auto sent_by = [&](int revision, std::initializer_list<int> seeds) {
        std::vector<Json> states;
        for (const int seed : seeds) {
            const Json tensor{{"name", "w"}, {"count", 2 << 20}, {"seed", seed}};
            states.push_back({{"revision", revision}, {"tensors", Json::array({tensor})}});
        }
        EXPECT_TRUE(all_have_code(world.call_each("define", states), pcclSuccess));
        const auto answers = world.call_all("sync");
        EXPECT_TRUE(all_same(answers, "hashes"));
        std::string senders;
        for (const Json &answer : answers)
            senders += answer.at("tx") > 0 ? 'x' : '-';
        return senders;
    };
    EXPECT_EQ(sent_by(0, {2, 1, 1, 1, 1}), "-x---");
    EXPECT_EQ(sent_by(1, {2, 3, 1, 1, 1}), "--xxx");
}

}  // namespace
}  // namespace pccl::itest
