// See notice.h.
#include "run/notice.h"

#include <thread>

#include <sys/wait.h>

#include "base/threads.h"
#include "run/clouds.h"

namespace pccl::tools {

using Clock = std::chrono::steady_clock;

void Notice::take_answer() {
    std::string problem;
    if (answer_.valid() && answer_.wait_for(std::chrono::seconds(0)) == std::future_status::ready) {
        try {
            given_ = answer_.get();
        } catch (const std::exception &error) {
            problem = error.what();
        }
    } else if (const auto status = command_.wait(std::chrono::milliseconds(0))) {
        given_ = *status == 0;
        if (could_not_start(*status)) problem = "the shell cannot run '" + source_ + "'. Pass aws, azure, gcp or a command";
        command_ = {};
    }
    if (!problem.empty() && !std::exchange(fails_, true)) problem_ = "--notice: " + problem;
}

bool Notice::given() {
    if (source_.empty() || given_) return given_;
    take_answer();
    if (given_ || answer_.valid() || command_.pid() > 0 || Clock::now() < next_) return given_;
    next_ = Clock::now() + interval_;
    if (is_cloud(source_)) {
        std::packaged_task<bool()> ask([name = source_] { return cloud_gives_notice(name); });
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
    return !fails_;
}

}  // namespace pccl::tools
