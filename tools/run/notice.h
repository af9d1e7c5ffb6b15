// Watches for the notice that this machine will go away: that of a cloud (clouds.h), or the success of a shell command.
#pragma once

#include <chrono>
#include <future>
#include <optional>
#include <set>
#include <string>
#include <utility>

#include "common/child.h"
#include "run/clouds.h"

namespace pccl::tools {

class Notice {
public:
    /// `source` "": there is never one. `warning`: the time that a command's notice leaves, if the user has named one.
    Notice(std::string source, std::chrono::milliseconds interval, std::optional<std::chrono::seconds> warning = {})
        : source_(std::move(source)), interval_(interval), warning_(warning) {}

    /// Does not block. Asks again when the interval has passed.
    bool given();
    /// The earliest time at which the machine can end. Valid once given() is true.
    std::chrono::steady_clock::time_point deadline() const { return deadline_; }
    /// Waits a moment for the first answer. False: the shell cannot run the command.
    bool can_work();
    /// Why no notice can be seen, once for each outage and cause; otherwise "".
    std::string take_problem() { return std::exchange(problem_, {}); }
    pid_t pid() const { return command_.pid(); }

private:
    void take_answer();
    void take(const std::optional<CloudNotice> &notice);
    void fail(const std::string &problem);

    const std::string source_;
    const std::chrono::milliseconds interval_;
    const std::optional<std::chrono::seconds> warning_;
    std::chrono::steady_clock::time_point next_, asked_at_, deadline_;
    std::optional<std::chrono::steady_clock::time_point> none_at_;  ///< when the last question without a notice was asked
    Child command_;
    std::future<std::optional<CloudNotice>> answer_;
    std::string problem_;
    std::set<std::string> causes_;  ///< of the failures since the last answer
    bool given_ = false;
};

}  // namespace pccl::tools
