// See orders.h.
#include "protocol/orders.h"

#include <algorithm>

#include "protocol/status/waits.h"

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

void Orders::remove(PeerId id, const std::string &why) {
    orders_.erase(id);
    if (account_.lose(id, why)) log_outcome();
}

Status Orders::may_give() const {
    const bool is_open = account_.order().ends_training() && account_.outcome() == OrderAccount::Outcome::waiting;
    if (is_open || ending_order().ends_training())
        return Error{pcclInvalidUsage,
                     "the trainers are ending already, by an earlier command. `pccl-status` shows their progress"};
    if (heirs_.empty()) return Error{pcclInvalidUsage, "the run has no trainer. Start one, and repeat the command"};
    if (std::ranges::any_of(heirs_, [&](const auto &entry) { return takes_orders(entry.first); })) return {};
    return Error{pcclInvalidUsage, "no peer takes this command: " + label(reports_, heirs_.begin()->first) +
                                       " has no trainer, as with sync_training. Its program must save and end it"};
}

void Orders::give(Time now, RunOrder::Kind kind, std::uint64_t least_number, const std::string &author) {
    using State = OrderAccount::State;
    RunOrder order{kind, std::max(account_.order().number, least_number) + 1};
    for (const auto &[id, heir] : heirs_)
        order.step = std::max(order.step, step_for_order(reports_.of(id).training));
    account_ = {order, now};
    for (auto &[id, own] : orders_) {
        if (heirs_.contains(id) ? takes_orders(id) : order.ends_training()) own = order;
    }
    for (const auto &[id, heir] : heirs_)
        account_.add(id, reports_.of(id), takes_orders(id) ? State::asked : State::takes_no_orders);
    outbox_.log(LogLevel::info, author + " has asked the trainers to " + name_of(kind), Event::commanded);
}

void Orders::drop_outdated(const std::vector<PeerId> &members) {
    if (ending_order().ends_training()) return;
    for (const PeerId id : members) {
        if (orders_.at(id).ends_training()) orders_.at(id) = {};
    }
}

void Orders::on_report(Time now, PeerId id, const wire::PeerReport &report) {
    log_progress(now, id, report);
    if (of(id).ends_training() && of(id) == account_.order() && report.training.phase == TrainingReport::Phase::training)
        account_.add(id, report, OrderAccount::State::asked);  // it was admitted after the order
    if (account_.report(id, report.training)) log_outcome();
}

void Orders::on_end_of_loop(PeerId id, const RunRecord &record) {
    orders_.at(id) = {};
    if (account_.end_loop(id, record)) log_outcome();
}

/// Returns the order that ends the present trainers. Peers that come meanwhile must not continue the run.
RunOrder Orders::ending_order() const {
    const auto obeys = [&](const auto &entry) { return entry.second.ends_training() && takes_orders(entry.first); };
    return account_.order().ends_training() && std::ranges::any_of(orders_, obeys) ? account_.order() : RunOrder{};
}

/// A peer of `sync_training` holds a run's state too, and reports that it has no trainer.
bool Orders::takes_orders(PeerId id) const { return heirs_.contains(id) && (reports_.trains(id) || !reports_.has(id)); }

/// The events that an operator expects of a trainer. Programs can save after each round, so most saves are left out.
void Orders::log_progress(Time now, PeerId id, const wire::PeerReport &report) {
    const TrainingReport &last = reports_.of(id).training;
    const TrainingReport &next = report.training;
    const auto note = [&](const std::string &what) {
        outbox_.log(LogLevel::info, to_string(id) + " (" + report.name + ") " + what, Event::state, id);
    };
    if (next.phase == TrainingReport::Phase::training && last.phase != next.phase)
        note("trains from " + position_text(next.inner_steps, next.epoch_samples != 0));
    if (next.phase == TrainingReport::Phase::training && next.cannot_help && !last.cannot_help) note("is too slow to help");
    const bool has_saved = next.checkpoint == TrainingReport::Checkpoint::saved && next.checkpoint_at_us != last.checkpoint_at_us;
    if (!has_saved || !reports_.has(id) || now < next_save_event_) return;
    next_save_event_ = now + std::chrono::minutes(1);
    note("has saved a checkpoint of " + position_text(next.checkpoint_step, next.epoch_samples != 0));
}

void Orders::log_outcome() {
    for (const auto &[id, part] : account_.parts()) {
        if (part.is_failure()) outbox_.log(LogLevel::warn, account_.text_of(id), Event::state, id);
    }
    outbox_.log(account_.outcome() == OrderAccount::Outcome::done ? LogLevel::info : LogLevel::warn, account_.text(),
                Event::state);
}

}  // namespace pccl::protocol
