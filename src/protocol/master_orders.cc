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
    const auto obeys = [&](const auto &entry) { return takes_orders(entry.second) && entry.second.order.ends_training(); };
    return account_.order().ends_training() && std::ranges::any_of(peers_, obeys) ? account_.order() : RunOrder{};
}

Status Master::may_order() const {
    const bool is_open = account_.order().ends_training() && account_.outcome() == OrderAccount::Outcome::waiting;
    if (is_open || ending_order().ends_training())
        return Error{pcclInvalidUsage,
                     "the trainers are ending already, by an earlier command. `pccl-status` shows their progress"};
    if (std::ranges::any_of(peers_, [&](const auto &entry) { return takes_orders(entry.second); })) return {};
    for (const auto &[id, peer] : peers_) {
        if (!peer.heir) continue;
        return Error{pcclInvalidUsage, "no peer takes this command: " + label(reports_, id) +
                                           " has no trainer, as with sync_training. Its program must save and end it"};
    }
    return Error{pcclInvalidUsage, "the run has no trainer. Start one, and repeat the command"};
}

/// A peer of `sync_training` holds a run's state too, and reports that it has no trainer.
bool Master::takes_orders(const Peer &peer) const { return peer.heir && (trains(peer.id) || !reports_.has(peer.id)); }

void Master::give_order(RunOrder::Kind kind, const std::string &author) {
    using State = OrderAccount::State;
    RunOrder order{kind, std::max(account_.order().number, starts_ << 24U) + 1};
    for (const auto &[id, peer] : peers_) {
        if (peer.heir) order.step = std::max(order.step, step_for_order(reports_.of(id).training));
    }
    account_ = {order, now_};
    for (auto &[id, peer] : peers_) {
        if (peer.heir ? takes_orders(peer) : order.ends_training()) peer.order = order;
        if (peer.heir) account_.add(id, reports_.of(id), takes_orders(peer) ? State::asked : State::takes_no_orders);
    }
    has_news_ = true;
    outbox_.log(LogLevel::info, author + " has asked the trainers to " + name_of(kind), Event::commanded);
}

/// The events that an operator expects of a trainer. Programs can save after each round, so most saves are left out.
void Master::log_progress(PeerId id, const wire::PeerReport &report) {
    const TrainingReport &last = reports_.of(id).training, &next = report.training;
    const auto note = [&](const std::string &what) {
        outbox_.log(LogLevel::info, to_string(id) + " (" + report.name + ") " + what, Event::state, id);
    };
    if (next.phase == TrainingReport::Phase::training && last.phase != next.phase)
        note("trains from " + position_text(next.inner_steps, next.epoch_samples != 0));
    if (next.phase == TrainingReport::Phase::training && next.cannot_help && !last.cannot_help) note("is too slow to help");
    const bool has_saved = next.checkpoint == TrainingReport::Checkpoint::saved && next.checkpoint_at_us != last.checkpoint_at_us;
    if (!has_saved || !reports_.has(id) || now_ < next_save_event_) return;
    next_save_event_ = now_ + std::chrono::minutes(1);
    note("has saved a checkpoint of " + position_text(next.checkpoint_step, next.epoch_samples != 0));
}

void Master::on_report(const Peer &peer, const wire::PeerReport &report) {
    if (!reports_.has(peer.id)) departures_.note_return(location_of(peer.id).machine(), report.name);
    log_progress(peer.id, report);
    // A peer that leaves writes its last checkpoint after the end of its loop.
    if ((peer.heir || peer.departure) && report.training.checkpoint == TrainingReport::Checkpoint::saved)
        memory_.saved(peer.group, report.training.checkpoint_step);
    reports_.report(now_, peer.id, peer.group, report);
    if (const auto group = groups_.find(peer.group); peer.member && group != groups_.end() && !recovery_) {
        const std::vector<std::uint32_t> &sites = group->second.layout.places.sites;
        if (!sites.empty() && sites.size() <= options_.links.mesh && std::ranges::max(sites) + 1 < sites.size()) {
            // The round trips of the report can join two sites.
            changes_.note_rates(peer.group, now_ + options_.heartbeat_interval);
        }
    }
    if (peer.order.ends_training() && peer.order == account_.order() && report.training.phase == TrainingReport::Phase::training)
        account_.add(peer.id, report, OrderAccount::State::asked);  // it was admitted after the order
    if (account_.report(peer.id, report.training)) log_outcome();
}

void Master::log_outcome() {
    for (const auto &[id, part] : account_.parts()) {
        if (part.is_failure()) outbox_.log(LogLevel::warn, account_.text_of(id), Event::state, id);
    }
    outbox_.log(account_.outcome() == OrderAccount::Outcome::done ? LogLevel::info : LogLevel::warn, account_.text(),
                Event::state);
}

}  // namespace pccl::protocol
