// The sparse all-reduce. The peers are threads of this process.
#include "harness/thread_world.h"

#include <gmock/gmock.h>

#include <algorithm>
#include <cmath>
#include <latch>
#include <limits>
#include <random>

namespace pccl::itest {
namespace {

using ::testing::HasSubstr;
using Floats = std::vector<float>;

Floats normal_values(std::size_t count, std::size_t peer) {
    std::mt19937_64 random(peer + 1);
    std::normal_distribution<float> normal;
    Floats x(count);
    std::ranges::generate(x, [&] { return normal(random); });
    return x;
}

pcclSparseDescriptor_t described(std::size_t count, pcclSparseValues_t values, pcclSparseMerge_t merge, std::uint32_t keep = 64) {
    return {count, 5, keep, values, merge};
}

class Sparse : public ThreadWorld {
protected:
    pcclResult_t call(std::size_t i, const pcclSparseInput_t &input, Floats &recv, const pcclSparseDescriptor_t &d) const {
        return pcclSparseAllReduce(&input, recv.data(), &d, comms[i].get(), nullptr);
    }
};

TEST_F(Sparse, GivesAllPeersTheMergeOfWhatTheySent) {
    for (const std::size_t peers : {2U, 5U}) {
        comms.clear();
        join(peers);
        for (const std::size_t count : {1U, 4097U, 300'001U}) {
            for (int format = pcclSparseFloat; format <= pcclSparse2Bits; ++format) {
                for (int merge = pcclSparseSum; merge <= pcclSparseMeanOfSenders; ++merge) {
                    std::vector<Floats> sent(peers), results(peers);
                    each([&](std::size_t i) {
                        const Floats x = normal_values(count, i);
                        Floats residual(count);
                        results[i] = Floats(count, std::numeric_limits<float>::quiet_NaN());
                        const auto d = described(count, pcclSparseValues_t(format), pcclSparseMerge_t(merge));
                        ASSERT_EQ(call(i, {x.data(), nullptr, 0, residual.data()}, results[i], d), pcclSuccess)
                            << pcclGetLastError();
                        sent[i] = x;
                        for (std::size_t k = 0; k < count; ++k)
                            sent[i][k] -= residual[k];
                    });
                    const float tolerance = format == pcclSparseFloat ? 1e-5F : format == pcclSparseFloat16 ? 3e-3F : 1.0F;
                    for (std::size_t k = 0; k < count; ++k) {
                        float sum = 0.0F, senders = 0.0F;
                        for (const Floats &x : sent) {
                            sum += x[k];
                            senders += std::fabs(x[k]) > 1e-4F ? 1.0F : 0.0F;
                        }
                        if (merge == pcclSparseMeanOfAll) sum /= static_cast<float>(peers);
                        if (merge == pcclSparseMeanOfSenders) sum /= std::max(senders, 1.0F);
                        ASSERT_NEAR(results[0][k], sum, tolerance) << "element " << k << ", format " << format;
                    }
                    for (std::size_t i = 1; i < peers; ++i)
                        ASSERT_EQ(results[i], results[0]) << "peer " << i;
                }
            }
        }
    }
}

/// With all elements and without rounding, it is an all-reduce.
TEST_F(Sparse, EqualsAnAllReduceToTheBitIfAllElementsAreSent) {
    join(2);
    constexpr std::size_t kCount = 100'003;
    each([&](std::size_t i) {
        const Floats x = normal_values(kCount, i);
        Floats sparse(kCount), dense(kCount);
        ASSERT_EQ(call(i, {x.data(), nullptr, 0, nullptr}, sparse, described(kCount, pcclSparseFloat, pcclSparseMeanOfAll, 4096)),
                  pcclSuccess);
        pcclReduceDescriptor_t d{};
        d.count = kCount;
        d.op = pcclAvg;
        d.src_descriptor.datatype = pcclFloat;
        ASSERT_EQ(pcclAllReduce(x.data(), dense.data(), &d, comms[i].get(), nullptr), pcclSuccess);
        EXPECT_EQ(sparse, dense);
    });
}

TEST_F(Sparse, RunsInTheBackgroundWithListedElements) {
    join(3);
    each([&](std::size_t i) {
        constexpr std::size_t kCount = 1'000'000;
        std::vector<Floats> results(4, Floats(kCount));
        std::vector<pcclAsyncReduceOp_t> handles(results.size());
        const Floats values{1.0F, 2.0F};
        for (std::size_t k = 0; k < results.size(); ++k) {
            const std::vector<std::uint64_t> positions{k, 999'990 + i};
            auto d = described(kCount, pcclSparseFloat, pcclSparseSum);
            d.tag = k;
            const pcclSparseInput_t input{values.data(), positions.data(), 2, nullptr};
            ASSERT_EQ(pcclSparseAllReduceAsync(&input, results[k].data(), &d, comms[i].get(), &handles[k]), pcclSuccess);
        }
        for (std::size_t k = 0; k < results.size(); ++k) {
            pcclReduceReport_t report{};
            tools::require("pcclReduceReportInit", pcclReduceReportInit(&report));
            ASSERT_EQ(pcclAwaitAsyncReduceWithReport(&handles[k], &report), pcclSuccess) << pcclGetLastError();
            EXPECT_EQ(report.world_size, 3U);
            EXPECT_LT(report.tx_bytes, 10'000U);
            EXPECT_EQ(results[k][k], 3.0F);
            EXPECT_EQ(results[k][999'992], 2.0F);
            EXPECT_EQ(std::ranges::count(results[k], 0.0F), static_cast<std::ptrdiff_t>(kCount - 4));
        }
    });
}

TEST_F(Sparse, TrafficStopsToGrowWithThePeers) {
    constexpr std::size_t kCount = 1 << 20;
    std::uint64_t before = kCount;
    for (const std::size_t peers : {2U, 4U, 8U, 16U}) {
        comms.clear();
        join(peers);
        std::vector<std::uint64_t> sent(peers);
        each([&](std::size_t i) {
            const Floats x = normal_values(kCount, i);
            Floats result(kCount);
            pcclReduceReport_t report{};
            tools::require("pcclReduceReportInit", pcclReduceReportInit(&report));
            const auto d = described(kCount, pcclSparse2Bits, pcclSparseMeanOfAll);
            const pcclSparseInput_t input{x.data(), nullptr, 0, nullptr};
            ASSERT_EQ(pcclSparseAllReduce(&input, result.data(), &d, comms[i].get(), &report), pcclSuccess);
            sent[i] = report.tx_bytes;
        });
        const std::uint64_t most = std::ranges::max(sent);
        std::printf("%zu peers: %.3f bits per element\n", peers, 8.0 * static_cast<double>(most) / kCount);
        EXPECT_LT(most, kCount * 9 / 16) << "half a byte for each element, and headers";
        EXPECT_LT(static_cast<double>(most), 2.4 * static_cast<double>(before));
        before = most;
    }
}

TEST_F(Sparse, RefusesInvalidArguments) {
    join(2);
    Floats x(100), recv(100), other(100);
    const auto d = described(100, pcclSparseFloat, pcclSparseSum);
    const std::vector<std::uint64_t> positions{3, 2};
    const auto refused = [&](const pcclSparseInput_t &input, pcclSparseDescriptor_t what, float *to) {
        EXPECT_EQ(pcclSparseAllReduce(&input, to, &what, comms[0].get(), nullptr), pcclInvalidArgument);
        return std::string(pcclGetLastError());
    };
    const pcclSparseInput_t plain{x.data(), nullptr, 0, nullptr};
    EXPECT_THAT(refused(plain, described(0, pcclSparseFloat, pcclSparseSum), recv.data()), HasSubstr("count is 0"));
    EXPECT_THAT(refused(plain, {100, 5, 64, pcclSparseValues_t(4), pcclSparseSum}, recv.data()), HasSubstr("values is 4"));
    EXPECT_THAT(refused(plain, described(100, pcclSparseFloat, pcclSparseMerge_t(3)), recv.data()), HasSubstr("merge is 3"));
    EXPECT_THAT(refused(plain, described(100, pcclSparseFloat, pcclSparseSum, 4097), recv.data()), HasSubstr("keep is 4097"));
    EXPECT_THAT(refused(plain, d, nullptr), HasSubstr("recvbuff is NULL"));
    EXPECT_THAT(refused(plain, d, x.data()), HasSubstr("overlaps"));
    EXPECT_THAT(refused({x.data(), nullptr, 0, recv.data()}, d, recv.data()), HasSubstr("overlaps"));
    EXPECT_THAT(refused({x.data(), positions.data(), 2, nullptr}, d, recv.data()), HasSubstr("positions[1] is 2 after 3"));
    EXPECT_THAT(refused({x.data(), positions.data(), 1, nullptr}, described(3, pcclSparseFloat, pcclSparseSum), recv.data()),
                HasSubstr("has 3 elements"));
    EXPECT_THAT(refused({nullptr, positions.data(), 2, nullptr}, d, recv.data()), HasSubstr("values is NULL"));
    // Nothing was sent, so the next call of all members succeeds.
    each([&](std::size_t i) { EXPECT_EQ(call(i, plain, i == 0 ? recv : other, d), pcclSuccess) << pcclGetLastError(); });
}

TEST_F(Sparse, FailsAtAllPeersIfAValueIsNotFinite) {
    join(3);
    each([&](std::size_t i) {
        Floats x = normal_values(10'000, i), recv(10'000);
        if (i == 1) x[9'000] = std::numeric_limits<float>::infinity();
        const Floats before = x;
        const auto d = described(10'000, pcclSparse2Bits, pcclSparseSum);
        EXPECT_EQ(call(i, {x.data(), nullptr, 0, x.data()}, recv, d), pcclInvalidArgument);
        EXPECT_THAT(pcclGetLastError(), HasSubstr("element 9000"));
        EXPECT_EQ(x, before);
        x[9'000] = 0.0F;
        EXPECT_EQ(call(i, {x.data(), nullptr, 0, x.data()}, recv, d), pcclSuccess) << pcclGetLastError();
    });
}

TEST_F(Sparse, FailsIfMembersPassDifferentFormats) {
    join(2);
    each([&](std::size_t i) {
        const Floats x(100, 1.0F);
        Floats recv(100);
        const auto d = described(100, i == 0 ? pcclSparseFloat : pcclSparse2Bits, pcclSparseSum);
        EXPECT_EQ(call(i, {x.data(), nullptr, 0, nullptr}, recv, d), pcclInvalidUsage);
        EXPECT_THAT(pcclGetLastError(), HasSubstr("values as float32"));
    });
}

TEST_F(Sparse, RepeatsAfterALossWithUnchangedInputs) {
    join(4);
    std::vector<Floats> results(4);
    each([&](std::size_t i) {
        if (i == 3) return tools::require("pcclDisconnect", pcclDisconnect(comms[i].get()));
        Floats x = normal_values(500'000, i), recv(x.size());
        const Floats before = x;
        const auto d = described(x.size(), pcclSparse2Bits, pcclSparseMeanOfAll);
        pcclResult_t result = pcclRankConnectionLost;
        while ((result = call(i, {x.data(), nullptr, 0, x.data()}, recv, d)) == pcclRankConnectionLost)
            EXPECT_EQ(x, before);
        EXPECT_EQ(result, pcclSuccess) << pcclGetLastError();
        EXPECT_NE(x, before);
        results[i] = recv;
    });
    EXPECT_EQ(results[0], results[1]);
    EXPECT_EQ(results[0], results[2]);
}

TEST_F(Sparse, RepairGivesTheSumOfTheSurvivors) {
    for (const std::size_t survivors : {1U, 3U}) {
        comms.clear();
        join(survivors + 1);
        std::latch launched(static_cast<std::ptrdiff_t>(survivors));
        each([&](std::size_t i) {
            if (i == survivors) {
                launched.wait();
                return tools::require("pcclDisconnect", pcclDisconnect(comms[i].get()));
            }
            Floats x(4000, 1.0F), recv(x.size());
            const auto d = described(x.size(), pcclSparseFloat, pcclSparseSum, 4096);
            const pcclSparseInput_t input{x.data(), nullptr, 0, x.data()};
            pcclReduceOptions_t options;
            pcclReduceOptionsInit(&options);
            options.on_peer_loss = pcclLossPolicyRepair;
            pcclAsyncReduceOp_t handle;
            EXPECT_EQ(pcclSparseAllReduceAsyncWithOptions(&input, recv.data(), &d, &options, comms[i].get(), &handle),
                      pcclSuccess);
            launched.count_down();
            ASSERT_EQ(pcclAwaitAsyncReduce(&handle, nullptr), pcclSuccess) << pcclGetLastError();
            EXPECT_EQ(recv, Floats(x.size(), static_cast<float>(survivors)));
            EXPECT_EQ(x, Floats(x.size()));
        });
    }
}

}  // namespace
}  // namespace pccl::itest
