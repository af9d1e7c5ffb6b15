// Counts the passes over the parameters (*visits*) that are queued on a GPU, by the step that has queued them. Any thread.
//
// Guarantee: either all visits of a step run, or none does. A step that the device has not reached can be *withdrawn*.
#pragma once

#include <cstdint>
#include <map>
#include <mutex>

namespace pccl::train {

/// Tracks the passes over the parameters that are queued on a GPU, so that those of a late GPU can be cancelled.
class QueuedVisits {
public:
    void add(std::uint64_t step) {
        const std::lock_guard lock(mutex_);
        if (step > withdrawn_) ++open_[step];
    }
    /// Returns whether a queued pass of this step may run. If it may, the caller must call end() afterwards.
    bool begin(std::uint64_t step) {
        const std::lock_guard lock(mutex_);
        if (open_.contains(step)) begun_ = step;
        return open_.contains(step);
    }
    void end(std::uint64_t step) {
        const std::lock_guard lock(mutex_);
        if (--open_.at(step) == 0) open_.erase(step);
    }
    bool has_open(std::uint64_t until_step = UINT64_MAX) const {
        const std::lock_guard lock(mutex_);
        return !open_.empty() && open_.begin()->first <= until_step;
    }
    /// Cancels all queued passes, if one belongs to a step up to `until_step` and the device has begun none of the open steps.
    /// Returns whether it did.
    bool withdraw(std::uint64_t until_step) {
        const std::lock_guard lock(mutex_);
        if (open_.empty() || open_.begin()->first > until_step || open_.begin()->first == begun_) return false;
        withdrawn_ = open_.rbegin()->first;
        open_.clear();
        return true;
    }

private:
    mutable std::mutex mutex_;
    /// The number of passes that have not ended, by step.
    std::map<std::uint64_t, std::size_t> open_;
    /// The last step of which a pass has begun.
    std::uint64_t begun_ = 0;
    /// The last step that was cancelled.
    std::uint64_t withdrawn_ = 0;
};

}  // namespace pccl::train
