// The checker of progress: while programs wait for each other, one of them must soon get work or come to its end.
//
// Messages and syncs are no progress, because a run can make them for ever.
#pragma once

#include <algorithm>

#include <gtest/gtest.h>

#include "base/time.h"

namespace pccl::sim {

class ProgressChecker {
public:
    /// A program has got work that lasts until this time, or a scripted fault lasts until then.
    void works_until(Time time) { until_ = std::max(until_, time); }
    /// After each event. It fails once.
    void check(Time now) {
        if (now - until_ <= kLongestStall || std::exchange(has_failed_, true)) return;
        ADD_FAILURE() << "no program has made progress for " << pccl::to_string(now - until_);
    }

private:
    static constexpr std::chrono::seconds kLongestStall{15};  // the master removes a silent peer after 10 s

    Time until_;
    bool has_failed_ = false;
};

}  // namespace pccl::sim
