// Copies the rest of a snapshot (train/checkpoint/snapshot.h) on a thread of its own.
//
// The copy begins at once and needs no lock of Python, so the trainer never waits for a program that has dropped or forgotten it.
#pragma once

#include <future>
#include <string>
#include <utility>

#include <nanobind/nanobind.h>

#include "base/threads.h"
#include "train/checkpoint/snapshot.h"

namespace pccl_python {

class OuterCopy {
public:
    explicit OuterCopy(pccl::train::SnapshotRest rest) {
        std::promise<std::string> failure;
        failure_ = failure.get_future().share();
        pccl::start_without_signals([rest = std::move(rest), failure = std::move(failure)]() mutable {
            std::string what;
            try {
                what = rest().what();
            } catch (const std::exception &error) {
                what = error.what();
            }
            rest = nullptr;
            failure.set_value(std::move(what));
        }).detach();
    }
    OuterCopy(const OuterCopy &) = delete;
    OuterCopy &operator=(const OuterCopy &) = delete;
    /// The child of a fork has no thread to wait for.
    ~OuterCopy() {
        if (process_ == pccl::sys::process_id()) failure_.wait();
    }

    /// Keeps the owner of the memory that the copy writes.
    void keep(nanobind::object owner) { owner_ = std::move(owner); }
    /// Waits for the end of the copy, and returns why it has failed, or an empty text. Any thread.
    std::string wait() const { return std::shared_future(failure_).get(); }

private:
    const int process_ = pccl::sys::process_id();
    std::shared_future<std::string> failure_;
    nanobind::object owner_;
};

}  // namespace pccl_python
