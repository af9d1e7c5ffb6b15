// A peer's side of the protocol as a pure state machine: what each call waits for, and its outcome.
//
// Members agree on the outcome of an operation among themselves (done_tree.h), and on everything else through the master.
//
// Guarantee: every call completes exactly once. The n-th call with a tag has the same outcome at every member that stays in the
// run, including one that aborts it. View numbers only grow. The data plane receives EndOp for an operation before its call
// completes, so no buffer is touched after its call has returned. It holds no socket, thread or clock.
//
// A broken invariant (base/assert.h) ends the membership: every call fails with pcclInternalError.
#pragma once

#include <algorithm>
#include <deque>
#include <map>
#include <optional>
#include <set>
#include <string>
#include <variant>
#include <vector>

#include "base/ids.h"
#include "base/result.h"
#include "base/time.h"
#include "protocol/clock_offset.h"
#include "protocol/done_tree.h"
#include "protocol/effects.h"
#include "protocol/replay.h"
#include "wire/frame.h"
#include "wire/messages.h"

namespace pccl::protocol {

/// One call of the program. The shell chooses the number and never reuses it.
using CallId = Id<struct CallTag, std::uint64_t>;

struct PeerOptions {
    GroupId group;
    SocketAddress advertised;  ///< with the listener's port; unspecified ip: the address from which the master sees this peer
    std::uint32_t lanes = 0;
    std::uint64_t island = 0;  ///< as in wire::Hello
    std::uint32_t island_peers = 0;
    std::uint64_t site = 0;  ///< as in wire::Hello
    IpAddress preferred;     ///< replaces an unspecified `advertised`, unless the master is reached from this address
    wire::FixedGroup fixed;  ///< as in wire::Hello
    /// An operation open for longer than this is reported to the master, which finds out which members wait for each other.
    Duration report_after = std::chrono::milliseconds(100);
    /// The membership ends when a lost master that keeps a journal has not come back for this time.
    Duration master_limit = std::chrono::minutes(10);
    /// Another master can lead the run. A silent one is then left early: the next one waits 10 s for its members by default.
    bool several_masters = false;
    /// An operation open for longer than this is included in a ProgressReport, and again at this interval.
    Duration progress_after = std::chrono::seconds(1);
};

/// The sizes of the run at one moment.
struct World {
    std::uint32_t global = 0;
    std::uint32_t group = 0;
    std::uint32_t groups = 0;
    std::uint32_t largest_group = 0;
    friend bool operator==(const World &, const World &) = default;
};

// Inputs: calls of the program.
struct Connect {
    CallId call;
};
struct UpdateTopology {
    CallId call;
};
struct ArePending {
    CallId call;
};
struct OptimizeTopology {
    CallId call;
};
struct PostReduce {
    CallId call;
    Tag tag;
    op::LossPolicy fault = op::LossPolicy::retry;
    PeerId root = {};  ///< of a rooted collective
};
struct Synchronize {
    CallId call;
    wire::OfferState offer;
};
struct SetGraph {
    CallId call;
    wire::GraphSpec graph;
};
struct AbortCalls {
    std::vector<Tag> unposted = {};  ///< of operations that the program has called, and that the shell has not posted yet
};
struct LeaveRun {};
/// The trainer of this peer has ended its training.
struct FinishTraining {
    wire::Finished message;
};
/// The trainer has come this far.
struct ReachStep {
    wire::Reached message;
};

// Inputs: events that the shell reports.
struct MasterUp {
    wire::Reach reach = {};
};
/// How a connection to the master has ended, or has failed to begin.
enum class Ending : std::uint8_t {
    broken,   ///< by an error or a timeout of the network
    closed,   ///< in order, by the other end
    refused,  ///< no process listens at the address, or a firewall rejects the connection
};
struct MasterDown {
    std::string why;
    Ending ending = Ending::broken;
};
struct FromMaster {
    wire::ToPeer message;
};
/// Bytes of an incomplete message arrived: the master is alive.
struct MasterBytesReceived {};
struct LinkEvent {
    PeerId other;
    std::uint32_t attempt = 0;
    bool up = false;
    std::string why;
    std::uint32_t round_trip_us = 0;
    wire::Way way = wire::Way::direct;
    wire::PathFault fault = wire::PathFault::none;
    wire::Records records = wire::Records::plain;
};
/// This peer holds the whole result of the operation.
struct OpFinished {
    OpId op;
};
/// Done has arrived from another member, for an operation that has started here.
struct DoneReceived {
    PeerId from;
    OpId op;
    bool all = false;  ///< as in SendDone
};
/// The callers of the operation disagree, or it cannot be carried out.
struct OpBroken {
    OpId op;
    pcclResult_t code;
    std::string why;
    bool own = false;  ///< only this peer's program made a mistake
};
/// The answer to CarryOps: the final elements of all its operations.
struct OpsCarried {
    std::vector<wire::CarriedOp> ops;
};
struct ProbeFinished {
    std::uint64_t round = 0;
    PeerId to;
    double mbit_per_s = 0;
};
struct SyncPulled {
    std::uint64_t sync = 0;
    bool ok = false;
    std::string why;
};
/// The program changed content that it offered for this synchronization.
struct OfferSpoiled {
    std::uint64_t sync = 0;
    std::string why;
};
/// The answer to ReportProgress.
struct ProgressReported {
    wire::ProgressReport progress;
};
/// The data plane needs a link to this member of the group, and uses it from now on.
struct NeedLink {
    PeerId other;
};
/// The program fetches state before its admission, or has ended that. It applies to later connections too.
struct HoldAdmission {
    wire::CatchUp state;
};
/// Replaces these fields of Hello. A connected peer ignores it.
struct TakeSeat {
    std::uint64_t island = 0;
    std::uint32_t island_peers = 0;
    std::string cut;
};
/// Sets these fields of PeerOptions, unless they are set. A connected peer ignores it.
struct FixGroup {
    wire::FixedGroup fixed;
    IpAddress preferred;
};
struct PeerTick {
    wire::Blocked blocked = wire::Blocked::none;  ///< whether the caller's threads only wait for operations
};

using PeerInput = std::variant<Connect, UpdateTopology, ArePending, OptimizeTopology, PostReduce, Synchronize, AbortCalls,
                               LeaveRun, MasterUp, MasterDown, FromMaster, LinkEvent, OpFinished, DoneReceived, OpBroken,
                               OpsCarried, ProbeFinished, SyncPulled, ProgressReported, PeerTick, MasterBytesReceived, SetGraph,
                               OfferSpoiled, NeedLink, HoldAdmission, FinishTraining, ReachStep, TakeSeat, FixGroup>;

// Effects. The shell carries them out in order.
struct DialMaster {};
/// Close the control connection when all bytes have been sent.
struct HangUp {
    bool silent = false;  ///< the master does not answer, so the connection may be dead
};
struct SendToMaster {
    wire::ToMaster message;
};
/// The call ended.
struct Complete {
    CallId call;
    pcclResult_t code = pcclSuccess;
    std::string why;
    World world;                 ///< its sizes now
    bool pending = false;        ///< the answer to ArePending
    std::uint64_t revision = 0;  ///< of Synchronize
    Lineage lineage = {};        ///< of Synchronize
};
struct MakeLink {
    wire::OpenLink link;
};
struct DropLink {
    PeerId other;
    bool gone = true;  ///< the peer has left the run for good
};
/// The link that NeedLink asked for cannot be made at present.
struct LinkRefused {
    PeerId other;
    std::string why;
};
/// The membership is over.
struct DropAllLinks {
    pcclResult_t code = pcclSuccess;
    std::string why;
    ErrorReason reason = ErrorReason::none;
};
/// Frames of this epoch are current from now on. Older frames are dropped, and newer ones must wait for their StartEpoch.
struct StartEpoch {
    ViewNumber epoch;
    std::vector<PeerId> ring;
    std::size_t rank = 0;
    bool full_mesh = false;
    wire::PathFacts path;
    std::vector<wire::RepairedOp> repaired;  ///< results that the first operations with these tags start from
    std::vector<std::uint32_t> sites = {};   ///< as in wire::View
    std::vector<std::uint32_t> tree = {};    ///< as in wire::View
    std::vector<std::uint32_t> hosts = {};   ///< as in wire::View
};
/// Start an operation. If CarryOps named its call, the operation continues what that call began.
struct StartOp {
    CallId call;
    OpId op;
};
/// Send Done to these members.
struct SendDone {
    OpId op;
    std::vector<PeerId> to;
    bool all = false;  ///< every member has the result; otherwise this peer and those below it in the tree
};
/// Do not touch the buffers of the operation any more.
struct EndOp {
    OpId op;
    CallId call;
    bool committed = false;
    bool continues = false;  ///< it was in CarryOps::finished, and its call gets a StartOp
};
/// Report the final elements of these operations with OpsCarried.
struct CarryOps {
    std::vector<OpId> ops;       ///< do not touch their buffers any more. Each call then either gets a StartOp or completes
    std::vector<OpId> finished;  ///< these have their results. They stay as they are until EndOp
};
/// Every operation with a number below `floor` whose tag is not in `keep` has ended. With a tag in `keep`, those below the
/// previous floor have ended. Calls that were held start after this effect.
struct DropTags {
    std::vector<Tag> keep;
    std::uint32_t floor = 0;  ///< unchanged if no tag is dropped
};
struct StartProbe {
    wire::Probe probe;
};
/// Send offered content to others, and pull the tensors that the plan lists. Replaces an earlier plan.
struct StartPull {
    wire::SyncPlan plan;
};
struct EndSync {
    bool committed = false;
    std::uint64_t sync = 0;  ///< committed: the plan that takes effect, if this peer had one
};
/// Report the progress of these operations and of the links: ProgressReported.
struct ReportProgress {
    std::vector<OpId> ops;
};
using PeerEffect =
    std::variant<DialMaster, HangUp, SendToMaster, Complete, MakeLink, DropLink, DropAllLinks, StartEpoch, StartOp, SendDone,
                 EndOp, CarryOps, DropTags, StartProbe, StartPull, EndSync, ReportProgress, Log, LinkRefused>;
using PeerEffects = std::vector<PeerEffect>;

/// The timeout in a Welcome, within limits: invalid values must not make a peer spin or wait forever.
Duration heartbeat_timeout(const wire::Welcome &welcome);

/// The longest wait of an aborted call for its outcome. The agreement takes two round trips, behind the data that is queued.
inline constexpr Duration kAbortLimit = std::chrono::milliseconds(1500);

/// The finalizer of SplitMix64.
std::uint64_t mixed(std::uint64_t x);

inline constexpr std::size_t kFewOperations = 64;
/// The pause after a pass over all open operations. It keeps the share of such passes in the processor time bounded.
Duration pause_after_work_on(std::size_t operations);

class Peer {
public:
    explicit Peer(const PeerOptions &options) : options_(options) {}

    void step(Time now, const PeerInput &input, PeerEffects &effects);
    std::optional<Time> next_timeout() const;

    /// Sets the address of the listener. Call it before Connect.
    void set_advertised(const SocketAddress &address) { options_.advertised = address; }

    PeerId id() const { return id_; }
    ViewNumber view() const { return view_.number; }
    const wire::CatchUp &catch_up() const { return catch_up_; }
    const wire::View &current_view() const { return view_; }
    World world() const;
    /// A heartbeat that the shell can send between two effects, if a step has very many. Nullopt: none may be sent now.
    std::optional<wire::Heartbeat> spare_heartbeat() const;
    /// The master's clock. Empty until heartbeats have measured it.
    std::optional<ClockOffset::Estimate> clock_offset(Time now) const { return clock_offset_.estimate(now); }
    /// Number of tags in memory.
    std::size_t tags_known() const { return tags_.size(); }

    const RunNews &news() const { return news_; }
    /// Why this peer is no member any more; success if it is one, has left, or never was one.
    Status removal() const { return state_ == State::idle && ended_ ? Status{Error{ended_->code, ended_->why}} : Status{}; }

private:
    enum class State { idle, dialing, greeting, newcomer, member };
    /// The control connection of a newcomer or member. The master can end and come back.
    enum class MasterLink {
        up,
        down,  ///< next dial at redial_at_
        dialing,
        resuming,    ///< Resume was sent; Welcome is next
        recovering,  ///< RecoveryReport was sent; missed decisions arrive until Resumed
    };

    struct OpState {
        CallId call;
        Time since;
        bool reported = false;  ///< in a Waiting message
        DoneVotes votes;
        std::optional<wire::OpFault> fault;  ///< sent to the master
        bool repairs = false;                ///< continues when members are lost, or is repeated in a fixed group
        PeerId root = {};
        bool finished() const { return votes.own; }
    };
    /// The last call with a tag.
    enum class Last {
        open,
        done,  ///< this peer has its result. Stays so if the caller aborts the call
        committed,
        failed,  ///< by OpFailed, at every member
    };
    struct Failure {
        pcclResult_t code;
        std::string why;
    };
    struct TagState {
        std::uint32_t next_seq = 0;
        Last last = Last::committed;
        /// Operations of this epoch that failed before they were called here, by number; every number >= next_seq.
        std::map<std::uint32_t, Failure> failed_seqs;
        /// Failures of the next calls in whatever epoch they are made, each with the number of calls it applies to (> 0). The
        /// calls failed at other members already.
        std::vector<std::pair<std::uint32_t, Failure>> pending_failures;
        bool over() const { return last == Last::committed || last == Last::failed; }
    };
    enum class Vote {
        unsent,  ///< the master is away, or an abort has not ended
        sent,
        withdrawn,  ///< by an Abort. The master answers it in any case
    };
    struct Exclusive {
        wire::Call kind;
        CallId call;
        std::uint32_t number;
        wire::OfferState offer;  ///< if `kind` is sync_shared_state
        Vote vote = Vote::sent;
    };
    struct Question {
        CallId call;
        std::uint64_t generation, k;
    };
    struct GraphCall {
        CallId call;
        wire::SetGraph message;
    };
    struct LostCall {
        CallId call;
        Tag tag;
        std::string why;
    };
    /// A call that continues in the next epoch if the view names it.
    struct CarriedCall {
        CallId call;
        std::uint32_t seq;
        PeerId root;
        std::optional<op::FinalRanges> final = {};  ///< set by OpsCarried
    };
    struct PauseState {
        wire::Paused answer;
        Time none_held_at;
    };
    struct HeldCall {
        CallId call;
        Tag tag;
        op::LossPolicy fault;
        PeerId root;
    };

    /// In the order in which they were made.
    struct HeldCalls {
        std::vector<HeldCall> calls;
        std::set<Tag> tags;

        void push_back(const HeldCall &call) {
            calls.push_back(call);
            tags.insert(call.tag);
        }
        auto begin() const { return calls.begin(); }
        auto end() const { return calls.end(); }
        bool empty() const { return calls.empty(); }
    };

    void on(const Connect &in);
    void on(const UpdateTopology &in);
    void on(const ArePending &in);
    void on(const OptimizeTopology &in);
    void on(const PostReduce &in);
    void on(const Synchronize &in);
    void on(const SetGraph &in);
    void on(const AbortCalls &in);
    void on(const LeaveRun &in);
    void on(const FinishTraining &in);
    void on(const ReachStep &in);
    void on(const MasterUp &in);
    void on(const MasterDown &in);
    void on(const FromMaster &in);
    void on(const LinkEvent &in);
    void on(const OpFinished &in);
    void on(const DoneReceived &in);
    void on(const OpBroken &in);
    void on(const OpsCarried &in);
    void on(const ProbeFinished &in);
    void on(const SyncPulled &in);
    void on(const OfferSpoiled &in);
    void on(const ProgressReported &in);
    void on(const PeerTick &in);
    void on(const MasterBytesReceived &) { master_heard_ = now_; }
    void on(const NeedLink &in);
    void on(const HoldAdmission &in);
    void on(const TakeSeat &in);
    void on(const FixGroup &in);

    void on(const wire::Welcome &m);
    void on(const wire::Removed &m);
    void on(const wire::Heartbeat &m);
    void on(const wire::OpenLink &m);
    void on(const wire::CloseLink &m);
    void on(const wire::NoLink &m);
    void on(const wire::Freeze &m);
    void on(const wire::View &m);
    void on(const wire::PendingAnswer &m);
    void on(const wire::News &m);
    bool answers_itself() const { return news_.is_quiet && (away() || now_ - master_heard_ > 2 * heartbeat_interval_); }
    void answer_own_questions();
    void on(const wire::OpFailed &m);
    void on(const wire::Probe &m);
    void on(const wire::CallDone &m);
    void on(const wire::SyncPlan &m);
    void on(const wire::SyncCommit &m);
    void on(const wire::Resumed &m);

    // peer_resume.cc: a master that is lost and comes back
    void on_master_lost(const std::string &why);
    bool has_master_ended(Ending ending);
    bool is_fixed() const { return options_.fixed.size != 0; }
    void send_resume();
    void on_welcome_back(const wire::Welcome &m);
    void rejoin(const wire::Welcome &m);
    wire::RecoveryReport recovery_report() const;
    void wait_for_master();
    void resend();
    void on_link_event(const LinkEvent &in);
    void new_generation(std::uint64_t generation);
    wire::Hello hello() const;
    void take_identity(const wire::Welcome &m);
    bool away() const { return master_link_ != MasterLink::up; }
    bool connected() const { return master_link_ != MasterLink::down && master_link_ != MasterLink::dialing; }
    void on(const wire::Notice &m);
    void on(const wire::LeaveRequest &m);
    void on(const wire::TraceRequest &) {}  // the shell writes the trace
    void on(const wire::StatusText &) {}    // only clients that do not join request it
    void on(const wire::Neighbours &m);
    void on(const wire::Punch &) {}  // the shell makes the connections of a link
    void on(const wire::UseRelay &) {}
    void on(const wire::RelayAccepted &) {}  // only relays receive these two
    void on(const wire::Permit &) {}
    void continue_connection(const wire::Welcome &m);
    Duration away_limit() const {
        if (is_fixed()) return resumable_ ? std::max(options_.master_limit, master_timeout_) : master_timeout_;
        return resumable_ ? options_.master_limit : std::min(options_.master_limit, master_timeout_);
    }
    Duration silence_limit() const { return replay_ ? router_timeout_ : master_timeout_; }

    // peer_abort.cc: calls that the program aborts
    void request_new_epoch();
    std::vector<CallId> take_unfinished_operations();
    bool awaits_outcome() const { return !ops_.empty() || exclusive_; }
    void follow_abort();
    void abandon_calls();
    bool settle_abandoned_vote(wire::Call kind, std::uint32_t number, pcclResult_t code, std::uint64_t decision);
    void note_missed(std::initializer_list<std::uint64_t> name);
    void fail_forfeited_calls();
    bool is_aborting() const { return aborted_ || abandoned_vote_; }

    // peer_pause.cc: a new view between two operations
    void on(const wire::Pause &m);
    void follow_pause();
    void leave_pause();
    void end_pause();

    // peer_tags.cc: tags that no operation uses
    void on(const wire::AskTags &m);
    void on(const wire::ForgetTags &m);
    TagState &tag_state(Tag tag);
    void end_tag_round();

    void dial_when_due();
    void start_exclusive(wire::Call kind, CallId call, wire::OfferState offer = {});
    void send_vote();
    void end_exclusive(pcclResult_t code, const std::string &why);
    /// Starts the vote or the operations that have waited, unless another reason holds them.
    void start_waiting_calls();
    std::optional<Failure> take_pending_failure(Tag tag);
    void open_op(const HeldCall &call);
    void start_op(const OpId &op, CallId call, op::LossPolicy fault, PeerId root);
    void start_epoch(const wire::View &view);
    /// How far the members came with a tag in the epoch that ends.
    struct Reached {
        std::uint32_t made = 0;  ///< one past the last call that any member made
        std::uint32_t over = 0;  ///< the number of the first call that is not over
        void at_least(std::uint32_t calls_made, std::uint32_t calls_over) {
            made = std::max(made, calls_made);
            over = std::max(over, calls_over);
        }
    };
    std::map<Tag, Reached> calls_reached(const wire::EpochOutcome &ended) const;
    std::set<OpId> committed_by(const wire::View &view, const std::map<Tag, Reached> &reached) const;
    std::vector<CallId> settle_finished(const wire::View &view, const std::set<OpId> &committed);
    void share(const OpId &op, OpState &state, DoneTree::Notice notice);
    void commit(const OpId &op);
    bool calls_wait() const { return freeze_ || tag_round_ || pause_ || is_aborting() || tags_.size() >= wire::kMaxTags; }
    void answer_freeze();
    static void add_pending_failures(TagState &state, std::uint32_t next_seq, const std::string &why);
    void look_at_operations();
    void send_waiting();
    void request_progress();
    void send_heartbeat(bool reconnects = false);
    bool reports_progress(const OpState &op) const { return !op.finished() && now_ - op.since >= options_.progress_after; }
    wire::Waiting waiting() const;
    void end_op(const OpId &op, const OpState &state, bool committed);
    void end_everything(pcclResult_t code, const std::string &why, ErrorReason reason = ErrorReason::none);
    std::vector<CallId> take_calls();
    void forget_epoch();
    void complete(CallId call, pcclResult_t code, const std::string &why);
    void refuse_unconnected(CallId call);
    /// Drops the message while the master is away: resend() sends the current state when it is back.
    void send(wire::ToMaster message);
    /// Sends although the restarted master has not recognized this peer yet.
    void send_now(wire::ToMaster message);
    void check_invariants() const;
    void fail(const std::string &why);
    friend struct PeerTestAccess;
    bool in_flight(Tag tag) const;

    PeerOptions options_;
    std::string cut_;  ///< as in wire::Hello
    wire::CatchUp catch_up_;
    State state_ = State::idle;
    Time now_;
    PeerEffects *effects_ = nullptr;  ///< of the step in progress

    PeerId id_;
    Secret run_{}, secret_{};
    std::uint64_t term_ = 0;  ///< of the last master: a peer never returns to an earlier one
    bool resumable_ = false;  ///< the master keeps a journal
    MasterLink master_link_ = MasterLink::up;
    Time down_since_, redial_at_;
    Ending ending_ = Ending::broken;  ///< of the connection that was lost at `down_since_`
    Duration redial_after_{};
    Duration heartbeat_interval_ = std::chrono::seconds(1);
    Duration master_timeout_ = std::chrono::seconds(30);
    /// Set if this peer is behind a router. It then takes a shorter silence for a lost mapping, and connects again.
    std::optional<Replay<wire::ToMaster>> replay_;
    Duration router_timeout_{};
    wire::Reach reach_;
    Time next_heartbeat_;
    Time next_progress_;
    Time next_look_, next_waiting_;  ///< with many open operations: of a look at all of them, and of a Waiting message
    Time master_heard_;
    ClockOffset clock_offset_;

    wire::View view_;
    std::optional<std::uint64_t> freeze_;  ///< the freeze in effect: new operations wait for the next view
    std::optional<PauseState> pause_;
    std::uint64_t generation_ = 0;
    std::uint64_t asked_ = 0;
    std::uint64_t answered_ = 0;                             ///< questions answered in this generation; <= asked_
    std::uint64_t yes_from_ = wire::RecoveryReport::kNever;  ///< the first question answered "yes"; < answered_, or kNever
    std::uint32_t next_call_number_ = 1;

    std::optional<Failure> ended_;  ///< how the last membership ended
    std::optional<Time> dial_at_;   ///< no attempt to join before this time
    std::string last_removal_;      ///< the reason in the last Removed
    std::optional<Exclusive> exclusive_;
    std::deque<Question> questions_;
    RunNews news_;
    bool has_met_stranger_ = false;  ///< at the master's address, since the master was lost
    std::deque<GraphCall> graph_calls_;
    std::uint32_t next_graph_call_ = 1;
    std::map<Tag, TagState> tags_;
    std::map<OpId, OpState> ops_;  ///< during a freeze only those with a result here: the view decides about them
    DoneTree done_tree_;
    wire::Blocked blocked_ = wire::Blocked::none;  ///< as in the last tick
    bool waiting_stale_ = false;                   ///< the last Waiting message is out of date
    std::vector<LostCall> lost_;                   ///< calls ended by the freeze; they complete with the next view
    std::map<Tag, CarriedCall> carried_;           ///< calls that may continue in the next epoch; only during a freeze
    HeldCalls held_;                               ///< calls made while calls_wait(); they start after it
    std::uint32_t floor_ = 0;                      ///< number of the first operation with a tag that is not in `tags_`
    std::optional<std::uint64_t> tag_round_;       ///< a round in progress: no operation starts before its ForgetTags
    std::optional<wire::ForgetTags> forgotten_;    ///< the last one of this epoch
    std::uint64_t new_tags_ = 0;                   ///< that got a counter since then
    std::uint64_t new_tags_reported_ = 0;

    // Aborted calls (peer_abort.cc).
    std::optional<Time> abandon_at_;          ///< set while one of them waits for its outcome
    std::set<OpId> abandoned_ops_;            ///< only if `aborted_`
    std::map<Tag, std::uint64_t> forfeited_;  ///< the number of calls that the others must still fail; only if `aborted_`
    std::uint64_t missed_ = 0;                ///< as in wire::Frozen; 0 unless `aborted_`
    std::optional<std::pair<wire::Call, std::uint32_t>> abandoned_vote_;  ///< its kind and its number

    // State that a RecoveryReport contains.
    wire::CallOutcome run_outcome_, group_outcome_;  ///< the last ones received
    std::map<PeerId, wire::KnownLink> links_;
    std::map<PeerId, Time> requested_;          ///< when a link was last requested, for each that was and still exists
    std::vector<wire::LinkReport> lost_links_;  ///< reports made while the master was away
    std::vector<wire::OpFailed> failures_;      ///< of this epoch
    std::optional<wire::Frozen> frozen_;        ///< the answer to freeze_, as sent
    bool aborted_ = false;                      ///< the caller aborted its calls in this epoch
};

}  // namespace pccl::protocol
