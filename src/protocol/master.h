// The master's side of the protocol as a pure state machine: membership, ring order, and the outcome of every call of all
// members. Members agree on the outcome of an operation without it (done_tree.h), unless one of them is lost or reports a fault.
//
// Guarantee: the members of a group receive the same sequence of views and failures, because one machine decides them in one
// order and every control connection keeps that order. The master never touches tensor data. It holds no socket, thread or clock:
// a shell (or a simulator) gives it inputs with their time and carries out the effects.
//
// This class owns the list of peers, the groups and their views, and passes each input to the parts that it concerns. A part owns
// its state, and does not know the master: it gets facts, and returns decisions or appends effects to the Outbox. Only this
// class admits a peer, removes one, or ends a view. src/README.md lists the parts. check_invariants() states what must hold after
// every step.
#pragma once

#include <functional>
#include <map>
#include <optional>
#include <set>
#include <string>
#include <vector>

#include "base/address.h"
#include "base/ids.h"
#include "base/time.h"
#include "protocol/call_board.h"
#include "protocol/delay_watch.h"
#include "protocol/election.h"
#include "protocol/gossip_graph.h"
#include "protocol/group_freeze.h"
#include "protocol/islands.h"
#include "protocol/life.h"
#include "protocol/lineages.h"
#include "protocol/link_maker.h"
#include "protocol/master_io.h"
#include "protocol/new_connections.h"
#include "protocol/news_feed.h"
#include "protocol/orders.h"
#include "protocol/outbox.h"
#include "protocol/peer_reports.h"
#include "protocol/probing.h"
#include "protocol/questions.h"
#include "protocol/readiness.h"
#include "protocol/record.h"
#include "protocol/recovery.h"
#include "protocol/relay_pool.h"
#include "protocol/ring_chooser.h"
#include "protocol/ring_layout.h"
#include "protocol/run_status.h"
#include "protocol/silence_watch.h"
#include "protocol/state_sync.h"
#include "protocol/status/waits.h"
#include "protocol/tag_round.h"
#include "protocol/view_changes.h"
#include "wire/messages.h"

namespace pccl::protocol {

/// When the process groups of a job have last lost a rank.
struct RankLosses {
    Time loss;     ///< of the last LifeEvent::rank_lost
    Time silence;  ///< when a rank was last removed as silent
};

class Master {
public:
    /// `random` returns unguessable secrets (repeatable ones in a simulation). `record`: of the last master of this run. The new
    /// master waits for its members before it decides anything.
    Master(const MasterOptions &options, std::function<Secret()> random, const std::optional<Record> &record = {});
    /// The parts refer to each other, so a master cannot be copied or moved.
    Master(const Master &) = delete;
    Master &operator=(const Master &) = delete;

    void step(Time now, const MasterInput &input, MasterEffects &effects);
    /// The latest time for the next MasterTick.
    Time next_timeout() const;

    /// True if the message proves that its sender is a peer of this run.
    bool knows(const wire::Resume &resume) const;

    /// An Error if the run cannot do it, with the reason.
    Status may_run(const wire::RunCommand &command) const;

    /// For status displays and tests.
    struct MemberInfo {
        PeerId id;
        GroupId group;
        bool member = false;  ///< false: a newcomer that waits to be admitted
        SocketAddress address;
    };
    std::vector<MemberInfo> members() const;
    /// The run at this moment.
    RunStatus status(Time now) const;
    /// The number of members and newcomers.
    std::size_t peers() const { return peers_.size(); }
    Life life() const { return life_; }
    ViewNumber view() const { return view_; }

private:
    struct Peer {
        PeerId id;
        GroupId group;
        Secret secret{};
        SocketAddress address;
        bool member = false;
        wire::CatchUp catch_up;                      ///< newcomers
        std::optional<Departure::Reason> departure;  ///< if that is known before it goes
        std::uint64_t island = 0;                    ///< as in wire::Hello
        std::uint32_t island_peers = 0;
        std::string cut;         ///< as in wire::Hello, until its training ends
        wire::FixedGroup fixed;  ///< as in wire::Hello
        Time joined;             ///< when it came, or came back to a restarted master
        wire::OfferState offer;  ///< valid while its call is sync_shared_state
    };
    struct Group {
        ViewNumber epoch;
        RingLayout layout;
        wire::EpochOutcome ended;   ///< as in the view that began the epoch
        std::string why;            ///< as in that view
        std::uint32_t left = 0;     ///< as in wire::View
        wire::CallOutcome outcome;  ///< of the last synchronization
        std::optional<GroupFreeze> freeze;
        std::set<OpId> failed;  ///< failed operations of this epoch
        TagCounts tags;         ///< of this epoch
        StateSync sync;
        GossipGraph graph;
    };

    // master.cc: connections and membership
    void on_disconnected(const Disconnected &input);
    void on_message(const Received &input);
    void on_peer_message(Peer &peer, const wire::ToMaster &message);
    void break_protocol(PeerId id, const char *what);
    void on_hello(ConnId conn, const wire::Hello &hello);
    void attach(Peer &peer, ConnId conn, const wire::Hello &hello);
    void welcome(Peer &peer, bool continued = false);
    void on(Peer &peer, const wire::Heartbeat &heartbeat);
    void on(Peer &peer, const wire::Leave &leave);
    void send_heartbeat(const Peer &peer);
    void send_heartbeats();
    void on_tick();
    void remove_silent();
    void admit(Peer &peer);
    void admit_first();
    std::vector<PeerId> first_of_run() const;
    void remove(PeerId id, pcclResult_t code, const std::string &why, Loss loss = Loss::for_good);
    Peer forget(PeerId id, pcclResult_t code, const std::string &why, Loss loss);
    void settle();
    void tell_news();
    void check_invariants() const;

    // master_fixed.cc: groups that are admitted as a whole
    static constexpr int kHeartbeatsOfPause = 2;  ///< a peer that is silent for longer is stopped, or cut off
    bool serves_fixed_groups() const { return !peers_.empty() && peers_.begin()->second.fixed.size != 0; }
    std::string reason_to_refuse(const wire::Hello &hello) const;
    void stop_forming(const Peer &peer);
    bool admit_fixed();
    std::string why_no_ring(const std::vector<PeerId> &ids) const;
    /// True if these are all members of a fixed group, and none was lost.
    bool is_complete(const std::vector<PeerId> &members) const;
    bool awaits_links(const std::vector<PeerId> &members, const GroupFreeze &freeze) const;
    void excuse_suspended_groups();
    void note_lost_rank(const Peer &peer);
    std::vector<PeerId> absent_from_call_of(const Peer &peer) const;

    // master_recovery.cc: recovery after the last master has ended
    void restore(const Record &record);
    Record record() const;
    void on_resume(ConnId conn, const wire::Resume &resume);
    bool continue_connection(Peer &peer, ConnId conn, const wire::Resume &resume);
    void during_recovery(Peer &peer, const wire::ToMaster &message);
    void disconnect_again(Peer &peer);
    bool recovered() const;
    void finish_recovery();
    RecoveryReports reports_of(GroupId group, const RecoveryReports &reports) const;
    void apply_run_knowledge(const RecoveryReports &reports);
    GroupKnowledge apply_group_knowledge(Group &group, const RecoveryReports &reports);
    void resume_freeze(GroupId id, Group &group, const RecoveryReports &reports);
    void catch_up(const Peer &peer, const wire::RecoveryReport &report, const GroupKnowledge &known);
    void remove_missing(const Recovery &recovery, const RecoveryReports &reports);

    // master_links.cc: links between peers, and newcomers that fit into a ring
    void on_relay(ConnId conn, const wire::OfferRelay &offer);
    void on(Peer &peer, const wire::LinkReport &report);
    void on(Peer &peer, const wire::RequestLink &request) { links_.on_request(now_, peer.id, request); }
    void on(Peer &peer, const wire::PunchOffer &offer) { links_.on_punch_offer(peer.id, offer); }
    void on(Peer &peer, const wire::NeedRelay &need) { links_.on_need_relay(peer.id, need); }
    void on(Peer &peer, const wire::CatchUp &state);
    void renew_link(PeerId a, PeerId b);
    void refresh_ready();
    bool can_change(GroupId id) const;
    void refuse_unreachable();
    void refuse_incomplete_islands();
    void newcomers_changed();
    void set_ring(GroupId id, const std::vector<PeerId> &ring);

    // master_changes.cc: a new view between two operations
    void on(Peer &peer, const wire::LinkRate &rate);
    void on(Peer &peer, const wire::Paused &answer);
    bool is_busy(const Group &group) const { return group.freeze || group.sync.is_pulling() || probing_.running(); }
    void pursue_changes();
    bool renew_links(GroupId id, Group &group);

    // master_views.cc: the end of a view and the start of the next
    void begin_freeze(GroupId group, const std::string &why, const std::vector<PeerId> &absent = {});
    void freeze_for_abort(GroupId group, const std::string &why, const std::vector<PeerId> &absent = {});
    void member_lost(GroupId group, PeerId id, const std::string &why);
    void on(Peer &peer, const wire::Frozen &frozen);
    bool try_install(GroupId id, Group &group);
    void publish_view(const std::set<GroupId> &changed, const std::map<GroupId, wire::EpochOutcome> &ended,
                      const std::string &why);
    bool any_frozen() const;
    std::vector<wire::GroupSize> group_sizes() const;
    wire::View view_of(const Group &group) const;

    // master_ops.cc: agreement on operations
    void on(Peer &peer, const wire::Waiting &waiting);
    void on(Peer &peer, const wire::OpFault &fault);

    // master_tags.cc: tags that no operation uses
    void ask_tags(GroupId id, Group &group);
    void on(Peer &peer, const wire::TagsInUse &answer);
    static void restore_tags(Group &group, const std::optional<wire::ForgetTags> &last);

    // master_calls.cc: calls of all members
    void on(Peer &peer, const wire::VoteUpdate &vote) { on_vote(peer, wire::Call::update_topology, vote.call); }
    void on(Peer &peer, const wire::VoteOptimize &vote) { on_vote(peer, wire::Call::optimize_topology, vote.call); }
    void on(Peer &peer, const wire::OfferState &offer);
    void on(Peer &peer, const wire::SetGraph &asked);
    void on(Peer &peer, const wire::AskPending &ask);
    void on(Peer &peer, const wire::NewsSeen &seen);
    void on(Peer &peer, const wire::Abort &abort);
    void on_vote(Peer &peer, wire::Call call, std::uint32_t number);
    void new_generation();
    bool try_update();
    /// `decision`: 0 if it is for this peer only.
    void call_done(Peer &peer, pcclResult_t code, const std::string &why, std::uint64_t decision);
    void decide_run(wire::Call call, pcclResult_t code, const std::string &why);
    void decide_sync(Group &group, pcclResult_t code, const std::string &why);
    void check_conflicts();
    void end_stuck_operations(GroupId id, const std::string &why);

    // master_commands.cc: changes by an operator
    void on_command(const Commanded &input);
    void give_order(RunOrder::Kind kind, const std::string &author);
    void drain(PeerId id, const std::string &author);
    void close_to_newcomers(const std::string &author);

    // master_departures.cc
    void note_departure(const Peer &peer, pcclResult_t code, Loss loss);
    void expect_departure(PeerId id, Departure::Reason reason);
    void keep_out(PeerId id, const std::string &author);
    void let_in(PeerId id, const std::string &author);
    bool refuse_if_kept_out(ConnId conn, const wire::Hello &hello);

    // master_status.cc: reports, and the members that delay others
    RunSnapshot run_snapshot(Time now) const;
    void on(Peer &peer, const wire::ProgressReport &report) { delays_.on_progress(now_, peer.id, report); }
    void on_report(const Peer &peer, const wire::PeerReport &report);
    void diagnose();

    // master_refusal.cc: newcomers that are too slow
    bool may_refuse(const Peer &newcomer) const;
    bool refuse_if_behind(const Peer &peer, const wire::ToMaster &message);
    void refuse_slow_receivers(const RunSnapshot &run);
    void refuse_slow(PeerId id, const std::string &why);

    // master_probe.cc: measured paths and a new ring
    bool try_optimize();
    void start_probing();
    void next_probe_round();
    void on(Peer &peer, const wire::ProbeReport &report);
    void finish_probing();

    // master_sync.cc: shared state
    bool try_sync(GroupId id, Group &group);
    void send_plans(const StateSync &sync, std::vector<StateSync::Plan> plans);
    void continue_pulls(GroupId id);
    void on(Peer &peer, const wire::SyncDone &done);
    void commit_sync(GroupId id, Group &group);
    void on(Peer &peer, const wire::StateFault &fault);
    void fail_sync(GroupId id, Group &group, pcclResult_t code, const std::string &why, PeerId culprit = {});

    // master_lineage.cc: lost members that may return with a trained state
    std::uint32_t awaited_lineage(GroupId id, const std::vector<Ballot> &ballots);
    std::string awaited_by_island(const std::vector<Ballot> &ballots) const;
    void postpone_founding(GroupId id, Group &group, const std::string &why);
    Lineage completed(Lineage lineage, const std::vector<Ballot> &ballots);
    bool refuse_other_cut(ConnId conn, const wire::Hello &hello);
    void note_heirs(GroupId id, const std::vector<PeerId> &members);
    void on(Peer &peer, const wire::Finished &finished);
    void on(Peer &peer, const wire::Reached &reached) { changed_ |= lineages_.on_reached(peer.id, reached); }
    void forget_runs(const std::string &author);

    Peer *member(PeerId id);
    const Location &location_of(PeerId id) const { return links_.end_of(id).location; }
    std::vector<PeerId> members_of(GroupId group) const;
    std::size_t member_count() const;

    MasterOptions options_;
    std::function<Secret()> random_;
    Secret run_;
    Time now_;

    // A part refers only to parts above it.
    Outbox outbox_;
    NewConnections new_connections_{outbox_};
    SilenceWatch silence_{options_};
    RelayPool relays_{options_, outbox_};
    LinkMaker links_;
    PeerReports reports_;
    RingChooser rings_{links_, reports_, options_.links.mesh};
    Islands islands_;
    Readiness readiness_{links_.book(), islands_, options_.links.mesh};
    ViewChanges changes_{outbox_};
    Lineages lineages_{options_, outbox_};
    Orders orders_{lineages_.heirs(), reports_, outbox_};
    NewsFeed news_{lineages_, outbox_};
    DelayWatch delays_{options_, outbox_};

    std::map<PeerId, Peer> peers_;
    std::map<GroupId, std::set<PeerId>> forming_;  ///< the newcomers of fixed groups; no set is empty
    CallBoard calls_;                              ///< of all in peers_
    Questions questions_;                          ///< of this generation
    Probing probing_;
    bool has_news_ = false;            ///< tell_news() is due, as it is with `changed_`
    std::map<GroupId, Group> groups_;  ///< every group has a member; `epoch` <= view_
    ViewNumber view_{0};
    struct Published {
        std::vector<wire::GroupSize> sizes;
        std::uint64_t generation = 0;
    } published_;                       ///< sent to all groups with view_
    std::uint64_t next_peer_ = 1;       ///< larger than every id in peers_; <= reserved_peers_
    std::uint64_t reserved_peers_ = 1;  ///< ids below this can have been given, as far as the journal knows
    std::uint64_t next_freeze_;         ///< larger than every GroupFreeze::id()
    std::uint64_t next_sync_;           ///< larger than every StateSync::id()
    std::uint64_t generation_ = 1;
    Time next_check_;  ///< of all invariants, in a large run
    Life life_ = Life::standing;
    RankLosses last_rank_;
    Time last_departure_;  ///< of any peer

    wire::CallOutcome run_outcome_;  ///< of the last call of the whole run
    std::uint64_t starts_ = 0;
    Departures departures_;
    std::string closed_;                ///< why newcomers are refused; "": they are not
    bool changed_ = false;              ///< the journal is out of date
    std::optional<Recovery> recovery_;  ///< until the members of the last process are back
};

using pccl::to_string;

}  // namespace pccl::protocol
