// pcclAbort at random moments: every call has one outcome at all members. The peers are threads of this process.
#include "harness/thread_world.h"

#include <gmock/gmock.h>

#include <array>
#include <atomic>
#include <random>

namespace pccl::itest {
namespace {

class Aborts : public ThreadWorld {
protected:
    static pcclReduceDescriptor_t sum_with_tag(std::uint64_t tag, std::size_t count = 1) {
        pcclReduceDescriptor_t d{};
        d.count = count;
        d.tag = tag;
        d.src_descriptor.datatype = pcclInt32;
        return d;
    }

    /// Runs `body` at each peer while the calls of peer 0 are aborted at random.
    void with_aborts(const std::function<void(std::size_t)> &body) {
        const std::jthread aborter([this](const std::stop_token &stop) {
            std::mt19937 random(3);  // NOLINT(cert-msc32-c,cert-msc51-cpp): the test is repeatable
            while (!stop.stop_requested()) {
                std::this_thread::sleep_for(std::chrono::microseconds(random() % 3000));
                EXPECT_EQ(pcclAbort(comms[0].get()), pcclSuccess);
            }
        });
        each(body);
    }

    template <std::size_t N> pcclResult_t sum_all(std::size_t peer, std::array<int, N> &values, int in_flight) const {
        std::vector<pcclReduceOpDescriptor_t> operations;
        operations.reserve(N);
        for (std::size_t k = 0; k < N; ++k)
            operations.push_back({&values.at(k), &values.at(k), sum_with_tag(k)});
        return pcclAllReduceMultipleWithRetry(operations.data(), N, comms[peer].get(), nullptr, in_flight);
    }

    /// Makes a call that is aborted as soon as it has waited for a moment.
    pcclResult_t aborted_at(std::size_t peer, const std::function<pcclResult_t()> &call) {
        const auto abort = [](void *comm) { (void)pcclAbort(static_cast<pcclComm_t *>(comm)); };
        EXPECT_EQ(pcclSetWaitHook(abort, comms[peer].get()), pcclSuccess);
        const pcclResult_t result = call();
        EXPECT_EQ(pcclSetWaitHook(nullptr, nullptr), pcclSuccess);
        return result;
    }

    /// Peer 0 aborts a batch of two sums after the first has succeeded.
    void abort_half_a_batch(std::array<int, 2> &values) {
        std::thread batch([&] { EXPECT_EQ(sum_all(0, values, 1), pcclRankConnectionLost); });
        int other = 10;
        const auto first = sum_with_tag(0);
        EXPECT_EQ(pcclAllReduce(&other, &other, &first, comms[1].get(), nullptr), pcclSuccess);
        EXPECT_EQ(pcclAbort(comms[0].get()), pcclSuccess);
        batch.join();
        EXPECT_THAT(values, testing::ElementsAre(11, 2));
    }
};

TEST_F(Aborts, SumsThatAreNotRepeatedFailAtAllMembers) {
    join(3);
    std::array<std::vector<int>, 3> sums;
    with_aborts([&](std::size_t i) {
        for (int step = 1; step <= 1500; ++step) {
            int value = step;
            const auto d = sum_with_tag(1);
            const pcclResult_t result = pcclAllReduce(&value, &value, &d, comms[i].get(), nullptr);
            ASSERT_THAT(result, testing::AnyOf(pcclSuccess, pcclRankConnectionLost)) << pcclGetLastError();
            EXPECT_EQ(value, result == pcclSuccess ? 3 * step : step);
            sums.at(i).push_back(value);
        }
    });
    EXPECT_EQ(sums[0], sums[1]);
    EXPECT_EQ(sums[0], sums[2]);
}

TEST_F(Aborts, SynchronizationsStayInStep) {
    join(3);
    with_aborts([&](std::size_t i) {
        for (int step = 0; step < 300; ++step) {
            int value = i == 0 ? -1 : step;
            pcclTensorInfo_t tensor{"value", &value, 1, pcclInt32, pcclDeviceCpu, false};
            pcclSharedState_t state{static_cast<std::uint64_t>(step), 1, &tensor};
            pcclResult_t result = pcclRankConnectionLost;
            while (result == pcclRankConnectionLost)
                result =
                    pcclSynchronizeSharedState(comms[i].get(), &state, PCCL_SHARED_STATE_SYNC_STRATEGY_ENFORCE_POPULAR, nullptr);
            ASSERT_EQ(result, pcclSuccess) << pcclGetLastError();
            ASSERT_EQ(value, step);
        }
    });
}

TEST_F(Aborts, RepeatedBatchContinuesWhereItStopped) {
    join(3);
    with_aborts([&](std::size_t i) {
        for (int step = 0; step < 200; ++step) {
            std::array<int, 7> values{};
            values.fill(step);
            pcclResult_t result = pcclRankConnectionLost;
            while (result == pcclRankConnectionLost)
                result = sum_all(i, values, 3);
            ASSERT_EQ(result, pcclSuccess) << pcclGetLastError();
            ASSERT_THAT(values, testing::Each(3 * step));
        }
    });
}

TEST_F(Aborts, BatchWithOtherContentMeetsNoWaitingMember) {
    join(2);
    std::array<int, 2> values{1, 2};
    abort_half_a_batch(values);
    each([&](std::size_t i) {
        std::array<int, 2> next{3, 4};
        EXPECT_EQ(sum_all(i, next, 1), pcclInvalidUsage);
        EXPECT_THAT(pcclGetLastError(), testing::HasSubstr("has not repeated"));
        EXPECT_EQ(pcclUpdateTopology(comms[i].get()), pcclSuccess);
        EXPECT_EQ(sum_all(i, next, 1), pcclSuccess);
        EXPECT_THAT(next, testing::ElementsAre(6, 8));
    });
}

TEST_F(Aborts, BatchWithResultsDoesNotBeginAgain) {
    join(2);
    std::array<std::array<int, 2>, 2> values{{{1, 2}, {10, 20}}};
    abort_half_a_batch(values[0]);
    each([&](std::size_t i) { EXPECT_EQ(pcclUpdateTopology(comms[i].get()), pcclSuccess); });
    EXPECT_EQ(sum_all(0, values[0], 1), pcclInvalidUsage);
    EXPECT_THAT(pcclGetLastError(), testing::HasSubstr("1 of its buffers have their results already"));
    values[0] = {1, 2};
    each([&](std::size_t i) {
        EXPECT_EQ(sum_all(i, values.at(i), 1), pcclSuccess);
        EXPECT_THAT(values.at(i), testing::ElementsAre(11, 22));
    });
}

TEST_F(Aborts, AllMembersCanGiveABatchUp) {
    join(2);
    std::array<std::array<int, 2>, 2> values{};
    for (std::size_t i = 0; i < 2; ++i)
        EXPECT_EQ(aborted_at(i, [&] { return sum_all(i, values.at(i), 2); }), pcclRankConnectionLost);
    each([&](std::size_t i) {
        values.at(i) = {3, 4};
        pcclResult_t result = pcclRankConnectionLost;
        while (result == pcclRankConnectionLost)
            result = sum_all(i, values.at(i), 2);
        EXPECT_THAT(values.at(i), testing::ElementsAre(6, 8)) << pcclGetLastError();
    });
}

TEST_F(Aborts, BatchKeepsItsPlaceWhileAnotherIsAborted) {
    join(2);
    std::array<int, 2> values{1, 2};
    abort_half_a_batch(values);
    int unrelated = 0;
    const pcclReduceOpDescriptor_t other{&unrelated, &unrelated, sum_with_tag(10)};
    EXPECT_EQ(aborted_at(0, [&] { return pcclAllReduceMultipleWithRetry(&other, 1, comms[0].get(), nullptr, 1); }),
              pcclRankConnectionLost);
    each([&](std::size_t i) {
        int own = 20;
        const pcclReduceOpDescriptor_t second{&own, &own, sum_with_tag(1)};
        pcclResult_t result = pcclRankConnectionLost;
        while (result == pcclRankConnectionLost)
            result = i == 0 ? sum_all(0, values, 1) : pcclAllReduceMultipleWithRetry(&second, 1, comms[1].get(), nullptr, 1);
    });
    EXPECT_THAT(values, testing::ElementsAre(11, 22));
}

}  // namespace
}  // namespace pccl::itest
