// Error feedback: the part that quantization removes from one round is added to later ones. The sum of the results over all
// rounds is that of the true means, minus the residual; after the residual has been flushed, only the rounding error of floats is
// left.
#include "../suite/brief.h"
#include "harness/reduce.h"
#include "harness/sanitized.h"
#include "harness/thread_world.h"

#include <cmath>
#include <iostream>

namespace pccl::itest {
namespace {

constexpr int kRounds = 60;

Json rounds(const char *quant, const char *algorithm, bool feedback) {
    return {
        {"count", 40007},   {"op", "avg"}, {"tag", 3}, {"quant", quant}, {"algorithm", algorithm}, {"error_feedback", feedback},
        {"rounds", kRounds}};
}

TEST(ErrorFeedback, ReturnsAllThatQuantizationRemoved) {
    World world;
    for (const int peers : {4, 8}) {
        if ((kSanitized || thinning() > 1) && peers > 4) break;  // takes minutes
        while (static_cast<int>(world.size()) < peers)
            world.spawn();
        world.join_all(peers);
        for (const char *algorithm : {"ring", "one-hop"}) {
            std::vector<const char *> quants = {"blockscale:i4", "zps:u2"};
            if (peers == 4 && thinning() == 1)  // one size of the group is enough for the others
                quants.insert(quants.end(),
                              {"blockscale:i8:128:pow2", "minmax:u8", "zps:i8", "blockscale:u4", "blockscale:u2", "minmax:u4"});
            for (const char *quant : quants) {
                const auto without = world.call_each("rounds", ranked(peers, rounds(quant, algorithm, false)), Millis(60000));
                const auto with = world.call_each("rounds", ranked(peers, rounds(quant, algorithm, true)), Millis(60000));
                ASSERT_TRUE(all_same(without, "hash") && all_same(with, "hash"));
                const double before = without[0].at("relative_error"), after = with[0].at("relative_error"),
                             flushed = with[0].at("flushed_error");
                std::cout << peers << ' ' << algorithm << ' ' << quant << ": " << before << " -> " << after << " -> " << flushed
                          << '\n';
                // One rounding to 2 bits is as large as the sum, so the residual is larger after the last round.
                EXPECT_LT(after, before / (std::string(quant) == "zps:u2" ? 2 : 4));
                EXPECT_LT(flushed, after / 100);
                EXPECT_LT(flushed, 3e-5) << "the rounding of floats, and of the residual to 16 bits";
                world.call_all("drop_feedback", {{"tag", 3}});
            }
        }
    }
}

TEST(ErrorFeedback, CountsByItsDecay) {
    World world;
    world.join(4);
    for (const char *algorithm : {"ring", "one-hop"}) {
        const auto hash = [&](bool feedback, double decay) {
            Json request = rounds("blockscale:u2", algorithm, feedback);
            request["error_feedback_decay"] = decay;
            const auto answers = world.call_each("rounds", ranked(4, request), Millis(60000));
            EXPECT_TRUE(all_same(answers, "hash"));
            world.call_all("drop_feedback", {{"tag", 3}});
            return answers[0].at("hash");
        };
        EXPECT_EQ(hash(true, 0.0), hash(false, 1.0)) << "no error is added";
        EXPECT_NE(hash(true, 0.9), hash(true, 1.0));
    }
}

TEST(ErrorFeedback, IsUnchangedByAFailedRound) {
    for (const char *algorithm : {"ring", "one-hop"}) {
        World world;
        world.join(4);
        // The last peer aborts during these rounds, when the others have called and quantized their contributions.
        Json request = rounds("blockscale:i4", algorithm, true);
        request["aborted_rounds"] = {1, 7, 8, 30};
        const auto answers = world.call_each("rounds", ranked(4, request), Millis(60000));
        for (const Json &answer : answers) {
            ASSERT_TRUE(has_code(answer, pcclSuccess));
            EXPECT_LT(answer.at("flushed_error"), 3e-5);
            EXPECT_EQ(answer.at("lost"), 4);
        }
    }
}

TEST(ErrorFeedback, SurvivesAChangeOfTheGroupAndResetsForANewCount) {
    World world;
    world.join(3);
    const Json request = {{"count", 50000}, {"tag", 9}, {"op", "avg"}, {"quant", "blockscale:i4"}, {"error_feedback", true}};
    EXPECT_TRUE(all_right(world.call_each("reduce", ranked(3, request))));
    world.spawn();
    world.join_all(4);
    EXPECT_TRUE(all_same(world.call_each("reduce", ranked(4, request)), "hash"));
    Json other = request;
    other["count"] = 777;
    EXPECT_TRUE(all_right(world.call_each("reduce", ranked(4, other))));
    other["type"] = "double";
    EXPECT_TRUE(all_right(world.call_each("reduce", ranked(4, other))));
}

using CallersResidual = ThreadWorld;

TEST_F(CallersResidual, GivesTheSameBitsAsThatOfTheCommunicator) {
    sites = {"a", "a", "b"};
    join(3);
    each([&](std::size_t peer) {
        constexpr std::size_t kCount = 20011;
        std::vector<float> send(kCount), expected(kCount), result(kCount), residual(kCount), next;
        for (std::size_t i = 0; i < kCount; ++i)
            send[i] = std::sin(static_cast<float>(i + peer));
        pcclReduceDescriptor_t d{};
        d.count = kCount;
        d.src_descriptor.datatype = pcclFloat;
        d.quantization_options = {pcclUint8, pcclQuantMinMax};
        const auto reduce = [&](pcclReduceAlgorithm_t algorithm, std::vector<float> &to, const float *in, float *out) {
            pcclReduceOptions_t options;
            pcclReduceOptionsInit(&options);
            options.algorithm = algorithm;
            options.error_feedback = true;
            options.residual = in;
            options.next_residual = out;
            return pcclAllReduceWithOptions(send.data(), to.data(), &d, &options, comms[peer].get(), nullptr);
        };
        for (const auto algorithm : {pcclAlgorithmRing, pcclAlgorithmOneHop, pcclAlgorithmHierarchical, pcclAlgorithmRing}) {
            next.assign(kCount, 1e6F);
            EXPECT_EQ(reduce(algorithm, expected, nullptr, nullptr), pcclSuccess);
            EXPECT_EQ(reduce(algorithm, result, residual.data(), next.data()), pcclSuccess);
            EXPECT_EQ(result, expected);
            residual.swap(next);
        }
        for (float *const out : {static_cast<float *>(nullptr), residual.data(), result.data()})
            EXPECT_EQ(reduce(pcclAlgorithmRing, result, residual.data(), out), pcclInvalidArgument);
    });
}

}  // namespace
}  // namespace pccl::itest
