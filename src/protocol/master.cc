// See master.h: connections, newcomers, and the end of a membership.
#include "protocol/master.h"

#include <algorithm>

#include "base/assert.h"

namespace pccl::protocol {

using wire::Call;

namespace {

/// The journal reserves this many peer ids at a time, so that it is not written for every newcomer.
constexpr std::uint64_t kPeersReserved = 64;
constexpr std::size_t kAlwaysChecked = 12;  ///< peers
constexpr Duration kCheckInterval = std::chrono::seconds(1);
constexpr std::size_t kMaxUnacknowledged = 65536;  ///< messages to a peer behind a router

/// Members can have received numbers of the last process, so each process of a run has a range of its own.
std::uint64_t first_number(const std::optional<Record> &record) { return ((record ? record->starts : 0) << 32U) + 1; }

}  // namespace

Master::Master(const MasterOptions &options, std::function<Secret()> random, const std::optional<Record> &record)
    : options_(options), random_(std::move(random)), run_(random_()),
      links_(options_, outbox_, relays_, std::ref(random_), first_number(record)), next_freeze_(first_number(record)),
      next_sync_(first_number(record)), changed_(true) {
    if (options.ends_when_empty) life_ = Life::unused;
    if (record) restore(*record);
    ++starts_;
}

void Master::step(Time now, const MasterInput &input, MasterEffects &effects) {
    outbox_.write_to(&effects);
    const auto first = static_cast<std::ptrdiff_t>(effects.size());
    if (recovery_ && !recovery_->started()) {
        recovery_->start(now + options_.recovery_window);
        outbox_.log(LogLevel::warn,
                    "the journal has a run with " + std::to_string(peers_.size()) + " members: waiting " +
                        pccl::to_string(options_.recovery_window) + " for them to come back",
                    Event::restarted);
    }
    // If this process was stopped, it could not receive: its peers were not silent.
    const Duration stopped = now_ != Time{} && now - now_ > options_.heartbeat_timeout / 2 ? now - now_ : Duration(0);
    now_ = now;
    if (stopped > Duration(0)) silence_.excuse(now_, stopped);
    if (const auto *m = std::get_if<BytesReceived>(&input)) {
        if (const auto id = outbox_.peer_at(m->conn)) silence_.set_last_heard(*id, now_);
        outbox_.write_to(nullptr);
        return;  // decides nothing
    }
    try {
        if (const auto *m = std::get_if<Connected>(&input)) new_connections_.add(m->conn, m->from, now_ + options_.hello_timeout);
        if (const auto *m = std::get_if<Received>(&input)) on_message(*m);
        if (const auto *m = std::get_if<Disconnected>(&input)) on_disconnected(*m);
        if (std::holds_alternative<MasterTick>(input)) on_tick();
        if (const auto *m = std::get_if<Commanded>(&input)) on_command(*m);
        if (const auto *m = std::get_if<LifeEvent>(&input)) life_ = next_life(life_, *m);
        settle();
    } catch (const BrokenInvariant &broken) {
        outbox_.log(LogLevel::error, broken.what());  // a master can run in a trainer's process, which must survive
    }
    life_ = next_life(life_, peers_.empty() ? LifeEvent::has_no_peers : LifeEvent::has_peers);
    // Before the effects of this step: a member must not know a decision that a restarted master does not.
    if (std::exchange(changed_, false) && options_.journal)
        effects.insert(effects.begin() + first, Persist{std::make_shared<const Record>(record())});
    outbox_.write_to(nullptr);
    // The check looks at all pairs of peers. After every message it would be most of the master's work in a large run.
    if (aborts_on_broken_invariants() && (peers_.size() <= kAlwaysChecked || now_ >= next_check_)) {
        check_invariants();
        next_check_ = now_ + kCheckInterval;
    }
}

Time Master::next_timeout() const {
    Time next = std::min(silence_.next_heartbeat(), silence_.next_look());
    if (recovery_) next = std::min(silence_.next_heartbeat(), recovery_->deadline());
    if (const auto deadline = new_connections_.next_deadline()) next = std::min(next, *deadline);
    if (const auto due = calls_.next_check()) next = std::min(next, *due);
    if (const auto due = readiness_.due()) next = std::min(next, *due);
    if (const auto due = changes_.due()) next = std::min(next, *due);
    if (const auto deadline = probing_.deadline()) next = std::min(next, *deadline);
    return next;
}

std::vector<Master::MemberInfo> Master::members() const {
    std::vector<MemberInfo> infos;
    for (const auto &[id, peer] : peers_)
        infos.push_back({id, peer.group, peer.member, peer.address});
    return infos;
}

void Master::on_disconnected(const Disconnected &input) {
    new_connections_.remove(input.conn);
    if (relays_.contains(input.conn)) return relays_.lose(input.conn, input.why);
    const auto known = outbox_.peer_at(input.conn);
    if (!known) return;
    const PeerId id = *known;
    outbox_.detach(id);
    Peer &peer = peers_.at(id);
    if (recovery_) return disconnect_again(peer);
    if (outbox_.is_reachable(id) && (input.broken || silence_.reconnects(id))) {  // remove_silent() ends the wait
        silence_.await_return(now_, id);
        return outbox_.log(LogLevel::info, to_string(id) + " can be behind a router, and may come back: " + input.why);
    }
    const Loss loss = silence_.reconnects(id) ? Loss::cut_off : input.broken ? Loss::brief : Loss::for_good;
    remove(id, pcclMasterConnectionFailed, to_string(id) + " was lost: " + input.why, loss);
}

namespace {

/// Messages that a newcomer may send, too. A newcomer that sends any other breaks the protocol.
template <class M>
constexpr bool kMemberOnly =
    !(std::is_same_v<M, wire::Heartbeat> || std::is_same_v<M, wire::LinkReport> || std::is_same_v<M, wire::Leave> ||
      std::is_same_v<M, wire::Abort> || std::is_same_v<M, wire::CatchUp> || std::is_same_v<M, wire::PunchOffer> ||
      std::is_same_v<M, wire::NeedRelay> || std::is_same_v<M, wire::LinkRate> || std::is_same_v<M, wire::Finished>);

}  // namespace

void Master::on_message(const Received &input) {
    if (const auto id = outbox_.peer_at(input.conn)) {
        Peer &peer = peers_.at(*id);
        silence_.set_last_heard(peer.id, now_);
        if (auto &replay = outbox_.replay_of(*id)) replay->note_received(input.message);
        if (const auto *report = std::get_if<wire::PeerReport>(&input.message)) return on_report(peer, *report);
        if (refuse_if_behind(peer, input.message)) return;
        return recovery_ ? during_recovery(peer, input.message) : on_peer_message(peer, input.message);
    }
    relays_.hear(now_, input.conn);
    if (!new_connections_.contains(input.conn)) return;  // a relay, or the connection is being closed
    if (const auto *offer = std::get_if<wire::OfferRelay>(&input.message)) return on_relay(input.conn, *offer);
    if (const auto *hello = std::get_if<wire::Hello>(&input.message)) return on_hello(input.conn, *hello);
    if (const auto *resume = std::get_if<wire::Resume>(&input.message)) return on_resume(input.conn, *resume);
    if (new_connections_.is_postponed(input.conn) && std::holds_alternative<wire::Heartbeat>(input.message)) return;
    new_connections_.refuse(now_, input.conn, pcclInvalidUsage, std::string(name_of(input.message)) + " before Hello");
}

/// A handler can remove the peer, so nothing uses `peer` after it.
void Master::on_peer_message(Peer &peer, const wire::ToMaster &message) {
    std::visit(
        [&]<class M>(const M &m) {
            if constexpr (std::is_same_v<M, wire::Hello>)
                break_protocol(peer.id, "a second Hello");
            else if constexpr (std::is_same_v<M, wire::Resume>)
                break_protocol(peer.id, "Resume after Hello");
            else if constexpr (std::is_same_v<M, wire::RecoveryReport>)
                break_protocol(peer.id, "RecoveryReport to a master that did not restart");
            else if constexpr (std::is_same_v<M, wire::StatusRequest>)
                break_protocol(peer.id, "StatusRequest after Hello");
            else if constexpr (std::is_same_v<M, wire::RunCommand>)
                break_protocol(peer.id, "RunCommand after Hello");
            else if constexpr (std::is_same_v<M, wire::Remark>)
                break_protocol(peer.id, "Remark after Hello");
            else if constexpr (std::is_same_v<M, wire::OfferRelay>)
                break_protocol(peer.id, "OfferRelay after Hello");
            else if constexpr (std::is_same_v<M, wire::PeerReport>)
                PCCL_ASSERT(false);  // on_message() has taken it
            else if (kMemberOnly<M> && !peer.member)
                break_protocol(peer.id, "a member's message from a newcomer");
            else
                on(peer, m);
        },
        message);
}

void Master::break_protocol(PeerId id, const char *what) {
    remove(id, pcclInvalidUsage, to_string(id) + " was removed: it broke the protocol (" + what + ")");
}

void Master::on(Peer &peer, const wire::Leave &) { remove(peer.id, pcclSuccess, to_string(peer.id) + " left", Loss::brief); }

/// Makes a new connection that of the peer.
void Master::attach(Peer &peer, ConnId conn, const wire::Hello &hello) {
    outbox_.attach(peer.id, conn);
    links_.relocate(peer.id, {hello.advertised, new_connections_.origin_of(conn), hello.reach});
    peer.address = location_of(peer.id).address();
    silence_.on_connection(now_, peer.id, hello.fixed);
    peer.cut = hello.cut;
    peer.fixed = hello.fixed;
    new_connections_.remove(conn);
}

void Master::on_hello(ConnId conn, const wire::Hello &hello) {
    if (new_connections_.refuse_if_incompatible(now_, conn, hello.magic, hello.version)) return;
    if (recovery_) return new_connections_.postpone(conn, hello, recovery_->deadline() + options_.hello_timeout);
    if (peers_.size() >= wire::kMaxPeers)
        return new_connections_.refuse(now_, conn, pcclMasterConnectionFailed, "the run is full");
    if (refuse_if_kept_out(conn, hello)) return;
    const Location location{hello.advertised, new_connections_.origin_of(conn), hello.reach};
    const IpAddress machine = location.machine();
    const auto rests = [&](const Departure &one) { return one.reason == Departure::Reason::resting && one.machine == machine; };
    if (!closed_.empty() && std::ranges::none_of(departures_.all(), rests))
        return new_connections_.refuse(now_, conn, pcclMasterConnectionFailed, closed_);
    if (refuse_other_cut(conn, hello)) return;
    if (const auto why = reason_to_refuse(hello); !why.empty()) return new_connections_.refuse(now_, conn, pcclInvalidUsage, why);

    if (next_peer_ == reserved_peers_) {
        reserved_peers_ += kPeersReserved;
        changed_ = true;
    }
    Peer peer;
    peer.id = PeerId{next_peer_++};
    peer.group = hello.group;
    peer.secret = random_();
    peer.island = hello.island;
    peer.island_peers = hello.island_peers;
    peer.joined = now_;
    outbox_.add(peer.id);
    silence_.add(peer.id);
    const auto partners =
        links_.add(peer.id, {hello.group, location, std::min<std::uint32_t>(hello.lanes, wire::kMaxLanes), hello.site});
    attach(peer, conn, hello);
    const PeerId id = peer.id;
    calls_.add(id, peer.group, Call::connect, now_);
    islands_.add(id, peer.group, peer.island, peer.island_peers);
    peers_.emplace(id, std::move(peer));

    Peer &newcomer = peers_.at(id);
    if (newcomer.fixed.size != 0) forming_[newcomer.group].insert(id);
    orders_.add(id);
    welcome(newcomer);
    has_news_ = true;
    outbox_.log(LogLevel::info,
                to_string(id) + " (group " + std::to_string(newcomer.group.value) + ", " + pccl::to_string(newcomer.address) +
                    ") wants to join",
                Event::joined, id);
    for (const PeerId other : partners)
        links_.open(now_, other, id, id);
    newcomers_changed();
}

void Master::welcome(Peer &peer, bool continued) {
    const bool keeps = location_of(peer.id).hidden() || (peer.fixed.size != 0 && !location_of(peer.id).reach.beside_master);
    auto &replay = outbox_.replay_of(peer.id);
    if (!continued) replay = keeps ? std::optional(Replay<wire::ToPeer>()) : std::nullopt;
    const auto ms = [](Duration d) { return static_cast<std::uint32_t>(d.count() / 1000); };
    outbox_.send(peer.id, wire::Welcome{wire::kVersion, run_, peer.id, peer.secret, ms(options_.heartbeat_interval),
                                        ms(silence_.timeout_of(peer.id)), options_.journal, starts_, replay.has_value(),
                                        continued, continued ? replay->received() : 0});
}

void Master::on(Peer &peer, const wire::Heartbeat &heartbeat) {
    silence_.on_heartbeat(now_, peer.id, heartbeat);
    if (auto &replay = outbox_.replay_of(peer.id)) {
        const bool is_possible = heartbeat.received == 0 || replay->acknowledge(heartbeat.received);
        if (!is_possible || replay->unacknowledged().size() > kMaxUnacknowledged)
            return break_protocol(peer.id, "a wrong count of messages");
    }
    if (peer.fixed.size != 0) send_heartbeat(peer);
    if (!peer.member || heartbeat.epoch != groups_.at(peer.group).epoch) return;
    TagCounts &tags = groups_.at(peer.group).tags;
    tags.most_new = std::max(tags.most_new, heartbeat.new_tags);
}

void Master::send_heartbeat(const Peer &peer) {
    wire::Heartbeat beat = silence_.heartbeat_for(now_, peer.id);
    if (const auto &replay = outbox_.replay_of(peer.id)) beat.received = replay->received();
    outbox_.send(peer.id, beat);
}

/// A live member of a fixed group gets its heartbeats as answers. Bytes that arrive while a killed process ends would make its
/// system reset the connection, which looks like the fault of a router.
void Master::send_heartbeats() {
    for (const auto &[id, peer] : peers_) {
        const bool is_paused = now_ - silence_.last_heartbeat(id) >= kHeartbeatsOfPause * options_.heartbeat_interval;
        if (peer.fixed.size == 0 || is_paused) send_heartbeat(peer);
    }
    relays_.watch(now_);
    new_connections_.send_heartbeats_to_postponed();
}

void Master::on_tick() {
    // A busy master comes late to its ticks, and to the messages that wait in its sockets.
    if (const Duration late = now_ - next_timeout(); late > options_.heartbeat_interval) silence_.excuse(now_, late);
    new_connections_.refuse_overdue(now_);
    if (silence_.take_heartbeat(now_)) {
        send_heartbeats();
        diagnose();
        if (!recovery_) links_.begin_trials(now_);
    }
    if (recovery_) return;
    if (serves_fixed_groups()) excuse_suspended_groups();
    remove_silent();
    changed_ |= lineages_.expire(now_);
    if (const auto due = readiness_.due(); due && now_ >= *due) refresh_ready();
    refuse_unreachable();
    refuse_incomplete_islands();
    const bool needs_links = serves_fixed_groups() && any_frozen();  // see awaits_links()
    links_.retry_down(now_, needs_links ? options_.heartbeat_interval : LinkBook::kRetryAfter);
    if (changes_.take_due(now_)) pursue_changes();
    links_.advance(now_);
    if (probing_.expire(now_))
        outbox_.log(LogLevel::warn, "bandwidth probes did not end in time; the ring is chosen without them");
}

void Master::remove_silent() {
    for (const PeerId id : silence_.find_silent(now_)) {
        const auto found = peers_.find(id);
        if (found == peers_.end()) continue;  // removed with a peer of its island
        const Peer &peer = found->second;
        std::string why = to_string(id) + " at " + pccl::to_string(peer.address) + " was removed: silent for " +
                          pccl::to_string(now_ - silence_.last_heard(id)) + " (limit " + pccl::to_string(silence_.limit_of(id)) +
                          (peer.fixed.size != 0 ? wire::kSilenceAdvice : "") + ")";
        if (!outbox_.is_connected(peer.id)) why = to_string(id) + " was lost: its connection broke, and it did not come back";
        if (const auto evidence = delays_.diagnosis().evidence_on(now_, id); !evidence.empty()) why.append("; ").append(evidence);
        if (peer.member && peer.fixed.size != 0 && outbox_.is_connected(peer.id)) last_rank_.silence = now_;
        remove(id, pcclMasterConnectionFailed, why, Loss::cut_off);
    }
}

void Master::remove(PeerId id, pcclResult_t code, const std::string &why, Loss loss) {
    const auto found = peers_.find(id);
    if (found == peers_.end()) return;
    // Its island leaves with it, because no other peer holds this peer's part of the model. All peers of the island are deleted
    // before a view without one of them is published.
    const auto island = islands_.peers_with(id);
    std::vector<Peer> gone{forget(id, code, why, loss)};
    for (const PeerId other : island) {
        if (other == id) continue;
        gone.push_back(forget(other, island_removal_code(gone.front().member, code),
                              to_string(other) + " was removed with its island: " + why, loss));
    }
    links_.replace_removed(now_);
    for (const Peer &peer : gone) {
        if (peer.member && peer.fixed.size != 0 && code == pcclSuccess) ++groups_.at(peer.group).left;
        if (peer.member && peer.fixed.size != 0 && code != pcclSuccess) note_lost_rank(peer);
        if (peer.member) member_lost(peer.group, peer.id, why);
    }
    newcomers_changed();
}

/// Ends the connection and the links of a peer. Returns what it was.
Master::Peer Master::forget(PeerId id, pcclResult_t code, const std::string &why, Loss loss) {
    const auto found = peers_.find(id);
    const Peer peer = found->second;
    outbox_.log(code == pcclSuccess ? LogLevel::info : LogLevel::warn, why, code == pcclSuccess ? Event::left : Event::lost, id);
    outbox_.remove(id, code, why);
    peers_.erase(found);
    silence_.remove(id);
    readiness_.forget(id);
    last_departure_ = now_;
    stop_forming(peer);
    note_departure(peer, code, loss);
    delays_.forget(id);
    reports_.forget(id);
    orders_.remove(id, why);
    news_.remove(id);
    rings_.forget(id);
    relays_.close_links_of(id);
    calls_.remove(id);
    islands_.remove(id);
    links_.remove(now_, id);
    changed_ = changed_ || peer.member;
    has_news_ = true;
    return peer;
}

void Master::admit(Peer &peer) {
    peer.member = true;
    readiness_.forget(peer.id);
    islands_.admit(peer.id);
    links_.admit(peer.id);
    news_.send_for_admission(now_, peer.id, peer.group, orders_.of(peer.id));
}

/// For a run without members: the first members are the oldest newcomer without an island, or the oldest whole island.
std::vector<PeerId> Master::first_of_run() const {
    for (const auto &[id, peer] : peers_) {
        if (islands_.is_whole(id)) return islands_.peers_with(id);
    }
    return {};
}

void Master::admit_first() {
    if (!groups_.empty() || serves_fixed_groups()) return;  // each group has a member
    const auto first = first_of_run();
    if (first.empty()) return;
    std::set<GroupId> groups;
    for (const PeerId id : first) {
        Peer &peer = peers_.at(id);
        admit(peer);
        groups.insert(peer.group);
        set_ring(peer.group, {id});
    }
    new_generation();
    publish_view(groups, {},
                 to_string(first.front()) +
                     (first.size() == 1 ? " is the first of the run" : " and its island are the first of the run"));
    for (const PeerId id : first)
        call_done(peers_.at(id), pcclSuccess, "", run_outcome_.decision);
    refresh_ready();
}

/// Carries out everything that the state allows now. Runs after every input, so that no handler needs to know what it makes
/// possible.
void Master::settle() {
    if (recovery_) {
        if (!recovered()) return;
        finish_recovery();
        has_news_ = true;
    }
    for (bool changed = true; changed;) {
        changed = false;
        admit_first();
        for (auto &[id, group] : groups_) {
            changed = (group.freeze && try_install(id, group)) || try_sync(id, group);
            if (changed) break;  // groups_ can have changed
        }
        changed = changed || admit_fixed() || try_update() || try_optimize();
    }
    for (auto &[id, group] : groups_)
        ask_tags(id, group);
    check_conflicts();
    if ((std::exchange(has_news_, false) || changed_) && !lineages_.memory().runs().empty()) tell_news();
}

void Master::tell_news() {
    std::vector<NewsFeed::Reader> readers;
    readers.reserve(peers_.size());
    for (const auto &[id, peer] : peers_) {
        const bool is_alone_in_group = peer.member && groups_.at(peer.group).layout.ring.size() == 1;
        readers.push_back({id, peer.group, peer.member, is_alone_in_group, peer.catch_up, orders_.of(id)});
    }
    news_.publish(now_, readers, readiness_.is_any_ready(), questions_.has_yes());
}

Master::Peer *Master::member(PeerId id) {
    const auto found = peers_.find(id);
    return found != peers_.end() && found->second.member ? &found->second : nullptr;
}

std::vector<PeerId> Master::members_of(GroupId group) const {
    std::vector<PeerId> ids;
    for (const auto &[id, peer] : peers_) {
        if (peer.member && peer.group == group) ids.push_back(id);
    }
    return ids;
}

std::size_t Master::member_count() const {
    std::size_t count = 0;
    for (const auto &[id, peer] : peers_)
        count += peer.member;
    return count;
}

void Master::check_invariants() const {
    outbox_.check_invariants();
    links_.check_invariants();
    islands_.check_invariants();
    calls_.check_invariants();
    probing_.check_invariants();
    PCCL_ASSERT(peers_.size() <= wire::kMaxPeers);
    PCCL_ASSERT(next_peer_ <= reserved_peers_);
    std::map<GroupId, std::set<PeerId>> members;
    for (const auto &[id, peer] : peers_) {
        PCCL_ASSERT(peer.id == id && id.value < next_peer_);
        PCCL_ASSERT(links_.contains(id) && links_.end_of(id).is_member == peer.member);
        // A member of the last process can be without a connection until the recovery window ends, and so can a peer behind a
        // router.
        PCCL_ASSERT(outbox_.is_reachable(id) || (peer.member && recovery_));
        PCCL_ASSERT(!(peer.member && readiness_.is_ready(id)));
        // A newcomer waits in pcclConnect until it is admitted, a member never does.
        PCCL_ASSERT((calls_.of(id).call == Call::connect) == !peer.member);
        if (peer.member) members[peer.group].insert(id);
    }
    PCCL_ASSERT(members.size() == groups_.size());
    for (const auto &[id, group] : groups_) {
        PCCL_ASSERT(members.contains(id));
        PCCL_ASSERT(group.epoch <= view_);
        PCCL_ASSERT(!group.freeze || group.freeze->id() < next_freeze_);
        PCCL_ASSERT(group.sync.id() < next_sync_);
        PCCL_ASSERT(!group.freeze || !group.sync.is_pulling());
        const std::set<PeerId> ring(group.layout.ring.begin(), group.layout.ring.end());
        PCCL_ASSERT(ring.size() == group.layout.ring.size() && std::ranges::includes(ring, members[id]));
        // A ring with a lost member is in effect until the freeze ends. A restarted master begins the freeze when it has
        // recovered.
        if (!group.freeze && !recovery_) PCCL_ASSERT(ring == members[id]);
        for (const OpId &op : group.failed)
            PCCL_ASSERT(op.epoch == group.epoch);
        if (group.freeze) PCCL_ASSERT(std::ranges::includes(members[id], group.freeze->awaiting()));
        for (const auto &receiver : group.sync.pulls())
            PCCL_ASSERT(!group.sync.is_pulling() || members[id].contains(receiver.first));
    }
}

}  // namespace pccl::protocol
