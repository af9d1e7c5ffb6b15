// Checks of algorithms in which some members combine chunks for others.
#pragma once

#include <functional>
#include <string>
#include <thread>
#include <vector>

#include <gtest/gtest.h>

#include "harness/reduce.h"
#include "harness/sanitized.h"

namespace pccl::itest {

/// An algorithm under test.
struct SeveralHops {
    std::string name;
    std::function<void(World &)> join_four;
    std::uint64_t held_mib;  ///< most memory that a member holds for a late one

    Json request(Json of) const {
        of["algorithm"] = name;
        return of;
    }
};

inline void expect_concurrent_operations_to_survive_different_orders(const SeveralHops &algorithm) {
    World world;
    algorithm.join_four(world);
    constexpr int kOperations = 12;
    for (const char *quant : {"none", "blockscale:i8"}) {
        for (std::size_t rank = 0; rank < 4; ++rank) {
            for (int i = 0; i < kOperations; ++i) {
                const int tag = rank % 2 == 0 ? i : kOperations - 1 - i;
                const Json request = algorithm.request({{"count", 60000 * (1 + tag % 5)},
                                                        {"tag", tag},
                                                        {"rank", rank},
                                                        {"ranks", 4},
                                                        {"quant", quant},
                                                        {"in_place", tag % 2 == 0},
                                                        {"handle", std::to_string(tag)}});
                ASSERT_TRUE(has_code(world[rank].call("launch", request), pcclSuccess));
            }
        }
        for (int tag = 0; tag < kOperations; ++tag)
            EXPECT_TRUE(all_right(world.call_all("await", {{"handle", std::to_string(tag)}}))) << tag;
    }
}

inline void expect_loss_to_fail_everywhere_with_intact_input(const SeveralHops &algorithm) {
    for (const char *quant : {"none", "blockscale:i8"}) {
        for (const bool in_place : {false, true}) {
            World world;
            algorithm.join_four(world);
            Json request = algorithm.request({{"count", 16 << 20}, {"quant", quant}, {"in_place", in_place}, {"handle", "h"}});
            for (std::size_t i = 0; i < 3; ++i) {
                request["rank"] = i;
                ASSERT_TRUE(has_code(world[i].call("launch", request), pcclSuccess));
            }
            // The last member dies in the middle of its own block, so data is in flight and the operation cannot complete.
            request["rank"] = 3;
            request["die_at"] = 0.875;
            world[3].start("launch", request);
            for (std::size_t i = 0; i < 3; ++i) {
                const Json answer = world[i].call("await", {{"handle", "h"}});
                EXPECT_TRUE(has_code(answer, pcclRankConnectionLost));
                EXPECT_EQ(answer.at("send_intact"), true);
            }
            world.erase(3);
            const Json smaller = algorithm.request({{"count", 4 << 20}, {"quant", quant}, {"in_place", in_place}});
            const auto again = world.call_each("reduce", ranked(3, smaller));
            EXPECT_TRUE(all_right(again));
            EXPECT_EQ(again[0].at("algorithm"), algorithm.name);
            EXPECT_EQ(again[0].at("peers"), 3);
        }
    }
}

inline void expect_bounded_memory_for_a_late_peer(const SeveralHops &algorithm) {
    constexpr std::uint64_t kMiB = 1 << 20;
    World world;
    algorithm.join_four(world);
    const auto request = [&](std::size_t rank, std::uint64_t bytes) {
        return algorithm.request({{"count", bytes / 4},
                                  {"rank", rank},
                                  {"in_place", true},
                                  {"pattern", "constant:1"},
                                  {"handle", std::to_string(bytes)}});
    };
    for (const std::uint64_t bytes : {4 * kMiB, 256 * kMiB}) {
        std::vector<std::uint64_t> before;
        for (std::size_t i = 0; i < 3; ++i) {
            ASSERT_TRUE(has_code(world[i].call("launch", request(i, bytes)), pcclSuccess));
            before.push_back(world[i].call("memory").at("now"));
        }
        std::this_thread::sleep_for(Millis(500));  // everything that may be sent without peer 3 has been sent by then; more must
                                                   // not be sent, which no event can show
        for (std::size_t i = 0; i < 3 && !kSanitized; ++i)
            EXPECT_LE(world[i].call("memory").at("now").get<std::uint64_t>(), before[i] + algorithm.held_mib * kMiB);
        ASSERT_TRUE(has_code(world[3].call("launch", request(3, bytes)), pcclSuccess));
        const auto answers = world.call_all("await", {{"handle", std::to_string(bytes)}}, Millis(60000));
        EXPECT_TRUE(all_same(answers, "hash"));
        EXPECT_EQ(answers[0].at("first"), 4.0);
    }
}

}  // namespace pccl::itest
