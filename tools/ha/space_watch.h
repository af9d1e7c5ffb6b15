// Warns before the store reaches its quota, at which it refuses all writes and the run has no leader.
//
// A thread of its own asks the store, so that a slow answer delays neither the master nor the renewal of its lease.
#pragma once

#include <atomic>
#include <cstdint>
#include <memory>
#include <string>
#include <thread>

#include "ha/store.h"

namespace pccl::tools {

/// Decides on the warnings: one at half of the quota, one at three quarters and one at nine tenths. Pure.
class SpaceWarnings {
public:
    /// "": there is nothing new to report.
    std::string about(const StoreSpace &space);

private:
    std::ptrdiff_t level_ = 0;  ///< the number of those marks that the last size had reached
};

class SpaceWatch {
public:
    explicit SpaceWatch(std::unique_ptr<Store> store) : store_(std::move(store)) {}
    ~SpaceWatch();
    SpaceWatch(const SpaceWatch &) = delete;
    SpaceWatch &operator=(const SpaceWatch &) = delete;

    void start();
    /// Any thread. The store is asked earlier if much is written.
    void note_written(std::size_t bytes) { written_ += bytes; }

private:
    void run();

    const std::unique_ptr<Store> store_;
    std::atomic<std::uint64_t> written_ = 0;  ///< since the last question
    std::atomic<bool> ends_ = false;
    std::thread thread_;
};

}  // namespace pccl::tools
