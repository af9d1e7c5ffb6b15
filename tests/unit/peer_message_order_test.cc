// The rule for the messages of one sender and tag (sim/checkers/messages.h), in scenarios and in random runs.
#include "sim/message_world.h"

#include <gtest/gtest.h>

#include "base/log.h"
#include "suite/brief.h"

namespace pccl::sim {
namespace {

class MessageOrder : public ::testing::Test {
protected:
    static constexpr std::size_t kSmall = 8;
    static constexpr std::size_t kLarge = MessageWorld::kLargestMessage;
    static constexpr Duration kLimit = std::chrono::seconds(8);

    static void SetUpTestSuite() { set_log_level(LogLevel::off); }

    static std::vector<bool> successes(const MessageWorld &world) {
        std::vector<bool> all;
        all.reserve(world.checker.sends.size());
        for (const MessageChecker::Send &send : world.checker.sends)
            all.push_back(send.has_succeeded);
        return all;
    }

    /// Makes 300 random calls and faults.
    std::string violation_in_random_run(std::uint64_t seed) {
        Rng rng(seed);
        const std::size_t senders = 1 + rng.below(3);
        const std::uint64_t tags = 1 + rng.below(2);
        const auto has_limits = static_cast<unsigned>(rng.pick<unsigned>({0, 100, 600}));
        const auto takes_any = static_cast<unsigned>(rng.pick<unsigned>({0, 500, 1000}));
        const std::uint64_t receives = rng.pick<std::uint64_t>({3, 12, 24});
        const std::uint64_t overtaking = rng.pick<std::uint64_t>({1, 4, 1000});
        MessageWorld world(senders, {rng.pick<std::uint64_t>({1, 50'000, 1 << 30}), rng.pick<std::uint32_t>({1, 3, 4096})});
        for (int step = 0; step < 300; ++step) {
            const std::size_t sender = rng.below(senders);
            const std::uint64_t choice = rng.below(100);
            if (choice < 15) {
                const std::size_t bytes = rng.pick<std::size_t>({0, kSmall, 16'000, 20'000, 20'000, 20'000, kLarge});
                const Duration limit = rng.between(Duration(0), kLimit);
                const std::uint64_t tag = rng.below(tags);
                world.send(sender, tag, bytes, rng.per_mille(has_limits) ? std::optional(limit) : std::nullopt);
            } else if (choice < 15 + receives) {
                const auto from = rng.per_mille(takes_any) ? std::nullopt : std::optional(sender);
                const std::uint64_t tag = rng.below(tags);
                world.receive(from, tag, rng.per_mille(800));
            } else if (choice < 43) {
                world.pass(rng.between(Duration(0), kLimit / 8));
            } else if (choice < 53) {
                const std::size_t count = world.checker.sends.size();
                if (count != 0) world.ask_for_outcome(count - 1 - rng.below(std::min<std::size_t>(count, 8)));
            } else if (choice < 55) {
                rng.per_mille(50) ? world.cut_off(sender) : world.disconnect(sender);
            } else if (choice < 63) {
                world.connect(sender);
            } else {
                for (std::uint64_t left = 1 + rng.below(3); left > 0 && world.frames_in_flight() != 0; --left) {
                    const bool frees_buffer = rng.per_mille(50);
                    world.carry(rng.below(std::min<std::uint64_t>(overtaking, world.frames_in_flight())), frees_buffer);
                }
            }
        }
        const std::string violation = world.finish(tags);
        for (const bool has_succeeded : successes(world))
            ++(has_succeeded ? succeeded : failed);
        received_in_place += world.received_in_place;
        return violation;
    }

    // The random runs add to these, so that a test can see that they reach each outcome.
    std::size_t succeeded = 0;
    std::size_t failed = 0;
    std::size_t received_in_place = 0;
};

TEST_F(MessageOrder, MessagesBehindAnOverdueOneFail) {
    MessageWorld world(1, {.messages = 1});
    world.send(0, 0, kSmall, kLimit);
    world.send(0, 0, kSmall, kLimit);
    world.send(0, 0, kSmall);
    world.send(0, 1, kSmall);
    world.carry_all();
    world.pass(kLimit);
    world.carry_all();
    world.send(0, 0, kSmall);
    world.ask_for_outcome(1);
    world.send(0, 0, kSmall);
    EXPECT_EQ(world.finish(2), "");
    EXPECT_EQ(successes(world), (std::vector{true, false, false, true, false, true}));
}

TEST_F(MessageOrder, OverdueMessageThatHasArrivedFailsNoOther) {
    MessageWorld world(1, {.messages = 1});
    world.send(0, 0, kSmall, kLimit);
    world.send(0, 0, kSmall);
    world.pass(kLimit);
    world.send(0, 0, kSmall);
    EXPECT_EQ(world.finish(1), "");
    EXPECT_EQ(successes(world), (std::vector{true, true, true}));
}

TEST_F(MessageOrder, ReceivesFromAnySenderKeepTheOrderOfEach) {
    MessageWorld world(2, {});
    world.receive(std::nullopt, 0, false);
    world.receive(std::nullopt, 0);
    world.receive(std::nullopt, 0);
    world.send(0, 0, kLarge);
    world.carry(0);
    world.send(1, 0, kLarge);
    world.send(1, 0, kSmall);
    world.carry_all_of(1);
    EXPECT_EQ(world.finish(1), "");
}

TEST_F(MessageOrder, ResetOfOneSenderKeepsTheOrderOfAnother) {
    MessageWorld world(2, {});
    world.receive(std::nullopt, 0);
    world.receive(std::nullopt, 0);
    world.send(0, 0, kLarge);
    world.carry(0);
    world.send(1, 0, kSmall);
    world.carry_all_of(1);
    world.disconnect(0);
    world.send(1, 0, kSmall);
    world.carry_all_of(1);
    EXPECT_EQ(world.finish(1), "");
}

TEST_F(MessageOrder, SendsToALostPeerFailWhateverTheirTags) {
    MessageWorld world(1, {});
    for (std::uint64_t tag = 0; tag < 3; ++tag)
        world.send(0, tag, kSmall);
    world.cut_off(0);
    EXPECT_EQ(world.finish(3), "");
    EXPECT_EQ(successes(world), (std::vector{false, false, false}));
}

TEST_F(MessageOrder, ReceiverLeavesAfterItsSendersKnowOfAllDeliveries) {
    MessageWorld world(1, {});
    world.send(0, 0, kSmall);
    world.send(0, 0, kSmall);
    world.carry(0);
    world.carry(0);
    bool may_leave = false;
    ASSERT_TRUE(world.transfer_of_receiver().bid_farewell(Time{}, [&] { may_leave = true; }));
    world.pass(Duration(0));
    // The newest frame arrives first, so the farewell overtakes the two ends.
    while (!may_leave && world.frames_in_flight() != 0)
        world.carry(world.frames_in_flight() - 1);
    EXPECT_TRUE(may_leave);
    world.cut_off(0);
    EXPECT_EQ(successes(world), (std::vector{true, true}));
}

TEST_F(MessageOrder, ReceiverLeavesWithoutASenderThatHangs) {
    MessageWorld world(1, {});
    bool may_leave = false;
    EXPECT_FALSE(world.transfer_of_receiver().bid_farewell(Time{}, [&] { may_leave = true; }));
    world.send(0, 0, kSmall);
    world.carry_all();
    ASSERT_TRUE(world.transfer_of_receiver().bid_farewell(Time{}, [&] { may_leave = true; }));
    world.pass(std::chrono::seconds(1));
    EXPECT_FALSE(may_leave);
    world.pass(std::chrono::seconds(2));
    EXPECT_TRUE(may_leave);
}

TEST_F(MessageOrder, HoldsInRandomRuns) {
    for (const std::uint64_t seed : thinned_seeds(1400))
        EXPECT_EQ(violation_in_random_run(seed), "") << "seed " << seed;
    EXPECT_GT(succeeded, 3000U);
    EXPECT_GT(failed, 300U);
    EXPECT_GT(received_in_place, 100U);
}

TEST_F(MessageOrder, WindowTravelsAtOnceAndTheRestFollows) {
    MessageWorld world(1, {});
    for (std::size_t message = 0; message < wire::kMessageWindow + 100; ++message)
        world.send(0, 0, kSmall);
    EXPECT_EQ(world.frames_in_flight(), wire::kMessageWindow);
    for (Rng rng(1); world.frames_in_flight() != 0;)
        world.carry(rng.below(std::min<std::size_t>(50, world.frames_in_flight())));
    EXPECT_EQ(world.finish(1), "");
    EXPECT_EQ(std::ranges::count(successes(world), false), 0);
}

}  // namespace
}  // namespace pccl::sim
