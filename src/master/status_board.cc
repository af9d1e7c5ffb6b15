// See status_board.h.
#include "master/status_board.h"

#include <chrono>

namespace pccl::master {

double StatusBoard::seconds_since_1970() {
    return std::chrono::duration<double>(std::chrono::system_clock::now().time_since_epoch()).count();
}

void StatusBoard::add(const protocol::Log &note) {
    if (note.event == protocol::Event::none) return;
    const std::lock_guard lock(mutex_);
    events_.push_back({++last_event_, seconds_since_1970(), note.level, note.event, note.about, note.text});
    if (events_.size() > kMaxEvents) events_.pop_front();
}

void StatusBoard::serve(Time now, const std::function<protocol::RunStatus()> &snapshot) {
    const bool sample = now >= next_sample_;
    {
        const std::lock_guard lock(mutex_);
        if (!sample && !wanted_) return;
        wanted_ = false;
    }
    auto status = std::make_shared<const protocol::RunStatus>(snapshot());
    const std::lock_guard lock(mutex_);
    status_ = std::move(status);
    taken_ = now;
    shown_event_ = last_event_;
    if (sample) {
        next_sample_ = now + kSampleInterval;
        samples_.add(now, seconds_since_1970(), *status_);
    }
    shown_.notify_all();
}

Result<std::shared_ptr<const protocol::RunStatus>> StatusBoard::status() {
    const Time asked = monotonic_now();
    std::unique_lock lock(mutex_);
    const auto fresh = [&, event = last_event_] { return status_ && asked - taken_ < kFresh && shown_event_ >= event; };
    if (!fresh()) {
        wanted_ = true;
        wake_();
        if (!shown_.wait_for(lock, kLongestWait, fresh))
            return Error{pcclInvalidUsage, "the master does not answer: it is not running, or its thread is busy"};
    }
    return status_;
}

std::vector<TimelineEvent> StatusBoard::events_after(std::uint64_t number) const {
    const std::lock_guard lock(mutex_);
    std::vector<TimelineEvent> events;
    for (const TimelineEvent &event : events_) {
        if (event.number > number) events.push_back(event);
    }
    return events;
}

SampleHistory StatusBoard::samples() const {
    const std::lock_guard lock(mutex_);
    return samples_;
}

}  // namespace pccl::master
