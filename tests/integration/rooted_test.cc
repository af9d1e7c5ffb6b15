// Broadcast, reduce and barrier. The peers are threads of this process.
#include "common/check.h"
#include "harness/thread_world.h"

#include <pccl/exchange.h>

#include <gmock/gmock.h>

#include <atomic>
#include <chrono>
#include <random>

namespace pccl::itest {
namespace {

using std::chrono::microseconds;
using ::testing::HasSubstr;
using Bytes = std::vector<std::byte>;

constexpr pcclReduceAlgorithm_t kAlgorithms[] = {pcclAlgorithmAuto, pcclAlgorithmRing, pcclAlgorithmOneHop, pcclAlgorithmTree};

pcclReduceDescriptor_t describe(const tools::Case &what) {
    pcclReduceDescriptor_t d{};
    d.count = what.count;
    d.op = what.op;
    d.src_descriptor.datatype = what.type;
    d.quantization_options = what.packing.quantization;
    return d;
}

class Rooted : public ThreadWorld {
protected:
    pcclPeerId_t id(std::size_t i) const {
        pcclPeerId_t out{};
        tools::require("pcclGetPeerId", pcclGetPeerId(comms[i].get(), &out));
        return out;
    }
    Bytes input(const tools::Case &what, std::size_t rank) const {
        Bytes data(what.count * tools::size_of(what.type));
        tools::fill_input(what, static_cast<int>(rank), data.data());
        return data;
    }
    static pcclReduceOptions_t by(pcclReduceAlgorithm_t algorithm) {
        pcclReduceOptions_t options{};
        tools::require("pcclReduceOptionsInit", pcclReduceOptionsInit(&options));
        options.algorithm = algorithm;
        return options;
    }

    /// Every peer gets the root's bits. At the root, `sendbuff` and `recvbuff` are equal if `in_place`.
    void broadcast(const tools::Case &what, std::size_t root, pcclReduceAlgorithm_t algorithm, bool in_place) {
        const Bytes expected = input(what, root);
        const pcclPeerId_t named = id(root);
        const auto options = by(algorithm);
        const auto d = describe(what);
        each([&](std::size_t i) {
            Bytes send = i == root ? expected : Bytes(), recv = in_place && i == root ? expected : Bytes(expected.size());
            const void *const from = i != root ? nullptr : in_place ? recv.data() : send.data();
            EXPECT_EQ(pcclBroadcast(from, recv.data(), &d, &named, &options, comms[i].get(), nullptr), pcclSuccess)
                << pcclGetLastError();
            EXPECT_TRUE(recv == expected) << "peer " << i << " of " << comms.size() << ", root " << root;
        });
    }

    /// The root gets the sum, and no input changes.
    void reduce(const tools::Case &what, std::size_t root, pcclReduceAlgorithm_t algorithm, bool in_place) {
        const pcclPeerId_t named = id(root);
        const auto options = by(algorithm);
        const auto d = describe(what);
        each([&](std::size_t i) {
            const Bytes original = input(what, i);
            Bytes send = original, other(i == root && !in_place ? original.size() : 0);
            void *const to = i != root ? nullptr : in_place ? send.data() : other.data();
            EXPECT_EQ(pcclReduce(send.data(), to, &d, &named, &options, comms[i].get(), nullptr), pcclSuccess)
                << pcclGetLastError();
            if (i == root) {
                EXPECT_EQ(tools::check_result(what, to).wrong, 0u) << "peers " << comms.size() << ", root " << root;
            }
            if (i != root || !in_place) {
                EXPECT_TRUE(send == original);
            }
        });
    }
};

TEST_F(Rooted, EveryRootSizeAndAlgorithm) {
    for (const std::size_t peers : {2u, 3u, 5u}) {
        comms.clear();
        join(peers);
        for (const pcclReduceAlgorithm_t algorithm : kAlgorithms) {
            for (const std::size_t count : {1u, 255u, 4097u, 300'001u}) {
                const tools::Case what{pcclFloat, pcclSum, {}, count, static_cast<int>(peers), 0};
                for (std::size_t root = 0; root < peers; ++root) {
                    broadcast(what, root, algorithm, root % 2 == 0);
                    reduce(what, root, algorithm, root % 2 == 1);
                }
            }
        }
    }
}

/// The last member never calls, so the broadcast fails after its data has reached the root's successor.
TEST_F(Rooted, FailedBroadcastRestoresAKeptBuffer) {
    sites = {"a", "a", "b", "b"};
    for (const pcclReduceAlgorithm_t algorithm :
         {pcclAlgorithmRing, pcclAlgorithmOneHop, pcclAlgorithmTree, pcclAlgorithmHierarchical}) {
        comms.clear();
        join(4);
        const tools::Case what{pcclFloat, pcclSum, {}, 50'001, 4, 0};
        const pcclPeerId_t root = id(0);
        const auto d = describe(what);
        auto options = by(algorithm);
        options.keep_recvbuff = true;
        std::vector<Bytes> buffers{input(what, 0), input(what, 1), input(what, 2)};
        std::vector<pcclAsyncReduceOp_t> handles(buffers.size());
        for (std::size_t i = buffers.size(); i-- > 0;) {
            ASSERT_EQ(pcclBroadcastAsync(buffers[i].data(), buffers[i].data(), &d, &root, &options, comms[i].get(), &handles[i]),
                      pcclSuccess);
        }
        std::this_thread::sleep_for(std::chrono::milliseconds(200));  // no call shows how much data has arrived
        ASSERT_EQ(pcclAbort(comms[0].get()), pcclSuccess);
        for (std::size_t i = 0; i < buffers.size(); ++i) {
            EXPECT_NE(pcclAwaitAsyncReduce(&handles[i], nullptr), pcclSuccess);
            EXPECT_TRUE(buffers[i] == input(what, i)) << "peer " << i << ", algorithm " << algorithm;
        }
    }
}

TEST_F(Rooted, EveryRootOfSeveralSites) {
    sites = {"a", "b", "a", "c", "b", "a"};
    join(6);
    for (const std::size_t count : {1u, 4097u, 3'000'001u}) {  // the last one exceeds the window of a head
        const tools::Case what{pcclFloat, pcclSum, {}, count, 6, 0};
        for (std::size_t root = 0; root < 4; ++root) {
            broadcast(what, root, pcclAlgorithmHierarchical, root % 2 == 0);
            reduce(what, root, pcclAlgorithmHierarchical, root % 2 == 1);
        }
    }
}

TEST_F(Rooted, EveryRootOfAGroupWithSparseLinks) {
    join(30);
    const tools::Case what{pcclBFloat16, pcclAvg, {}, 1001, 30, 0};
    for (std::size_t root = 0; root < 30; ++root) {
        broadcast(what, root, pcclAlgorithmAuto, root % 2 == 0);
        reduce(what, root, pcclAlgorithmAuto, root % 2 == 1);
    }
}

TEST_F(Rooted, MoreThanTheCacheHolds) {
    join(3);
    const tools::Case what{pcclFloat, pcclSum, {}, 4'400'003, 3, 0};
    for (const bool in_place : {false, true})
        broadcast(what, 1, pcclAlgorithmAuto, in_place);
    reduce(what, 2, pcclAlgorithmAuto, false);
}

TEST_F(Rooted, EveryTypeAndOperator) {
    join(3);
    for (const pcclDataType_t type : tools::kAllTypes) {
        broadcast({type, pcclSum, {}, 20'011, 3, 0}, 1, pcclAlgorithmAuto, false);
        for (const pcclRedOp_t op : tools::kAllOps)
            reduce({type, op, {}, 20'011, 3, 0}, 2, pcclAlgorithmAuto, false);
    }
}

TEST_F(Rooted, QuantizedBroadcastGivesAllTheSameBits) {
    join(3);
    tools::Case what{pcclFloat, pcclSum, {}, 100'003, 3, 0};
    what.packing.quantization = {pcclUint8, pcclQuantMinMax};
    const auto d = describe(what);
    const pcclPeerId_t root = id(0);
    std::vector<Bytes> results(3, input(what, 0));
    each([&](std::size_t i) {
        EXPECT_EQ(pcclBroadcast(results[i].data(), results[i].data(), &d, &root, nullptr, comms[i].get(), nullptr), pcclSuccess);
    });
    EXPECT_TRUE(results[0] == results[1] && results[1] == results[2]);
    EXPECT_FALSE(results[0] == input(what, 0)) << "nothing was rounded";
}

TEST_F(Rooted, LostRootIsNamedAndAnotherOneServes) {
    join(3);
    const pcclPeerId_t lost = id(1);
    comms.erase(comms.begin() + 1);
    const tools::Case what{pcclFloat, pcclSum, {}, 1000, 2, 0};
    const auto d = describe(what);
    each([&](std::size_t i) {
        Bytes data = input(what, i);
        pcclResult_t result = pcclSuccess;
        do {
            result = pcclBroadcast(data.data(), data.data(), &d, &lost, nullptr, comms[i].get(), nullptr);
        } while (result == pcclRankConnectionLost);
        EXPECT_EQ(result, pcclInvalidUsage);
        EXPECT_THAT(pcclGetLastError(), HasSubstr("is not a member of the group. Choose another root"));
    });
    broadcast(what, 0, pcclAlgorithmAuto, true);
}

TEST_F(Rooted, DifferentRootsAreNamedAtEveryMember) {
    join(2);
    const tools::Case what{pcclFloat, pcclSum, {}, 1000, 2, 0};
    const auto d = describe(what);
    each([&](std::size_t i) {
        Bytes data = input(what, i);
        const pcclPeerId_t self = id(i);
        EXPECT_EQ(pcclBroadcast(data.data(), data.data(), &d, &self, nullptr, comms[i].get(), nullptr), pcclInvalidUsage);
        EXPECT_THAT(pcclGetLastError(), testing::AllOf(HasSubstr("root peer 1"), HasSubstr("root peer 2")));
    });
}

/// Each half of the group has a root, and can complete its broadcast without the other half. The roots call first.
TEST_F(Rooted, TwoHalvesWithTheirOwnRootsFailEverywhere) {
    sites = {"a", "a", "b", "b"};
    join(4);
    const auto d = describe({pcclFloat, pcclSum, {}, 1, 4, 0});
    for (const auto algorithm : {pcclAlgorithmTree, pcclAlgorithmHierarchical}) {
        const auto options = by(algorithm);
        std::vector<std::size_t> order{0, 1, 2, 3};
        do {
            std::vector<float> data(4);
            std::vector<pcclAsyncReduceOp_t> handles(4);
            for (std::size_t i = 0; i < 4; ++i) {
                if (i == 2) std::this_thread::sleep_for(microseconds(3000));  // no event shows that early frames have arrived
                const pcclPeerId_t root = id(order[i % 2]);
                ASSERT_EQ(pcclBroadcastAsync(&data[i], &data[i], &d, &root, &options, comms[order[i]].get(), &handles[i]),
                          pcclSuccess);
            }
            for (const auto &handle : handles)
                EXPECT_EQ(pcclAwaitAsyncReduce(&handle, nullptr), pcclInvalidUsage);
        } while (std::ranges::next_permutation(order).found);
    }
}

TEST_F(Rooted, AbortedReduceLeavesTheInputInPlace) {
    join(3);
    const tools::Case what{pcclFloat, pcclSum, {}, 1'000'003, 3, 0};
    const auto d = describe(what);
    const pcclPeerId_t root = id(0);
    std::mt19937 random(11);
    int failures = 0;
    const auto begin = std::chrono::steady_clock::now();
    reduce(what, 0, pcclAlgorithmAuto, true);
    const auto usual = std::chrono::duration_cast<microseconds>(std::chrono::steady_clock::now() - begin).count();
    for (int round = 0; round < 30; ++round) {
        const auto wait = microseconds(random() % usual);
        std::thread aborter([&] {
            std::this_thread::sleep_for(wait);  // the time of the abort is random on purpose
            EXPECT_EQ(pcclAbort(comms[2].get()), pcclSuccess);
        });
        std::atomic<int> succeeded{0};
        each([&](std::size_t i) {
            const Bytes original = input(what, i);
            Bytes data = original;
            const pcclResult_t result = pcclReduce(data.data(), data.data(), &d, &root, nullptr, comms[i].get(), nullptr);
            succeeded += result == pcclSuccess;
            if (result == pcclSuccess && i == 0) {
                EXPECT_EQ(tools::check_result(what, data.data()).wrong, 0u);
            } else {
                EXPECT_TRUE(data == original) << "peer " << i;
            }
        });
        aborter.join();
        EXPECT_EQ(succeeded % 3, 0) << "only some members succeeded";
        failures += succeeded == 0;
        each([&](std::size_t i) {  // all continue together
            while (pcclBarrier(comms[i].get(), 5) != pcclSuccess) {
            }
        });
    }
    EXPECT_GT(failures, 0) << "no abort came in time";
}

TEST_F(Rooted, BarrierWaitsForTheLastMember) {
    join(4);
    std::atomic<int> came{0};
    each([&](std::size_t i) {
        std::mt19937 random(static_cast<unsigned>(i));
        for (int round = 1; round <= 50; ++round) {
            std::this_thread::sleep_for(microseconds(random() % 500));  // members come at random times on purpose
            ++came;
            EXPECT_EQ(pcclBarrier(comms[i].get(), 1), pcclSuccess);
            EXPECT_GE(came, 4 * round);
        }
    });
}

TEST_F(Rooted, InvalidArgumentsAreNamed) {
    join(2);
    const tools::Case what{pcclFloat, pcclSum, {}, 100, 2, 0};
    auto d = describe(what);
    Bytes data = input(what, 0);
    const pcclPeerId_t self = id(0), stranger{};
    const auto words = [&](const void *send, void *recv, const pcclPeerId_t *root) {
        EXPECT_EQ(pcclReduce(send, recv, &d, root, nullptr, comms[0].get(), nullptr), pcclInvalidArgument);
        return std::string(pcclGetLastError());
    };
    EXPECT_THAT(words(data.data(), data.data(), nullptr), HasSubstr("root is NULL"));
    EXPECT_THAT(words(data.data(), data.data(), &stranger), HasSubstr("root is not a peer of this run"));
    EXPECT_THAT(words(nullptr, data.data(), &self), HasSubstr("sendbuff is NULL"));
    EXPECT_THAT(words(data.data(), nullptr, &self), HasSubstr("recvbuff is NULL"));
    auto options = by(pcclAlgorithmAuto);
    options.on_peer_loss = pcclLossPolicyRepair;
    d.op = pcclAvg;
    EXPECT_EQ(pcclReduce(data.data(), data.data(), &d, &self, &options, comms[0].get(), nullptr), pcclInvalidArgument);
    EXPECT_THAT(pcclGetLastError(), HasSubstr("pcclLossPolicyRepair"));
}

}  // namespace
}  // namespace pccl::itest
