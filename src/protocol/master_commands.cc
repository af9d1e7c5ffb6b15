// The changes that an operator makes to a run (wire::RunCommand). Each is an event of the run with its author.
#include "protocol/master.h"

namespace pccl::protocol {

using wire::RunAction;

Status Master::may_run(const wire::RunCommand &command) const {
    if (recovery_) {
        return Error{pcclInvalidUsage, "the master has restarted and waits for its members. Try again in " +
                                           pccl::to_string(options_.recovery_window)};
    }
    if (command.action >= RunAction::save && command.action <= RunAction::finish) return orders_.may_give();
    if (command.action == RunAction::let_in && !departures_.find_kept_out(&Departure::peer, PeerId{command.value})) {
        return Error{pcclInvalidArgument,
                     "peer " + std::to_string(command.value) + " is not kept out. `pccl-status` lists those that are"};
    }
    if (command.action == RunAction::keep_out && departures_.kept_out().size() >= Departures::kMostKeptOut)
        return Error{pcclInvalidUsage, std::to_string(Departures::kMostKeptOut) + " machines are kept out already. Let some in"};
    const bool names_peer =
        command.action == RunAction::drain || command.action == RunAction::remove || command.action == RunAction::keep_out;
    if (names_peer && !peers_.contains(PeerId{command.value})) {
        return Error{pcclInvalidArgument,
                     "there is no peer " + std::to_string(command.value) + " in the run. `pccl-status --all` lists the peers"};
    }
    return {};
}

void Master::on_command(const Commanded &input) {
    const auto &[command, author] = input;
    const PeerId id{command.value};
    if (!may_run(command)) return;
    switch (command.action) {
    case RunAction::drain: return drain(id, author);
    case RunAction::keep_out: return keep_out(id, author);
    case RunAction::let_in: return let_in(id, author);
    case RunAction::remove:
        expect_departure(id, Departure::Reason::removed);
        return remove(id, pcclInvalidUsage, to_string(id) + " was removed by " + author);
    case RunAction::admit:
        if (command.value == 0) return close_to_newcomers(author);
        closed_.clear();
        changed_ = true;
        return outbox_.log(LogLevel::info, author + " has opened the run to newcomers", Event::commanded);
    case RunAction::straggler_limit: {
        const Duration limit = std::chrono::milliseconds(std::min<std::uint64_t>(command.value, UINT32_MAX));
        options_.remove_stragglers_after = limit;
        if (limit > Duration(0)) options_.straggler_after = std::min(options_.straggler_after, limit);
        return outbox_.log(LogLevel::info,
                           author + (limit > Duration(0) ? " has set the limit for stragglers to " + pccl::to_string(limit)
                                                         : " has switched off the removal of stragglers"),
                           Event::commanded);
    }
    case RunAction::end_wait:
        changed_ |= lineages_.end_wait();
        return outbox_.log(LogLevel::info, author + " has ended the wait for lost members", Event::commanded);
    case RunAction::forget: return forget_runs(author);
    case RunAction::save: return give_order(RunOrder::Kind::save, author);
    case RunAction::pause: return give_order(RunOrder::Kind::pause, author);
    case RunAction::finish: return give_order(RunOrder::Kind::finish, author);
    case RunAction::write_traces:
        for (const auto &[peer, theirs] : peers_)
            outbox_.send(theirs.id, wire::TraceRequest{});
        return outbox_.log(LogLevel::info, author + " has requested a trace of every peer", Event::commanded);
    }
}

void Master::give_order(RunOrder::Kind kind, const std::string &author) {
    orders_.give(now_, kind, starts_ << 24U, author);  // each process of a run has a range of numbers of its own
    has_news_ = true;
}

/// The peers of an island hold one copy of the model, so all of them leave. A newcomer has no work to complete, and is removed.
void Master::drain(PeerId id, const std::string &author) {
    expect_departure(id, Departure::Reason::drained);
    if (!member(id) && !peers_.at(id).catch_up.rests)
        return remove(id, pcclInvalidUsage, to_string(id) + " was removed by " + author + " before it was a member");
    const std::string why = author + " has asked " + to_string(id) + " to leave the run";
    outbox_.log(LogLevel::info, why, Event::commanded, id);
    for (const PeerId each : islands_.peers_with(id))
        outbox_.send(each, wire::LeaveRequest{why});
}

void Master::close_to_newcomers(const std::string &author) {
    closed_ = author + " has closed the run to newcomers. Join when it is open again";
    changed_ = true;
    outbox_.log(LogLevel::info, author + " has closed the run to newcomers", Event::commanded);
    std::vector<PeerId> newcomers;
    for (const auto &[id, peer] : peers_) {
        if (!peer.member && !peer.catch_up.rests) newcomers.push_back(id);
    }
    for (const PeerId id : newcomers)
        remove(id, pcclMasterConnectionFailed, to_string(id) + " was refused: " + closed_);
}

}  // namespace pccl::protocol
