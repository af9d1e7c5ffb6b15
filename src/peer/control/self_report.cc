// See self_report.h.
#include "peer/control/self_report.h"

#include <utility>

#include "system/process.h"

namespace pccl::peer {
namespace {

constexpr Duration kInterval = std::chrono::seconds(1);

std::string host_name() { return sys::host_name().substr(0, wire::kMaxLabel - 1); }

}  // namespace

SelfReport::SelfReport(const std::string &name, const std::string &version) {
    report_.host = host_name();
    report_.name = name.empty() ? report_.host : name;
    report_.version = version;
    report_.durations.resize(wire::kDurationBuckets);
}

Status SelfReport::publish(const std::string &name, double value) {
    if (name.empty() || name.size() > wire::kMaxLabel) {
        return Error{pcclInvalidArgument, "the name of a published value has " + std::to_string(name.size()) +
                                              " bytes. Use 1 to " + std::to_string(wire::kMaxLabel)};
    }
    const std::lock_guard lock(mutex_);
    const auto known = published_.find(name);
    if (known == published_.end() && published_.size() >= wire::kMaxPublished) {
        return Error{pcclInvalidArgument, "cannot publish '" + name + "': this peer publishes " +
                                              std::to_string(wire::kMaxPublished) + " values already. Use their names again"};
    }
    facts_changed_ = facts_changed_ || known == published_.end() || known->second != value;
    published_[name] = value;
    return {};
}

bool SelfReport::set_training(const TrainingReport &training) {
    const std::lock_guard lock(mutex_);
    const TrainingReport last = std::exchange(facts_.training, training);
    facts_changed_ = facts_changed_ || last != training;
    return last.phase != training.phase || last.checkpoint_at_us != training.checkpoint_at_us ||
           last.order_seen != training.order_seen || last.order_saved != training.order_saved ||
           last.save_failure != training.save_failure;
}

TrainingReport::Phase SelfReport::training_phase() {
    const std::lock_guard lock(mutex_);
    return facts_.training.phase;
}

void SelfReport::operation_began(Time now) {
    if (open_++ == 0) busy_since_ = now;
}

void SelfReport::operation_ended(Time now, Time began, bool succeeded) {
    changed_ = true;
    if (--open_ == 0) report_.communicating_us += static_cast<std::uint64_t>((now - busy_since_).count());
    if (!succeeded) return;
    const auto duration = static_cast<std::uint64_t>((now - began).count());
    ++report_.operations;
    report_.duration_us += duration;
    ++report_.durations[wire::bucket_of(duration)];
}

void SelfReport::moved(std::uint64_t sent, std::uint64_t received) {
    report_.sent += sent;
    report_.received += received;
    changed_ = changed_ || sent + received > 0;
}

std::optional<wire::PeerReport> SelfReport::take(Time now, const MovedBytes &moving) {
    if (!due(now)) return std::nullopt;
    next_ = now + kInterval;
    changed_ = changed_ || moving.sent != moving_.sent || moving.received != moving_.received;
    moving_ = moving;
    if (open_ > 0) {
        report_.communicating_us += static_cast<std::uint64_t>((now - std::exchange(busy_since_, now)).count());
        changed_ = true;
    }
    {
        const std::lock_guard lock(mutex_);
        if (std::exchange(facts_changed_, false)) {
            changed_ = true;
            report_.published.clear();
            for (const auto &[name, value] : published_)
                report_.published.push_back({name, value});
            report_.device = facts_.device;
            report_.trace = facts_.trace;
            report_.leaving = facts_.leaving;
            report_.min_peers = facts_.min_peers;
            report_.training = facts_.training;
        }
    }
    if (!std::exchange(changed_, false) && std::exchange(sent_, true)) return std::nullopt;
    sent_ = true;
    wire::PeerReport report = report_;
    if (report.training.phase != TrainingReport::Phase::none)
        report.training.now_us = static_cast<std::uint64_t>(now.since_origin.count());
    report.sent += moving.sent;
    report.received += moving.received;
    return report;
}

}  // namespace pccl::peer
