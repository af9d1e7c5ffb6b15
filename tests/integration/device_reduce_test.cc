// Reduces of device memory under faults: allocations and devices that fail, aborts and ends with copies in flight, streams that
// are late. The whole matrix of types and operators, kills and repairs runs in the other tests with PCCL_TEST_DEVICE
// (CMakeLists.txt).
//
// The peers are threads of this process, which shares the simulated device with them.
#include "harness/device_world.h"

#include <pccl/exchange.h>

#include <gmock/gmock.h>
#include <gtest/gtest.h>

#include <algorithm>
#include <atomic>
#include <chrono>
#include <cstdlib>
#include <functional>
#include <future>
#include <random>
#include <thread>
#include <vector>

namespace pccl::itest {
namespace {

using std::chrono::milliseconds;
using ::testing::HasSubstr;

constexpr std::size_t kCount = 1 << 20;  ///< 4 MiB of floats: several chunks for each member

pcclReduceDescriptor_t sum_of(std::size_t count, std::uint64_t tag = 1) {
    pcclReduceDescriptor_t d{};
    d.count = count;
    d.tag = tag;
    d.src_descriptor.datatype = pcclFloat;
    return d;
}

pcclReduceOptions_t defaults() {
    pcclReduceOptions_t options{};
    tools::require("pcclReduceOptionsInit", pcclReduceOptionsInit(&options));
    return options;
}

pcclReduceOptions_t on_device() {
    pcclReduceOptions_t options = defaults();
    options.reduce_on = pcclReduceOnDevice;
    return options;
}

/// How much a figure of the simulated device has grown since this object was made.
struct Growth {
    pccl_sim_figure_t figure;
    std::uint64_t before = pccl_sim_figure(figure);

    std::uint64_t operator()() const { return pccl_sim_figure(figure) - before; }
};

struct Outcome {
    pcclResult_t code = pcclSuccess;
    std::string why;
    pcclReduceReport_t report{};
};

class DeviceReduce : public DeviceWorld {
protected:
    Outcome reduce(std::size_t i, const void *send, void *receive, const pcclReduceDescriptor_t &d,
                   const pcclReduceOptions_t &options = defaults()) {
        Outcome outcome;
        tools::require("pcclReduceReportInit", pcclReduceReportInit(&outcome.report));
        outcome.code = pcclAllReduceWithOptions(send, receive, &d, &options, comms[i].get(), &outcome.report);
        if (outcome.code != pcclSuccess) outcome.why = pcclGetLastError();
        return outcome;
    }
};

TEST_F(DeviceReduce, RefusesBuffersInDifferentMemory) {
    join(1);
    DeviceArray first(16), second(16, 0, 1);
    std::vector<float> host(16);
    const auto mixed = reduce(0, first.get(), host.data(), sum_of(16));
    EXPECT_EQ(mixed.code, pcclInvalidArgument);
    EXPECT_THAT(mixed.why, HasSubstr("sendbuff is in the memory of device 0 and recvbuff is in host memory"));
    EXPECT_EQ(reduce(0, first.get(), second.get(), sum_of(16)).code, pcclInvalidArgument);
    auto ordered = defaults();
    ordered.stream_ordered = true;
    EXPECT_THAT(reduce(0, first.get(), first.get(), sum_of(16), ordered).why, HasSubstr("options->stream is NULL"));
}

TEST_F(DeviceReduce, PinnedMemoryCountsAsHostMemory) {
    join(2);
    each([&](std::size_t i) {
        void *const pinned = pccl_sim_allocate(-1, kCount * sizeof(float));
        auto *const values = static_cast<float *>(pinned);
        std::fill_n(values, kCount, static_cast<float>(i + 1));
        const auto outcome = reduce(i, pinned, pinned, sum_of(kCount));
        EXPECT_EQ(outcome.code, pcclSuccess) << outcome.why;
        EXPECT_EQ(outcome.report.device_copy_bytes, 0u);
        EXPECT_EQ(values[kCount - 1], 3);
        pccl_sim_free(pinned);
    });
}

TEST_F(DeviceReduce, ReportsTheProcessorAndTheCopiedBytes) {
    join(2);
    each([&](std::size_t i) {
        DeviceArray send(kCount, 1), receive(kCount);
        constexpr double kBytes = kCount * sizeof(float);
        for (const auto on : {pcclReduceOnHost, pcclReduceOnDevice}) {
            auto options = defaults();
            options.reduce_on = on;
            const auto outcome = reduce(i, send.get(), receive.get(), sum_of(kCount), options);
            EXPECT_EQ(outcome.code, pcclSuccess) << outcome.why;
            EXPECT_EQ(outcome.report.reduced_on, on);
            EXPECT_EQ(receive.wrong(2), 0u);
        }
        auto packed = sum_of(kCount);
        packed.quantization_options = {pcclUint8, pcclQuantMinMax};
        const auto outcome = reduce(i, send.get(), receive.get(), packed);
        EXPECT_EQ(outcome.report.reduced_on, pcclReduceOnDevice);
        // A contribution, a partial result, the final values of one half sent, and those of the other received: half a buffer
        // each.
        EXPECT_LT(static_cast<double>(outcome.report.device_copy_bytes), 0.3 * 2 * kBytes) << "a quarter, and the ranges";
    });
}

TEST_F(DeviceReduce, FailedAllocationIsAnErrorOfThatCallOnly) {
    join(2);
    std::atomic<bool> failed{false};
    each([&](std::size_t i) {
        DeviceArray values(kCount, 1);
        if (i == 0) {
            for (const auto step : {pccl_sim_pinned_allocation, pccl_sim_allocation}) {
                pccl_sim_fail_next(step, 0);
                const auto outcome = reduce(i, values.get(), values.get(), sum_of(kCount), on_device());
                EXPECT_NE(outcome.code, pcclSuccess);
                EXPECT_THAT(outcome.why, HasSubstr("memory"));
                EXPECT_EQ(values.wrong(1), 0u);
            }
            pccl_sim_fail_next(pccl_sim_pinned_allocation, 0);  // One member then works on chunks.
            failed = true;
        }
        while (!failed)
            std::this_thread::sleep_for(milliseconds(1));
        const auto outcome = reduce(i, values.get(), values.get(), sum_of(kCount));
        EXPECT_EQ(outcome.code, pcclSuccess) << outcome.why;
        EXPECT_EQ(values.wrong(2), 0u);
    });
}

/// Every step of an operation fails once, in turn. The other member loses the operation, and the next call succeeds.
TEST_F(DeviceReduce, FailedDeviceEndsTheOperationAtAllMembers) {
    join(2);
    for (const auto &quantization : {pcclQuantizationOptions_t{}, {pcclUint8, pcclQuantMinMax}}) {
        for (int step = 0; step < 12; ++step) {
            SCOPED_TRACE("step " + std::to_string(step));
            std::atomic<int> failures{0};
            pccl_sim_fail_next(pccl_sim_work, step);
            each([&](std::size_t i) {
                DeviceArray send(kCount, 1), receive(kCount);
                auto d = sum_of(kCount);
                d.quantization_options = quantization;
                Outcome outcome = reduce(i, send.get(), receive.get(), d, on_device());
                if (outcome.code == pcclInternalError) {
                    ++failures;
                    EXPECT_THAT(outcome.why, HasSubstr("a test made this work fail"));
                } else {
                    EXPECT_EQ(outcome.code, pcclRankConnectionLost) << outcome.why;
                }
                EXPECT_EQ(send.wrong(1), 0u);
                outcome = reduce(i, send.get(), receive.get(), d);
                EXPECT_EQ(outcome.code, pcclSuccess) << outcome.why;
                EXPECT_EQ(receive.wrong(2), 0u);
            });
            EXPECT_EQ(failures, 1);
        }
    }
}

/// The two members make two copies each: that of the input, and that of the result.
TEST_F(DeviceReduce, FailedCopyOfAWholeBufferIsNamed) {
    join(2);
    for (int step = 0; step < 4; ++step) {
        SCOPED_TRACE("step " + std::to_string(step));
        const bool is_committed = step >= 2;
        std::atomic<int> failures{0};
        pccl_sim_fail_next(pccl_sim_work, step);
        each([&](std::size_t i) {
            DeviceArray values(kCount, 1);
            const Outcome outcome = reduce(i, values.get(), values.get(), sum_of(kCount));
            if (outcome.code == pcclInternalError) {
                ++failures;
                EXPECT_THAT(outcome.why, HasSubstr("a test made this work fail"));
                EXPECT_EQ(outcome.why.find("must not be repeated") != std::string::npos, is_committed);
            } else {
                EXPECT_EQ(outcome.code, is_committed ? pcclSuccess : pcclRankConnectionLost) << outcome.why;
            }
            EXPECT_EQ(values.wrong(outcome.code == pcclSuccess ? 2 : 1), 0u);
        });
        EXPECT_EQ(failures, 1);
    }
}

TEST_F(DeviceReduce, PlainSumNeedsTwoCopiesAndNoMemoryOfTheDevice) {
    join(2);
    DeviceArray values[] = {DeviceArray(kCount, 1), DeviceArray(kCount, 2)};
    const Growth to_host{pccl_sim_copies_to_host}, to_device{pccl_sim_copies_to_device}, launches{pccl_sim_launches};
    pccl_sim_fail_next(pccl_sim_allocation, 0);
    each([&](std::size_t i) {
        const Outcome outcome = reduce(i, values[i].get(), values[i].get(), sum_of(kCount));
        EXPECT_EQ(outcome.code, pcclSuccess) << outcome.why;
        EXPECT_EQ(outcome.report.device_copy_bytes, 2 * kCount * sizeof(float));
        EXPECT_EQ(values[i].wrong(3), 0u);
    });
    pccl_sim_fail_next(pccl_sim_allocation, -1);
    EXPECT_EQ(to_host(), 2u);
    EXPECT_EQ(to_device(), 2u);
    EXPECT_EQ(launches(), 0u);
}

TEST_F(DeviceReduce, OverlappingCallsAreRefusedAlthoughTheirCopiesAreApart) {
    join(2);
    DeviceArray values(kCount, 1);
    // The call whose copy ends last is refused. The other one waits for the second member until the abort.
    const auto call = [&](std::uint64_t tag) {
        const Outcome outcome = reduce(0, values.get(), values.get(), sum_of(kCount, tag));
        EXPECT_NE(outcome.code, pcclSuccess);
        pcclAbort(comms[0].get());
        return outcome.why;
    };
    auto first = std::async(std::launch::async, call, 1);
    const std::string second = call(2);
    EXPECT_THAT(first.get() + second, HasSubstr("overlap"));
    EXPECT_EQ(values.wrong(1), 0u);
}

TEST_F(DeviceReduce, LaunchOnTheBufferOfACallThatIsNotAwaitedFails) {
    join(2);
    each([&](std::size_t i) {
        DeviceArray values(kCount, 1);
        pcclAsyncReduceOp_t first{}, second{};
        const auto whole = sum_of(kCount), part = sum_of(16, 2);
        ASSERT_EQ(pcclAllReduceAsync(values.get(), values.get(), &whole, comms[i].get(), &first), pcclSuccess);
        EXPECT_NE(pcclAllReduceAsync(values.get(), values.get(), &part, comms[i].get(), &second), pcclSuccess);
        EXPECT_EQ(values.wrong(pcclAwaitAsyncReduce(&first, nullptr) == pcclSuccess ? 2 : 1), 0u);
    });
}

/// A launch for each step on a chunk would make 96 for each member.
TEST_F(DeviceReduce, LateKernelsOfQuantizedChunksShareLaunches) {
    constexpr std::size_t kMany = 32 * kCount;
    join(2);
    pccl_sim_delay_kernels(20'000);
    const Growth launches{pccl_sim_launches};
    each([&](std::size_t i) {
        DeviceArray values(kMany, 1);
        auto descriptor = sum_of(kMany);
        descriptor.quantization_options = {pcclInt8, pcclQuantBlockScale};
        auto options = defaults();
        options.algorithm = pcclAlgorithmRing;
        const Outcome outcome = reduce(i, values.get(), values.get(), descriptor, options);
        EXPECT_EQ(outcome.code, pcclSuccess) << outcome.why;
        EXPECT_EQ(values.wrong(values.read().front()), 0u);
        EXPECT_NEAR(values.read().front(), 2, 0.02);
    });
    pccl_sim_delay_kernels(0);
    EXPECT_LE(launches(), 2 * 32u);
}

/// The root has nothing to receive, so it has finished its part before its device reads the input.
TEST_F(DeviceReduce, FailedDeviceOfARootEndsTheBroadcast) {
    join(2);
    pcclPeerId_t root{};
    tools::require("pcclGetPeerId", pcclGetPeerId(comms[0].get(), &root));
    for (const auto &[algorithm, count] :
         {std::pair(pcclAlgorithmTree, kCount / 1000), {pcclAlgorithmOneHop, kCount / 10}, {pcclAlgorithmRing, kCount / 10}}) {
        SCOPED_TRACE(algorithm);
        DeviceArray at_root(count, 1);
        std::vector<float> at_other(count);
        pccl_sim_fail_next(pccl_sim_work, 0);
        each([&, algorithm = algorithm](std::size_t i) {
            auto options = defaults();
            options.algorithm = algorithm;
            const auto descriptor = sum_of(at_other.size());
            void *const buffer = i == 0 ? static_cast<void *>(at_root.get()) : at_other.data();
            EXPECT_EQ(pcclBroadcast(buffer, buffer, &descriptor, &root, &options, comms[i].get(), nullptr),
                      i == 0 ? pcclInternalError : pcclRankConnectionLost);
        });
    }
}

TEST_F(DeviceReduce, AbortRestoresBuffersWithCopiesInFlight) {
    join(2);
    std::mt19937 random(7);
    for (int round = 0; round < 30; ++round) {
        const auto wait = std::chrono::microseconds(random() % 6000);
        std::thread aborter([&] {
            std::this_thread::sleep_for(wait);  // the time of the abort is random on purpose
            EXPECT_EQ(pcclAbort(comms[0].get()), pcclSuccess);
        });
        each([&](std::size_t i) {
            DeviceArray values(kCount, 1);
            const auto outcome = reduce(i, values.get(), values.get(), sum_of(kCount), round % 2 == 0 ? defaults() : on_device());
            if (outcome.code != pcclSuccess) {
                EXPECT_EQ(outcome.code, pcclRankConnectionLost) << outcome.why;
            }
            EXPECT_EQ(values.wrong(outcome.code == pcclSuccess ? 2 : 1), 0u) << "round " << round;
        });
        aborter.join();
        each([&](std::size_t i) {  // both continue together
            DeviceArray values(16, 1);
            while (reduce(i, values.get(), values.get(), sum_of(16)).code != pcclSuccess) {
            }
        });
    }
}

TEST_F(DeviceReduce, DestroyedCommunicatorUsesNoBuffer) {
    for (int round = 0; round < 10; ++round) {
        comms.clear();
        join(2);
        std::vector<std::unique_ptr<DeviceArray>> buffers;
        for (const auto &comm : comms) {
            for (std::uint64_t tag = 0; tag < 3; ++tag) {
                buffers.push_back(std::make_unique<DeviceArray>(kCount, 1));
                const auto d = sum_of(kCount, tag);
                pcclAsyncReduceOp_t handle{};
                ASSERT_EQ(pcclAllReduceAsync(buffers.back()->get(), buffers.back()->get(), &d, comm.get(), &handle), pcclSuccess);
            }
        }
        std::this_thread::sleep_for(std::chrono::microseconds(400 * round));
        comms.clear();
        buffers.clear();  // a copy that still ran would access freed memory, which ends this process
    }
}

TEST_F(DeviceReduce, LateStreamDelaysNoLaunchAndCanBeAborted) {
    join(2);
    DeviceArray slow(kCount), other(kCount, 1);
    const std::vector<float> input(kCount, 1);
    void *const stream = pccl_sim_stream_create();
    pccl_sim_stream_write(stream, slow.get(), input.data(), kCount * sizeof(float), 2000000);
    auto options = defaults();
    options.stream = stream;
    const auto d = sum_of(kCount);
    pcclAsyncReduceOp_t handle{};
    const auto begin = std::chrono::steady_clock::now();
    ASSERT_EQ(pcclAllReduceAsyncWithOptions(slow.get(), slow.get(), &d, &options, comms[0].get(), &handle), pcclSuccess);
    EXPECT_EQ(pcclAbort(comms[0].get()), pcclSuccess);
    EXPECT_EQ(pcclAwaitAsyncReduce(&handle, nullptr), pcclRankConnectionLost);
    EXPECT_LT(std::chrono::steady_clock::now() - begin, milliseconds(1800)) << "the calls waited for the stream";
    each([&](std::size_t i) {  // the operation was never posted, so the next call of the other member meets this one
        DeviceArray &values = i == 0 ? slow : other;
        Outcome outcome;
        do {  // the abort can still reach this call
            outcome = reduce(i, values.get(), values.get(), d, i == 0 ? options : defaults());
        } while (outcome.code == pcclRankConnectionLost);
        EXPECT_EQ(outcome.code, pcclSuccess) << outcome.why;
        EXPECT_EQ(values.wrong(2), 0u);
    });
    pccl_sim_stream_destroy(stream);
}

TEST_F(DeviceReduce, PinnedMemoryStaysWithinItsLimit) {
    constexpr std::uint64_t kPinned = 20 << 20;  // Half of it holds the whole buffers of one operation.
    const std::uint64_t before = pccl_sim_figure(pccl_sim_pinned_bytes);
    join(2, kPinned);
    each([&](std::size_t i) {
        constexpr std::uint64_t kOperations = 8;
        std::vector<std::unique_ptr<DeviceArray>> buffers;
        std::vector<pcclAsyncReduceOp_t> handles(kOperations);
        for (std::uint64_t tag = 0; tag < kOperations; ++tag) {
            buffers.push_back(std::make_unique<DeviceArray>(kCount, static_cast<float>(tag + i)));
            const auto d = sum_of(kCount, tag);
            void *const values = buffers.back()->get();
            EXPECT_EQ(pcclAllReduceAsync(values, values, &d, comms[i].get(), &handles[tag]), pcclSuccess);
        }
        for (std::uint64_t tag = 0; tag < kOperations; ++tag) {
            EXPECT_EQ(pcclAwaitAsyncReduce(&handles[tag], nullptr), pcclSuccess) << pcclGetLastError();
            EXPECT_EQ(buffers[tag]->wrong(static_cast<float>(2 * tag + 1)), 0u);
        }
    });
    EXPECT_EQ(pccl_sim_figure(pccl_sim_pinned_bytes) - before, 2 * kPinned);
}

TEST_F(DeviceReduce, NonFiniteInputFailsAtAllMembers) {
    join(2);
    each([&](std::size_t i) {
        DeviceArray values(kCount, 1);
        auto options = defaults();
        options.check_finite = true;
        if (i == 1) {
            auto input = values.read();
            input[kCount / 2] = std::numeric_limits<float>::infinity();
            EXPECT_EQ(pccl_sim_write(values.get(), input.data(), kCount * sizeof(float)), 0);
        }
        const auto outcome = reduce(i, values.get(), values.get(), sum_of(kCount), options);
        EXPECT_EQ(outcome.code, pcclInvalidArgument);
        EXPECT_THAT(outcome.why, HasSubstr("element " + std::to_string(kCount / 2)));
    });
}

}  // namespace
}  // namespace pccl::itest
