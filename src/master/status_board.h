// The status of the run, written by the master's thread and read by others: the present state, the events and the samples.
//
// Guarantee: a reader never waits for more than kLongestWait, and costs the master's thread one snapshot per kFresh and one per
// event at most, however many readers there are. Without readers there is one snapshot per sample.
#pragma once

#include <condition_variable>
#include <deque>
#include <functional>
#include <map>
#include <memory>
#include <mutex>
#include <string>
#include <vector>

#include "base/result.h"
#include "master/sample_history.h"
#include "protocol/effects.h"
#include "protocol/run_status.h"

namespace pccl::master {

struct TimelineEvent {
    std::uint64_t number = 0;  ///< from 1
    double at = 0;             ///< seconds since 1970
    LogLevel level = LogLevel::info;
    protocol::Event kind = protocol::Event::none;
    PeerId about;
    std::string text;
};

class StatusBoard {
public:
    static constexpr Duration kFresh = std::chrono::milliseconds(250);
    static constexpr Duration kLongestWait = std::chrono::seconds(2);
    static constexpr Duration kSampleInterval = std::chrono::seconds(5);
    static constexpr std::size_t kMaxEvents = 2000;

    /// `wake` makes the master's thread call serve() soon. Any thread can call it.
    explicit StatusBoard(std::function<void()> wake) : wake_(std::move(wake)) {}

    // The master's thread.
    void add(const protocol::Log &note);
    /// Takes a snapshot if a reader waits for one or a sample is due.
    void serve(Time now, const std::function<protocol::RunStatus()> &snapshot);
    Time next_sample() const { return next_sample_; }

    // Any thread.
    /// Shows the effect of every event before the call. pcclInvalidUsage if the master does not serve.
    Result<std::shared_ptr<const protocol::RunStatus>> status();
    /// Later than the event with this number, oldest first.
    std::vector<TimelineEvent> events_after(std::uint64_t number) const;
    SampleHistory samples() const;
    double started_at() const { return started_at_; }

private:
    mutable std::mutex mutex_;
    std::condition_variable shown_;
    std::function<void()> wake_;
    const double started_at_ = seconds_since_1970();
    bool wanted_ = false;
    std::shared_ptr<const protocol::RunStatus> status_;
    Time taken_;
    std::uint64_t shown_event_ = 0;  ///< the last one before status_
    Time next_sample_;               ///< the master's thread only
    std::deque<TimelineEvent> events_;
    std::uint64_t last_event_ = 0;
    SampleHistory samples_;

    static double seconds_since_1970();
};

}  // namespace pccl::master
