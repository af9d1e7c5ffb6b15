// See notice.h.
#include "run/notice.h"

#include <algorithm>
#include <thread>

#include <sys/wait.h>

#include "base/threads.h"

namespace pccl::tools {

using Clock = std::chrono::steady_clock;

void Notice::take(const std::optional<CloudNotice> &notice) {
    causes_.clear();
    given_ = notice.has_value();
    if (!notice) {
        none_at_ = asked_at_;
        return;
    }
    // The notice can be as old as the last answer without one.
    deadline_ = none_at_.value_or(asked_at_) + notice->warning;
    if (notice->ends_at) deadline_ = std::min(deadline_, Clock::now() + (*notice->ends_at - std::chrono::system_clock::now()));
}

void Notice::fail(const std::string &problem) {
    constexpr std::size_t kMostCauses = 8;  // a cause can quote the answer, and so differ each time
    if (causes_.size() < kMostCauses && causes_.insert(problem).second) problem_ = "--notice: " + problem;
}

void Notice::take_answer() {
    if (answer_.valid() && answer_.wait_for(std::chrono::seconds(0)) == std::future_status::ready) {
        try {
            take(answer_.get());
        } catch (const std::exception &error) {
            fail(error.what());
        }
    } else if (const auto status = command_.wait(std::chrono::milliseconds(0))) {
        if (could_not_start(*status))
            fail("the shell cannot run '" + source_ + "'. Pass aws, azure, gcp or a command");
        else
            take(*status == 0 ? std::optional(CloudNotice{warning_.value_or(kShortestWarning), std::nullopt}) : std::nullopt);
        command_ = {};
    }
}

bool Notice::given() {
    if (source_.empty() || given_) return given_;
    take_answer();
    if (given_ || answer_.valid() || command_.pid() > 0 || Clock::now() < next_) return given_;
    asked_at_ = Clock::now();
    next_ = asked_at_ + interval_;
    if (is_cloud(source_)) {
        std::packaged_task<std::optional<CloudNotice>()> ask([name = source_] { return notice_of_cloud(name); });
        answer_ = ask.get_future();
        start_without_signals(std::move(ask)).detach();  // a name server must not delay the end of the process
    } else {
        command_ = Child::spawn({"/bin/sh", "-c", source_});
    }
    return false;
}

bool Notice::can_work() {
    given();
    if (command_.wait(std::chrono::seconds(1))) take_answer();
    return causes_.empty();
}

}  // namespace pccl::tools
