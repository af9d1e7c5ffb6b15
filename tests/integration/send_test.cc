// pcclSend and pcclRecv. The peers are threads of this process.
#include "harness/thread_world.h"

#include <pccl/exchange.h>

#include <gmock/gmock.h>

#include <numeric>

namespace pccl::itest {
namespace {

using ::testing::HasSubstr;

constexpr std::uint32_t kSoon = 50;

class Messages : public ThreadWorld {
protected:
    pcclPeerId_t id(std::size_t i) const {
        pcclPeerId_t out{};
        tools::require("pcclGetPeerId", pcclGetPeerId(comms[i].get(), &out));
        return out;
    }
    void send(std::size_t from, std::size_t to, std::uint64_t tag, int value) const {
        const pcclPeerId_t receiver = id(to);
        EXPECT_EQ(pcclSend(comms[from].get(), &receiver, tag, &value, sizeof value, PCCL_FOREVER), pcclSuccess)
            << pcclGetLastError();
    }
    int receive(std::size_t at, std::optional<std::size_t> from, std::uint64_t tag) const {
        int value = -1;
        const pcclPeerId_t sender = id(from.value_or(at));
        EXPECT_EQ(pcclRecv(comms[at].get(), from ? &sender : nullptr, tag, &value, sizeof value, 10'000, nullptr), pcclSuccess)
            << pcclGetLastError();
        return value;
    }
};

TEST_F(Messages, AreMatchedBySenderAndTag) {
    join(3);
    send(1, 0, 7, 17);
    send(2, 0, 7, 27);
    send(2, 0, 8, 28);
    send(2, 0, 7, 29);
    EXPECT_EQ(receive(0, 2, 7), 27);
    EXPECT_EQ(receive(0, 2, 8), 28);
    EXPECT_EQ(receive(0, 1, 7), 17);
    EXPECT_EQ(receive(0, std::nullopt, 7), 29);
}

TEST_F(Messages, AreSeparateFromTheMailbox) {
    join(2);
    const pcclPeerId_t receiver = id(0);
    const int posted = 1;
    pcclPostOp_t post{};
    ASSERT_EQ(pcclPost(comms[1].get(), &receiver, 5, &posted, sizeof posted, PCCL_FOREVER, &post), pcclSuccess);
    ASSERT_EQ(pcclAwaitPost(&post, PCCL_FOREVER), pcclSuccess);
    send(1, 0, 5, 2);
    int value = 0;
    EXPECT_EQ(pcclReceive(comms[0].get(), 5, &value, sizeof value, 10'000, nullptr), pcclSuccess);
    EXPECT_EQ(value, 1);
    EXPECT_EQ(pcclReceive(comms[0].get(), 5, &value, sizeof value, kSoon, nullptr), pcclTimeout);
    EXPECT_EQ(receive(0, 1, 5), 2);
}

TEST_F(Messages, ReceivesGetThemInTheOrderInWhichTheyWereStarted) {
    join(2);
    const pcclPeerId_t sender = id(1);
    int values[3] = {};
    pcclRecvOp_t receives[3]{};
    for (int i = 0; i < 3; ++i)
        ASSERT_EQ(pcclRecvAsync(comms[0].get(), &sender, 1, &values[i], sizeof(int), &receives[i]), pcclSuccess);
    EXPECT_EQ(pcclAwaitRecv(&receives[2], kSoon, nullptr), pcclTimeout);
    for (int i = 0; i < 3; ++i)
        send(1, 0, 1, 100 + i);
    for (const int i : {2, 0, 1}) {
        EXPECT_EQ(pcclAwaitRecv(&receives[i], 10'000, nullptr), pcclSuccess) << pcclGetLastError();
        EXPECT_EQ(values[i], 100 + i);
    }
    EXPECT_EQ(pcclAwaitRecv(&receives[0], 0, nullptr), pcclInvalidUsage);
}

TEST_F(Messages, LargeOnesArriveWhole) {
    join(2);
    std::vector<std::uint32_t> data(3'000'001);
    std::iota(data.begin(), data.end(), 0U);
    each([&](std::size_t i) {
        const pcclPeerId_t other = id(1 - i);
        std::vector<std::uint32_t> received(data.size());
        pcclPostOp_t post{};
        ASSERT_EQ(pcclSendAsync(comms[i].get(), &other, 3, data.data(), data.size() * 4, PCCL_FOREVER, &post), pcclSuccess);
        pcclMessageInfo_t info{};
        EXPECT_EQ(pcclRecv(comms[i].get(), &other, 3, received.data(), received.size() * 4, 20'000, &info), pcclSuccess);
        EXPECT_EQ(info.bytes, data.size() * 4);
        EXPECT_EQ(pcclAwaitPost(&post, PCCL_FOREVER), pcclSuccess);
        EXPECT_TRUE(received == data);
    });
}

TEST_F(Messages, AwaitedOnesPassAFullMailbox) {
    join(3);
    ASSERT_EQ(pcclSetMailbox(comms[0].get(), 100'000, 1), pcclSuccess);
    send(2, 0, 9, 29);
    const pcclPeerId_t receiver = id(0), sender = id(1);
    const std::vector<int> counts = {1, 5000, 1'000'000, 0, 20'000};
    std::vector<std::vector<int>> sent;
    std::vector<pcclPostOp_t> posts(counts.size());
    for (std::size_t tag = 0; tag < counts.size(); ++tag) {
        const auto &data = sent.emplace_back(counts[tag], static_cast<int>(tag) + 1);
        ASSERT_EQ(pcclSendAsync(comms[1].get(), &receiver, tag, data.data(), 4 * data.size(), PCCL_FOREVER, &posts[tag]),
                  pcclSuccess);
    }
    EXPECT_EQ(pcclAwaitPost(posts.data(), kSoon), pcclTimeout) << "a message that nobody awaits has exceeded the limits";
    for (std::size_t tag = counts.size(); tag-- > 0;) {
        std::vector<int> data(sent[tag].size());
        const std::uint32_t limit = tag % 2 == 0 ? PCCL_FOREVER : 20'000;
        ASSERT_EQ(pcclRecv(comms[0].get(), &sender, tag, data.data(), 4 * data.size(), limit, nullptr), pcclSuccess);
        EXPECT_TRUE(data == sent[tag]);
        EXPECT_EQ(pcclAwaitPost(&posts[tag], PCCL_FOREVER), pcclSuccess);
    }
    int value = 4;
    ASSERT_EQ(pcclPost(comms[1].get(), &receiver, 1, &value, sizeof value, PCCL_FOREVER, posts.data()), pcclSuccess);
    int taken = 0;
    EXPECT_EQ(pcclReceive(comms[0].get(), 1, &taken, sizeof taken, 20'000, nullptr), pcclSuccess);
    EXPECT_EQ(taken, 4);
    EXPECT_EQ(receive(0, 2, 9), 29);
}

TEST_F(Messages, BothPeersSendMoreThanTheMailboxBeforeTheyAwait) {
    join(2);
    each([&](std::size_t i) {
        ASSERT_EQ(pcclSetMailbox(comms[i].get(), 1000, 1), pcclSuccess);
        const pcclPeerId_t other = id(1 - i);
        const std::vector<int> data(500'000, 7);
        std::vector<int> received(data.size());
        pcclRecvOp_t receive{};
        ASSERT_EQ(pcclRecvAsync(comms[i].get(), &other, 3, received.data(), 4 * data.size(), &receive), pcclSuccess);
        EXPECT_EQ(pcclSend(comms[i].get(), &other, 3, data.data(), 4 * data.size(), 20'000), pcclSuccess);
        EXPECT_EQ(received.back(), 0) << "the buffer was written before its await";
        EXPECT_EQ(pcclAwaitRecv(&receive, 20'000, nullptr), pcclSuccess);
        EXPECT_TRUE(received == data);
    });
}

TEST_F(Messages, AbortedReceivesLoseNoMessage) {
    join(2);
    ASSERT_EQ(pcclSetMailbox(comms[0].get(), 1000, 1), pcclSuccess);
    constexpr std::size_t kCount = 20'000'000;
    each([&](std::size_t i) {
        const pcclPeerId_t other = id(1 - i);
        std::vector<int> data(kCount);
        for (int number = 1; number <= 3; ++number) {
            if (i == 1) {
                std::iota(data.begin(), data.end(), number);
                ASSERT_EQ(pcclSend(comms[1].get(), &other, 3, data.data(), 4 * kCount, PCCL_FOREVER), pcclSuccess);
                continue;
            }
            const std::jthread aborter([&] {
                std::this_thread::sleep_for(std::chrono::milliseconds(10 * number * number));
                (void)pcclAbort(comms[0].get());
            });
            while (pcclRecv(comms[0].get(), &other, 3, data.data(), 4 * kCount, PCCL_FOREVER, nullptr) != pcclSuccess)
                data.assign(kCount, 0);
            int next = number;
            EXPECT_TRUE(std::ranges::all_of(data, [&](int value) { return value == next++; }));
        }
    });
}

TEST_F(Messages, TooLargeForTheBufferWaitsForTheNextReceive) {
    join(2);
    send(1, 0, 1, 42);
    const pcclPeerId_t sender = id(1);
    char small = 0;
    pcclMessageInfo_t info{};
    EXPECT_EQ(pcclRecv(comms[0].get(), &sender, 1, &small, 1, 10'000, &info), pcclInvalidArgument);
    EXPECT_EQ(info.bytes, sizeof(int));
    EXPECT_EQ(receive(0, 1, 1), 42);
}

TEST_F(Messages, WithdrawnReceiveLeavesTheMessageToTheNextOne) {
    join(2);
    const pcclPeerId_t sender = id(1);
    int value = 0;
    EXPECT_EQ(pcclRecv(comms[0].get(), &sender, 1, &value, sizeof value, kSoon, nullptr), pcclTimeout);
    EXPECT_THAT(pcclGetLastError(), HasSubstr("no message with tag 1"));
    send(1, 0, 1, 5);
    EXPECT_EQ(receive(0, 1, 1), 5);
}

TEST_F(Messages, FailureClosesItsTagUntilTheSenderKnows) {
    join(2);
    ASSERT_EQ(pcclSetMailbox(comms[0].get(), 1000, 1), pcclSuccess);
    send(1, 0, 1, 10);
    const pcclPeerId_t receiver = id(0);
    const int value = 11;
    pcclPostOp_t overdue{};
    pcclPostOp_t behind{};
    ASSERT_EQ(pcclSendAsync(comms[1].get(), &receiver, 1, &value, sizeof value, 0, &overdue), pcclSuccess);
    ASSERT_EQ(pcclSendAsync(comms[1].get(), &receiver, 1, &value, sizeof value, PCCL_FOREVER, &behind), pcclSuccess);
    EXPECT_EQ(pcclAwaitPost(&behind, PCCL_FOREVER), pcclRankConnectionFailed);
    EXPECT_THAT(pcclGetLastError(), HasSubstr("an earlier one with its tag has failed"));
    EXPECT_EQ(receive(0, 1, 1), 10);
    send(1, 0, 1, 12);
    EXPECT_EQ(receive(0, 1, 1), 12);
    EXPECT_EQ(pcclAwaitPost(&overdue, 0), pcclRankConnectionFailed);
}

TEST_F(Messages, LostSenderEndsTheReceive) {
    join(3);
    const pcclPeerId_t sender = id(2);
    send(2, 0, 1, 6);
    int value = 0;
    pcclRecvOp_t first{}, second{};
    ASSERT_EQ(pcclRecvAsync(comms[0].get(), &sender, 1, &value, sizeof value, &first), pcclSuccess);
    ASSERT_EQ(pcclRecvAsync(comms[0].get(), &sender, 1, &value, sizeof value, &second), pcclSuccess);
    comms.pop_back();
    EXPECT_EQ(pcclAwaitRecv(&second, 20'000, nullptr), pcclRankConnectionLost);
    EXPECT_THAT(pcclGetLastError(), HasSubstr("has left the run"));
    EXPECT_EQ(pcclAwaitRecv(&first, 0, nullptr), pcclSuccess) << "it had arrived before";
    EXPECT_EQ(value, 6);
}

TEST_F(Messages, AbortEndsTheReceive) {
    join(2);
    const pcclPeerId_t sender = id(1);
    // An abort ends only the calls that wait at that time, so it is repeated until the receive has returned.
    const std::jthread aborts([&](const std::stop_token &stop) {
        while (!stop.stop_requested()) {
            std::this_thread::sleep_for(std::chrono::milliseconds(kSoon));
            (void)pcclAbort(comms[0].get());
        }
    });
    int value = 0;
    EXPECT_EQ(pcclRecv(comms[0].get(), &sender, 1, &value, sizeof value, PCCL_FOREVER, nullptr), pcclRankConnectionLost);
}

}  // namespace
}  // namespace pccl::itest
