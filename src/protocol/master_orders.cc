// An operator's orders to all trainers: save, pause and finish. They travel as news, and the trainers' reports answer them.
//
// The journal has no order. The record of a run changes only when a trainer has obeyed.
#include <algorithm>

#include "protocol/master.h"

namespace pccl::protocol {
namespace {

/// A report is up to a second old, and the order must reach all trainers before any passes its step.
constexpr double kOrderAheadUs = 3e6;

std::uint64_t step_for_order(const TrainingReport &report) {
    const TrainingReport::Window &window = report.window;
    const double per_us = static_cast<double>(window.inner_steps) / std::max(1.0, static_cast<double>(window.time_us));
    return report.inner_steps + 2 + static_cast<std::uint64_t>(std::min(per_us, 1.0) * kOrderAheadUs);
}

}  // namespace

/// The order that ends the present trainers. Peers that come meanwhile must not continue the run.
RunOrder Master::ending_order() const {
    const auto obeys = [](const auto &entry) { return entry.second.heir && entry.second.order.ends_training(); };
    return order_.ends_training() && std::ranges::any_of(peers_, obeys) ? order_ : RunOrder{};
}

Status Master::may_order() const {
    if (ending_order().ends_training())
        return Error{pcclInvalidUsage,
                     "the trainers are ending already, by an earlier command. `pccl-status` shows their progress"};
    if (std::ranges::any_of(peers_, [](const auto &entry) { return entry.second.heir.has_value(); })) return {};
    return Error{pcclInvalidUsage, "the run has no trainer. Start one, and repeat the command"};
}

void Master::give_order(RunOrder::Kind kind, const std::string &author) {
    order_ = {kind, std::max(order_.number, starts_ << 24U) + 1};
    for (const auto &[id, peer] : peers_) {
        if (peer.heir) order_.step = std::max(order_.step, step_for_order(reports_.of(id).training));
    }
    for (auto &[id, peer] : peers_) {
        if (peer.heir || order_.ends_training()) peer.order = order_;
    }
    has_news_ = true;
    const char *const verb = kind == RunOrder::Kind::save ? "save" : kind == RunOrder::Kind::pause ? "pause" : "finish";
    log(LogLevel::info, author + " has asked the trainers to " + verb, Event::commanded);
}

}  // namespace pccl::protocol
