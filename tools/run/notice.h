// Watches for the notice that this machine will go away: that of a cloud (clouds.h), or the success of a shell command.
#pragma once

#include <chrono>
#include <future>
#include <string>
#include <utility>

#include "common/child.h"

namespace pccl::tools {

class Notice {
public:
    /// `source` "": there is never one.
    Notice(std::string source, std::chrono::milliseconds interval) : source_(std::move(source)), interval_(interval) {}

    /// Does not block. Asks again when the interval has passed.
    bool given();
    /// Waits a moment for the first answer. False: the shell cannot run the command.
    bool can_work();
    /// Why no notice could be seen, once; otherwise "".
    std::string take_problem() { return std::exchange(problem_, {}); }
    pid_t pid() const { return command_.pid(); }

private:
    void take_answer();

    const std::string source_;
    const std::chrono::milliseconds interval_;
    std::chrono::steady_clock::time_point next_;
    Child command_;
    std::future<bool> answer_;
    std::string problem_;
    bool given_ = false, fails_ = false;
};

}  // namespace pccl::tools
