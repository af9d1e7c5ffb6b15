// Gather, scatter, all-to-all, equal shards and the order of members. The peers are threads of this process.
#include "harness/thread_world.h"

#include <pccl/exchange.h>

#include <gmock/gmock.h>

#include <algorithm>
#include <numeric>
#include <random>

namespace pccl::itest {
namespace {

using ::testing::HasSubstr;

/// Element i of the part that `from` sends to `to`.
std::int64_t element(std::size_t from, std::size_t to, std::size_t i) {
    return static_cast<std::int64_t>(from * 1'000'000'000 + to * 10'000'000 + i);
}

pcclReduceDescriptor_t words(std::size_t count) {
    pcclReduceDescriptor_t d{};
    d.count = count;
    d.src_descriptor.datatype = pcclInt64;
    return d;
}

class WithParts : public ThreadWorld {
protected:
    pcclPeerId_t id(std::size_t i) const {
        pcclPeerId_t out{};
        tools::require("pcclGetPeerId", pcclGetPeerId(comms[i].get(), &out));
        return out;
    }
    /// One part for each peer, by its index here, with gaps between them.
    std::vector<pcclPart_t> parts(const std::vector<std::size_t> &sizes) const {
        std::vector<pcclPart_t> all;
        std::size_t at = 3;
        for (std::size_t i = 0; i < comms.size(); ++i) {
            all.push_back({id(i), at, sizes[i]});
            at += sizes[i] + 5;
        }
        return all;
    }
    static std::size_t room(const std::vector<pcclPart_t> &parts) { return parts.back().first + parts.back().elements; }

    /// Every peer is the root in turn. `sizes`: the elements of each peer's part.
    void gather_and_scatter(const std::vector<std::size_t> &sizes) {
        const auto all = parts(sizes);
        for (std::size_t root = 0; root < comms.size(); ++root) {
            const pcclPeerId_t named = id(root);
            each([&](std::size_t i) {
                const auto d = words(sizes[i]);
                std::vector<std::int64_t> mine(sizes[i]), whole(i == root ? room(all) : 0, -1);
                for (std::size_t k = 0; k < sizes[i]; ++k)
                    mine[k] = element(i, root, k);
                EXPECT_EQ(
                    pcclGather(mine.data(), whole.data(), all.data(), all.size(), &d, &named, nullptr, comms[i].get(), nullptr),
                    pcclSuccess)
                    << pcclGetLastError();
                if (i == root) {
                    for (std::size_t from = 0; from < comms.size(); ++from) {
                        for (std::size_t k = 0; k < sizes[from]; ++k)
                            ASSERT_EQ(whole[all[from].first + k], element(from, root, k)) << "from " << from;
                    }
                    EXPECT_EQ(
                        std::ranges::count(whole, -1),
                        static_cast<std::ptrdiff_t>(room(all) - std::accumulate(sizes.begin(), sizes.end(), std::size_t{0})))
                        << "nothing is written between the parts";
                }
                std::vector<std::int64_t> back(sizes[i], -1);
                EXPECT_EQ(
                    pcclScatter(whole.data(), back.data(), all.data(), all.size(), &d, &named, nullptr, comms[i].get(), nullptr),
                    pcclSuccess)
                    << pcclGetLastError();
                EXPECT_EQ(back, mine);
            });
        }
    }
};

TEST_F(WithParts, GatherAndScatterWithEveryRootAndUnevenSizes) {
    for (const std::size_t peers : {2U, 3U, 5U}) {
        comms.clear();
        join(peers);
        std::vector<std::size_t> sizes{0, 1, 4097, 300'001, 17};
        sizes.resize(peers);
        std::ranges::rotate(sizes, sizes.begin() + 1);
        gather_and_scatter(sizes);
    }
}

TEST_F(WithParts, GatherAndScatterOfMoreThanTheCacheHolds) {
    join(3);
    gather_and_scatter({2'100'001, 3, 700'001});
}

TEST_F(WithParts, AllToAllWithACountForEachPair) {
    for (const std::size_t peers : {2U, 4U}) {
        comms.clear();
        join(peers);
        const auto size = [](std::size_t from, std::size_t to) { return (from * 7 + to * 3) % 5 * 30'000 + to; };
        each([&](std::size_t i) {
            std::vector<std::size_t> out, in;
            for (std::size_t other = 0; other < peers; ++other) {
                out.push_back(size(i, other));
                in.push_back(size(other, i));
            }
            const auto sends = parts(out), receives = parts(in);
            std::vector<std::int64_t> from(room(sends)), to(room(receives), -1);
            for (std::size_t other = 0; other < peers; ++other) {
                for (std::size_t k = 0; k < out[other]; ++k)
                    from[sends[other].first + k] = element(i, other, k);
            }
            const auto before = from;
            const auto d = words(0);
            pcclAsyncReduceOp_t handle{};
            ASSERT_EQ(pcclAllToAllAsync(from.data(), to.data(), sends.data(), receives.data(), peers, &d, nullptr, comms[i].get(),
                                        &handle),
                      pcclSuccess)
                << pcclGetLastError();
            EXPECT_EQ(pcclAwaitAsyncReduce(&handle, nullptr), pcclSuccess) << pcclGetLastError();
            for (std::size_t other = 0; other < peers; ++other) {
                for (std::size_t k = 0; k < in[other]; ++k)
                    ASSERT_EQ(to[receives[other].first + k], element(other, i, k)) << other << " to " << i;
            }
            EXPECT_EQ(from, before);
        });
    }
}

TEST_F(WithParts, QuantizedPartsAreRoundedExceptTheOwn) {
    constexpr std::size_t kPart = 400'000;  // large enough for workers
    join(2);
    const auto equal = parts({kPart, kPart});
    each([&](std::size_t i) {
        std::vector<float> from(room(equal)), to(room(equal));
        for (std::size_t k = 0; k < from.size(); ++k)
            from[k] = static_cast<float>(k % 2000) / 7;
        pcclReduceDescriptor_t d{};
        d.src_descriptor.datatype = pcclFloat;
        d.quantization_options = {pcclUint16, pcclQuantMinMax};
        ASSERT_EQ(pcclAllToAll(from.data(), to.data(), equal.data(), equal.data(), 2, &d, nullptr, comms[i].get(), nullptr),
                  pcclSuccess)
            << pcclGetLastError();
        for (std::size_t k = 0; k < kPart; ++k) {
            const float sent = from[equal[i].first + k];  // both peers send the same to this one
            EXPECT_EQ(to[equal[i].first + k], sent);
            EXPECT_NEAR(to[equal[1 - i].first + k], sent, 0.01);
        }
    });
}

TEST_F(WithParts, SizesThatDifferAreNamedAtEveryMember) {
    join(2);
    const pcclPeerId_t root = id(0);
    const auto all = parts({10, 20});
    each([&](std::size_t i) {
        const auto d = words(i == 0 ? 10 : 21);
        std::vector<std::int64_t> mine(21), whole(room(all));
        EXPECT_EQ(pcclGather(mine.data(), whole.data(), all.data(), all.size(), &d, &root, nullptr, comms[i].get(), nullptr),
                  pcclInvalidUsage);
        EXPECT_THAT(pcclGetLastError(), HasSubstr("sends 21 elements to"));
        EXPECT_THAT(pcclGetLastError(), HasSubstr("which expects 20"));
    });
}

TEST_F(WithParts, DifferentRootsAreNamed) {
    join(3);
    each([&](std::size_t i) {
        const pcclPeerId_t root = id(i == 0 ? 0 : 1);
        const auto all = parts({5, 5, 5});
        const auto d = words(5);
        std::vector<std::int64_t> mine(5), whole(room(all));
        EXPECT_EQ(pcclGather(mine.data(), whole.data(), all.data(), all.size(), &d, &root, nullptr, comms[i].get(), nullptr),
                  pcclInvalidUsage);
        EXPECT_THAT(pcclGetLastError(), HasSubstr("root"));
    });
}

/// Whatever each of four members calls, all fail or none does.
TEST_F(WithParts, SmallGathersAndReducesAgreeOrFailEverywhere) {
    enum class Call { gather, empty_gather, reduce, broadcast, all_reduce };
    struct Choice {
        Call call;
        std::size_t root;
        bool operator==(const Choice &) const = default;
    };
    join(4);
    std::mt19937 random(5);
    for (int round = 0; round < 300; ++round) {
        std::vector<Choice> choices(4, {static_cast<Call>(random() % 3), random() % 4});
        for (auto changes = random() % 4; changes > 0; --changes)
            choices[random() % 4] = {static_cast<Call>(random() % 5), random() % 4};
        const auto is_like_first = [&](const Choice &choice) {
            return choice == choices[0] || (choice.call == Call::all_reduce && choices[0].call == Call::all_reduce);
        };
        const pcclResult_t expected = std::ranges::all_of(choices, is_like_first) ? pcclSuccess : pcclInvalidUsage;
        const std::size_t late = random() % 8;
        each([&](std::size_t i) {
            const Call call = choices[i].call;
            const std::size_t count = call == Call::empty_gather ? 0 : 5;
            const pcclPeerId_t root = id(choices[i].root);
            const auto all = parts(std::vector(4, count));
            const auto d = words(count);
            std::vector<std::int64_t> mine(5, 1), whole(room(all));
            if (i == late)
                std::this_thread::sleep_for(std::chrono::milliseconds(2));  // no event shows that early frames have arrived
            pcclComm_t *const comm = comms[i].get();
            pcclResult_t result{};
            switch (call) {
            case Call::gather:
            case Call::empty_gather:
                result = pcclGather(mine.data(), whole.data(), all.data(), 4, &d, &root, nullptr, comm, nullptr);
                break;
            case Call::reduce: result = pcclReduce(mine.data(), whole.data(), &d, &root, nullptr, comm, nullptr); break;
            case Call::broadcast: result = pcclBroadcast(mine.data(), whole.data(), &d, &root, nullptr, comm, nullptr); break;
            case Call::all_reduce: result = pcclAllReduce(mine.data(), whole.data(), &d, comm, nullptr); break;
            }
            EXPECT_EQ(result, expected) << "round " << round << ", member " << i << ": " << pcclGetLastError();
            if (result == pcclSuccess && call == Call::reduce && i == choices[i].root) {
                EXPECT_EQ(whole[4], 4);
            }
        });
    }
}

TEST_F(WithParts, SmallReduceFailsIfItsRootLeavesWithoutCalling) {
    join(4);
    const pcclPeerId_t root = id(3);
    std::jthread leaving([comm = std::move(comms.back())]() mutable {
        std::this_thread::sleep_for(std::chrono::milliseconds(200));  // No event shows that the others have called.
        comm.reset();
    });
    comms.pop_back();
    each([&](std::size_t i) {
        const auto d = words(5);
        std::vector<std::int64_t> mine(5, 1);
        EXPECT_NE(pcclReduce(mine.data(), nullptr, &d, &root, nullptr, comms[i].get(), nullptr), pcclSuccess);
    });
}

TEST_F(WithParts, PartsOfOtherMembersAreRefusedBeforeDataMoves) {
    join(3);
    const auto before = parts({8, 8, 8});
    comms.pop_back();
    each([&](std::size_t i) {
        std::vector<std::int64_t> from(room(before), 1), to(room(before), -1);
        const auto d = words(0);
        pcclResult_t result = pcclSuccess;
        for (int attempt = 0; attempt < 2; ++attempt)  // the first one can be the failure that reports the loss
            result = pcclAllToAll(from.data(), to.data(), before.data(), before.data(), 3, &d, nullptr, comms[i].get(), nullptr);
        EXPECT_EQ(result, pcclRankConnectionLost);
        EXPECT_THAT(pcclGetLastError(), HasSubstr("call pcclGetParts again"));
        EXPECT_EQ(std::ranges::count(to, -1), static_cast<std::ptrdiff_t>(to.size()));
    });
}

TEST_F(WithParts, InvalidPartsAreExplained) {
    join(2);
    auto twice = parts({4, 4}), overlap = parts({4, 4});
    twice[1].peer = twice[0].peer;
    overlap[1].first = overlap[0].first + 3;
    std::vector<std::int64_t> from(100), to(100);
    const auto d = words(0);
    const auto call = [&](const std::vector<pcclPart_t> &receives, void *recv) {
        const auto sends = parts({4, 4});
        EXPECT_EQ(pcclAllToAll(from.data(), recv, sends.data(), receives.data(), 2, &d, nullptr, comms[0].get(), nullptr),
                  pcclInvalidArgument);
        return std::string(pcclGetLastError());
    };
    EXPECT_THAT(call(twice, to.data()), HasSubstr("recv_parts[1].peer has a part before this one"));
    EXPECT_THAT(call(overlap, to.data()), HasSubstr("overlap"));
    EXPECT_THAT(call(parts({4, 4}), from.data()), HasSubstr("sendbuff and recvbuff overlap"));
    EXPECT_THAT(call(parts({4, 4}), nullptr), HasSubstr("recvbuff is NULL"));
}

TEST_F(WithParts, EqualShardsFollowTheOrderThatMembersSet) {
    join(3);
    std::vector<pcclPeerId_t> order{id(2), id(0), id(1)};
    each([&](std::size_t i) {
        ASSERT_EQ(pcclSetMemberOrder(comms[i].get(), order.data(), order.size()), pcclSuccess);
        pcclShard_t shard{};
        EXPECT_EQ(pcclGetEqualShard(comms[i].get(), 10, &shard), pcclInvalidArgument);
        for (const pcclReduceAlgorithm_t algorithm : {pcclAlgorithmRing, pcclAlgorithmOneHop}) {
            for (const std::size_t each_part : {1U, 100U, 70'001U}) {
                ASSERT_EQ(pcclGetEqualShard(comms[i].get(), 3 * each_part, &shard), pcclSuccess);
                const std::size_t place = (i + 1) % 3;
                EXPECT_EQ(shard.rank, place);
                EXPECT_EQ(shard.first, place * each_part);
                EXPECT_EQ(shard.elements, each_part);
                std::vector<std::int64_t> whole(3 * each_part), part(each_part);
                for (std::size_t k = 0; k < whole.size(); ++k)
                    whole[k] = static_cast<std::int64_t>(k * (i + 1));
                const auto d = words(whole.size());
                pcclReduceOptions_t how{};
                (void)pcclReduceOptionsInit(&how);
                how.algorithm = algorithm;
                ASSERT_EQ(pcclReduceScatter(whole.data(), part.data(), &d, &shard, &how, comms[i].get(), nullptr), pcclSuccess)
                    << pcclGetLastError();
                ASSERT_EQ(pcclAllGather(part.data(), whole.data(), &d, &shard, &how, comms[i].get(), nullptr), pcclSuccess)
                    << pcclGetLastError();
                for (std::size_t k = 0; k < whole.size(); ++k)
                    ASSERT_EQ(whole[k], static_cast<std::int64_t>(k * 6));
            }
        }
    });
}

TEST_F(WithParts, DifferentOrdersAreNoticed) {
    join(2);
    each([&](std::size_t i) {
        const std::vector<pcclPeerId_t> order{id(i), id(1 - i)};
        ASSERT_EQ(pcclSetMemberOrder(comms[i].get(), order.data(), 2), pcclSuccess);
        pcclShard_t shard{};
        ASSERT_EQ(pcclGetEqualShard(comms[i].get(), 2, &shard), pcclSuccess);
        std::int64_t part = 1, whole[2];
        const auto d = words(2);
        EXPECT_EQ(pcclAllGather(&part, whole, &d, &shard, nullptr, comms[i].get(), nullptr), pcclInvalidUsage);
        EXPECT_THAT(pcclGetLastError(), HasSubstr("membership"));
    });
}

TEST_F(WithParts, CallForLostMembersFailsBeforeItMovesData) {
    join(3);
    pcclReduceOptions_t how{};
    (void)pcclReduceOptionsInit(&how);
    pcclShard_t shard{};
    ASSERT_EQ(pcclGetShard(comms[0].get(), 3, &shard), pcclSuccess);
    how.membership = shard.membership;
    const auto d = words(1);
    each([&](std::size_t i) {
        std::int64_t value = 1;
        EXPECT_EQ(pcclAllReduceWithOptions(&value, &value, &d, &how, comms[i].get(), nullptr), pcclSuccess) << pcclGetLastError();
        EXPECT_EQ(value, 3);
    });
    comms.pop_back();
    each([&](std::size_t i) {
        for (int attempt = 0; attempt < 3; ++attempt) {
            std::int64_t value = 1;
            EXPECT_EQ(pcclAllReduceWithOptions(&value, &value, &d, &how, comms[i].get(), nullptr), pcclRankConnectionLost);
            EXPECT_EQ(value, 1);
        }
    });
}

}  // namespace
}  // namespace pccl::itest
