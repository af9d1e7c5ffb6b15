// Buffers of many kernel calls, at any alignment: filled on the host, copied to the device together, and copied back together.
#pragma once

#include <algorithm>
#include <cstdint>
#include <cstdlib>
#include <cstring>
#include <memory>
#include <string>
#include <vector>

#include <gtest/gtest.h>

#include "device/device.h"

namespace pccl::device {

/// The device under test: the simulated one, or that of PCCL_CUDA_LIBRARY.
inline Driver &tested_driver() {
    setenv("PCCL_CUDA_LIBRARY", PCCL_SIMULATED_DEVICE, 0);
    std::string why;
    Driver *const found = driver(&why);
    if (found == nullptr) {
        ADD_FAILURE() << why;
        std::abort();
    }
    return *found;
}

/// PCCL_TEST_GPU, or 0.
inline int tested_device() {
    const char *const number = std::getenv("PCCL_TEST_GPU");
    return number ? std::stoi(number) : 0;
}

using Bytes = std::vector<std::uint8_t>;

class Arena {
public:
    explicit Arena(std::size_t bytes)
        : bytes_(bytes), device_(tested_driver().allocate(tested_device(), bytes).value()),
          host_(tested_driver().allocate_pinned(bytes).value()),
          queue_(std::move(tested_driver().make_queue(tested_device()).value())) {
        std::memset(host_.get(), kFill, bytes);
    }

    /// Returns the place of a buffer with these contents, `offset` bytes past a multiple of 64. A gap follows it.
    std::size_t add(const Bytes &contents, std::size_t offset) {
        const std::size_t at = used_ + offset;
        used_ = (at + contents.size() + kGap + 63) / 64 * 64;
        if (used_ > bytes_) {
            ADD_FAILURE() << "the arena is too small";
            std::abort();
        }
        if (!contents.empty()) std::memcpy(host_.get() + at, contents.data(), contents.size());
        return at;
    }
    void *at(std::size_t place) const { return device_.get() + place; }
    Queue &queue() { return *queue_; }

    void upload() { queue_->copy(device_.get(), host_.get(), bytes_); }
    /// Copies everything back, and empties the arena.
    void download() {
        queue_->copy(host_.get(), device_.get(), bytes_);
        const Status end = queue_->drain();
        ASSERT_TRUE(end) << end.what();
        back_.assign(reinterpret_cast<std::uint8_t *>(host_.get()), reinterpret_cast<std::uint8_t *>(host_.get()) + bytes_);
        std::memset(host_.get(), kFill, bytes_);
        used_ = 0;
    }

    /// Expects these contents at a place, and nothing written after them.
    void expect(std::size_t place, const Bytes &expected, const std::string &what) const {
        const auto *const found = back_.data() + place;
        const auto different = std::mismatch(expected.begin(), expected.end(), found).first - expected.begin();
        ASSERT_EQ(static_cast<std::size_t>(different), expected.size())
            << what << ": this byte differs, at an address that is " << place % 64 << " past a multiple of 64";
        ASSERT_TRUE(std::all_of(found + expected.size(), found + expected.size() + kGap, [](auto byte) { return byte == kFill; }))
            << what << " writes beyond the end";
    }

private:
    static constexpr std::size_t kGap = 16;
    static constexpr std::uint8_t kFill = 0xA5;
    std::size_t bytes_;
    std::size_t used_ = 0;
    Memory device_;
    Memory host_;
    std::unique_ptr<Queue> queue_;
    Bytes back_;
};

}  // namespace pccl::device
