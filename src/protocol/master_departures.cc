// The reasons for which peers leave (departures.h), and the machines that an operator keeps out.
#include "protocol/master.h"

namespace pccl::protocol {
namespace {

std::string how_to_let_in(PeerId id) { return "`pccl-ctl let-in " + std::to_string(id.value) + "` lets it join again"; }

}  // namespace

void Master::note_departure(const Peer &peer, pcclResult_t code, Loss loss) {
    using Reason = Departure::Reason;
    const wire::PeerReport &report = reports_.of(peer.id);
    const Reason reason = peer.departure.value_or(code != pcclSuccess ? Reason::lost
                                                  : report.leaving    ? Reason::preempted
                                                                      : Reason::left);
    lineages_.lose(now_, peer.id, loss, reason == Reason::left);
    if (peer.member || peer.departure) departures_.add({peer.id, location_of(peer.id).machine(), report.name, reason, now_});
}

void Master::expect_departure(PeerId id, Departure::Reason reason) {
    for (const PeerId each : islands_.peers_with(id))
        peers_.at(each).departure = reason;
}

/// Only the named peer's machine stays out, but the runners of its whole island must wait for it.
void Master::keep_out(PeerId id, const std::string &author) {
    expect_departure(id, Departure::Reason::removed);
    peers_.at(id).departure = Departure::Reason::kept_out;
    for (const PeerId each : islands_.peers_with(id))
        news_.send_kept_out(each, id);
    changed_ = true;
    remove(id, pcclInvalidUsage,
           to_string(id) + " was removed by " + author + ", who keeps its machine out. " + how_to_let_in(id));
}

void Master::let_in(PeerId id, const std::string &author) {
    departures_.let_in(departures_.find_kept_out(&Departure::peer, id)->machine);
    changed_ = true;
    outbox_.log(LogLevel::info, author + " lets the machine of " + to_string(id) + " join again", Event::commanded);
}

bool Master::refuse_if_kept_out(ConnId conn, const wire::Hello &hello) {
    const Location location{hello.advertised, new_connections_.origin_of(conn), hello.reach};
    const Departure *const known = departures_.find_kept_out(&Departure::machine, location.machine());
    if (known == nullptr) return false;
    outbox_.send(conn, wire::News{{.kept_out = known->peer}});
    new_connections_.refuse(now_, conn, pcclInvalidUsage,
                            "an operator keeps this machine out of the run. " + how_to_let_in(known->peer));
    return true;
}

}  // namespace pccl::protocol
