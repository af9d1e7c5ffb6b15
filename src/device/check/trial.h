// Runs kernels on a device and on the host, with the same buffers, and compares all bytes afterwards.
//
// The buffers of many cases lie in one arena, at any alignment and with gaps between them, so a write beyond a buffer is a
// difference too. The first failure ends the trial: later cases are ignored. One thread.
#pragma once

#include <cstddef>
#include <cstdint>
#include <functional>
#include <memory>
#include <optional>
#include <random>
#include <string>
#include <vector>

#include "base/time.h"
#include "device/device.h"

namespace pccl::device {

using Bytes = std::vector<std::byte>;

class Trial {
public:
    /// The arena, on the device and in pinned memory. The buffers of one case must fit into half of it.
    struct Arena {
        Memory device, pinned;
        std::size_t bytes = 0;
    };
    /// Makes the calls of one case. A buffer is at `arena` plus its place.
    using Case = std::function<void(Kernels &kernels, std::byte *arena)>;

    /// The first case that has not passed.
    struct Failure {
        std::string name;
        /// It continues a sentence that begins with the name.
        std::string what;
        bool is_of_kernel = false;
        /// It is true for a wrong result, and false for an error of the device or for work that has not ended.
        bool is_wrong = false;
    };

    /// `limit`: of the time for one case.
    Trial(std::unique_ptr<Queue> queue, Arena arena, Duration limit);

    std::mt19937_64 &random() { return random_; }
    /// Returns the place of a buffer with these contents, at a random multiple of `alignment`.
    std::size_t input(const Bytes &contents, std::size_t alignment = 1);
    std::size_t output(std::size_t bytes, std::size_t alignment = 1) { return input(Bytes(bytes, kFill), alignment); }
    /// Adds a case, which uses the buffers that were added since the last one.
    void add(std::string name, Case calls);

    /// Checks that `other`, a queue of the same device, waits for this trial's queue while that is late.
    void check_streams(std::unique_ptr<Queue> other);

    /// Runs the remaining cases. The error names the first case that has failed, differed or not ended.
    Status finish();
    const std::optional<Failure> &failure() const { return failure_; }

private:
    static constexpr std::byte kFill{0xA5};
    struct Added {
        std::string name;
        Case calls;
        std::size_t end;  ///< of its buffers
    };
    /// Everything that work on the device uses. It is never freed if that work does not end.
    struct Used {
        Arena arena;
        std::unique_ptr<Queue> queue, other;
    };

    void run();
    bool await(Queue &queue, const std::string &name, bool is_of_kernel = false);

    std::unique_ptr<Used> used_;
    const Duration limit_;
    std::mt19937_64 random_{4711};  // NOLINT(cert-msc*): every process runs the same cases
    Bytes on_host_;
    std::vector<Added> added_;
    std::optional<Failure> failure_;
};

}  // namespace pccl::device
