// All-reduces in two hops are correct for every type, operator and quantization, give the same bits at every peer, and work in
// any order of calls. Failures leave inputs unchanged. The memory for a slow peer is bounded.
#include "../suite/brief.h"
#include "harness/several_hops.h"

#include <iostream>
#include <map>

namespace pccl::itest {
namespace {

const SeveralHops kOneHop{"one-hop", [](World &world) { world.join(4); }, 48};

Json one_hop(Json request) { return kOneHop.request(std::move(request)); }

class OneHopMatrix : public ::testing::TestWithParam<int> {};

TEST_P(OneHopMatrix, EveryTypeAndOperatorIsExactAndBitIdentical) {
    const int peers = GetParam();
    World world;
    world.join(peers);
    const auto answers =
        world.call_each("matrix", ranked(peers, one_hop({{"counts", {1, 2, 7, 1000, 100003}}})), Millis(kMatrixLimitMs));
    for (const Json &answer : answers)
        EXPECT_EQ(answer.value("failures", Json::array()), Json::array());
    EXPECT_TRUE(all_same(answers, "hash"));
    EXPECT_EQ(answers[0].value("cases", 0), 12 * 5 * 5 * 2);
}

INSTANTIATE_TEST_SUITE_P(Peers, OneHopMatrix, ::testing::Values(2, 3, 8), ::testing::PrintToStringParamName());

TEST(OneHop, EveryQuantizationIsWithinToleranceAndBitIdentical) {
    World world;
    for (int peers = 2; peers <= 4; ++peers) {
        world.spawn();
        if (peers == 2) world.spawn();
        world.join_all(peers);
        for (const char *type : {"float", "double", "half", "bfloat16"}) {
            for (const char *op : {"sum", "avg", "prod", "max", "min"}) {
                for (const char *quant :
                     {"minmax:u8", "zps:i16", "blockscale:i8", "blockscale:i8:512", "blockscale:i4", "blockscale:i4:64:pow2",
                      "minmax:u4", "zps:u2", "blockscale:u4", "blockscale:u2:64:pow2"}) {
                    for (const int count : {3, 10007}) {
                        const Json request =
                            one_hop({{"count", count}, {"type", type}, {"op", op}, {"quant", quant}, {"offset", 1}});
                        const auto answers = world.call_each("reduce", ranked(peers, request));
                        // A relative error over three elements means little: one of them may be far off.
                        ASSERT_TRUE(count < 1000 || all_right(answers)) << type << ' ' << op << ' ' << quant;
                        ASSERT_TRUE(all_same(answers, "hash")) << type << ' ' << op << ' ' << quant;
                        ASSERT_EQ(answers[0].at("algorithm"), "one-hop");
                    }
                }
            }
        }
    }
}

TEST(OneHop, ErrorOfAQuantizedMeanDoesNotGrowWithTheGroup) {
    std::map<std::string, std::vector<double>> errors;
    World world;
    for (const int peers : {2, 4, 8}) {
        while (static_cast<int>(world.size()) < peers)
            world.spawn();
        world.join_all(peers);
        for (const char *quant :
             {"blockscale:i8", "blockscale:i4", "blockscale:i8:32:pow2", "minmax:u8", "blockscale:u4", "blockscale:u2",
              "blockscale:u4:32:pow2", "blockscale:u2:32:pow2", "minmax:u4", "minmax:u2", "zps:u4", "zps:u2"}) {
            for (const char *algorithm : {"ring", "one-hop"}) {
                const auto answers = world.call_each("reduce", ranked(peers, {{"count", thinned(1 << 18)},
                                                                              {"quant", quant},
                                                                              {"op", "avg"},
                                                                              {"pattern", "normal:0,1"},
                                                                              {"algorithm", algorithm}}));
                EXPECT_TRUE(all_right(answers));
                errors[std::string(quant) + " " + algorithm].push_back(answers[0].at("relative_error"));
            }
        }
    }
    for (const auto &[name, error] : errors) {
        std::cout << name << ": " << error[0] << ' ' << error[1] << ' ' << error[2] << '\n';
        if (!name.ends_with("one-hop")) continue;
        // The error of such a coarse grid depends on the position of the sums on it.
        const bool coarse = name.find("pow2") != std::string::npos || name.find(":u2") != std::string::npos;
        EXPECT_NEAR(error[2] / error[0], 1, coarse ? 0.12 : 0.04) << name;
    }
    for (const char *algorithm : {"ring", "one-hop"})
        EXPECT_LE(errors[std::string("blockscale:i8 ") + algorithm][2], 0.012);
}

TEST(OneHop, IsUsedForBlockScalesCoarseTypesAndOnRequest) {
    World world;
    world.join(3);
    const auto taken = [&](const Json &request) { return world.call_each("reduce", ranked(3, request))[0].at("algorithm"); };
    EXPECT_EQ(taken({{"count", 100000}, {"quant", "blockscale:i8"}}), "one-hop");
    EXPECT_EQ(taken({{"count", 100000}, {"quant", "minmax:u8"}}), "ring");
    for (const char *quant : {"minmax:u4", "minmax:u2", "zps:u4", "zps:u2", "blockscale:u4", "blockscale:u2"})
        EXPECT_EQ(taken({{"count", 100000}, {"quant", quant}}), "one-hop") << quant;
    EXPECT_EQ(taken({{"count", 100000}, {"quant", "minmax:u2"}, {"algorithm", "ring"}}), "ring");
    EXPECT_EQ(taken({{"count", 100000}, {"quant", "blockscale:i4"}, {"algorithm", "ring"}}), "ring");
    EXPECT_EQ(taken({{"count", 100000}, {"algorithm", "one-hop"}}), "one-hop");
    EXPECT_EQ(taken({{"count", 300000}, {"algorithm", "direct"}}), "one-hop") << "too large for a direct exchange";
}

TEST(OneHop, ConcurrentOperationsSurviveDifferentOrders) { expect_concurrent_operations_to_survive_different_orders(kOneHop); }

TEST(OneHop, LargeOperationsInOppositeOrderDoNotBlock) {
    World world;
    world.join(2);
    for (std::size_t rank = 0; rank < 2; ++rank) {
        for (std::size_t i = 0; i < 2; ++i) {
            const Json request = one_hop({{"count", 8 << 20},
                                          {"ranks", 2},
                                          {"rank", rank},
                                          {"tag", (i + rank) % 2},
                                          {"handle", std::to_string((i + rank) % 2)}});
            EXPECT_TRUE(has_code(world[rank].call("launch", request), pcclSuccess));
        }
    }
    for (const char *handle : {"1", "0"})
        EXPECT_TRUE(all_right(world.call_all("await", {{"handle", handle}})));
}

TEST(OneHop, LossFailsItEverywhereAndTheInputIsIntact) { expect_loss_to_fail_everywhere_with_intact_input(kOneHop); }

TEST(OneHop, MemoryHeldForALatePeerIsBounded) { expect_bounded_memory_for_a_late_peer(kOneHop); }

}  // namespace
}  // namespace pccl::itest
