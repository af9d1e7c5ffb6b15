// The messages from a peer to the master. Each is a plain struct whose visit() lists its fields in wire order. Its
// type code is its index in ToMaster. docs/internals/protocol.md describes each with its meaning.
#pragma once

#include <array>
#include <cstdint>
#include <string>
#include <tuple>
#include <variant>
#include <vector>

#include <pccl/status.h>

#include "base/address.h"
#include "base/ids.h"
#include "base/lineage.h"
#include "base/training_report.h"
#include "op/operation_spec.h"
#include "op/quantization.h"
#include "wire/codec.h"
#include "wire/graph.h"
#include "wire/limits.h"
#include "wire/op_limits.h"
#include "wire/paths.h"
#include "wire/repair.h"
#include "wire/tags.h"
#include "wire/version.h"

namespace pccl::wire {

/// The calls that need every member of the run or the group, one at a time per peer.
enum class Call : std::uint8_t { none = 0, connect, update_topology, optimize_topology, sync_shared_state, all_reduce };
const char *name_of(Call call);  ///< the name of its function in the C API

/// The share of a program's calling threads that do nothing but wait for operations.
enum class Blocked : std::uint8_t { none = 0, some, all };

enum class Strategy : std::uint8_t { enforce_popular = 0, receive_only, send_only };

template <> struct EnumLimit<pcclResult_t> { static constexpr unsigned value = pcclStatusEnd_; };
template <> struct EnumLimit<Call> { static constexpr unsigned value = 6; };
template <> struct EnumLimit<Blocked> { static constexpr unsigned value = 3; };
template <> struct EnumLimit<Strategy> { static constexpr unsigned value = 3; };
template <> struct EnumLimit<Standing> { static constexpr unsigned value = 6; };
template <> struct EnumLimit<RunState> { static constexpr unsigned value = 4; };
template <> struct EnumLimit<Rollback> { static constexpr unsigned value = 3; };
template <> struct EnumLimit<RunOrder::Kind> { static constexpr unsigned value = 4; };
template <> struct EnumLimit<Intent> { static constexpr unsigned value = 3; };
template <> struct EnumLimit<LoopEnd> { static constexpr unsigned value = 3; };

template <class V> void visit(V &v, RunStep &m) { v(m.outer, m.inner); }
template <class V> void visit(V &v, RunRecord &m) { v(m.lineage, m.name, m.length, m.furthest, m.state, m.rollbacks); }
template <class V> void visit(V &v, RunEntry &m) {
    v(m.record, m.rollback, m.displaced_by, m.reached, m.founding, m.experiment, m.saved_step);
}
template <class V> void visit(V &v, RunOrder &m) { v(m.kind, m.number, m.step); }
template <class V> void visit(V &v, Lineage &m) { v(m.id, m.founding, m.rollbacks); }
template <class V> void visit(V &v, StateClaim &m) {
    v(m.standing, m.lineage, m.outer_steps, m.former, m.mixed, m.apart, m.inner_steps, m.intent, m.name, m.length, m.record,
      m.withheld, m.counts_samples, m.saved_data, m.experiment);
}

/// A group that is admitted as a whole, and gets no further members (protocol/master_fixed.cc).
struct FixedGroup {
    std::uint32_t size = 0;        ///< 0: the group is an ordinary one
    std::uint32_t silence_ms = 0;  ///< replaces the master's heartbeat timeout for the sender; 0: it does not
};
/// Ends the text of a loss by silence in a fixed group.
inline constexpr const char *kSilenceAdvice = "; PCCL_TORCH_SILENCE sets this limit, in seconds";

/// The first message of a peer.
struct Hello {
    std::uint32_t magic = kMagic;
    std::uint16_t version = kVersion;
    GroupId group;
    SocketAddress advertised;        ///< unspecified ip: the address that the master sees
    std::uint32_t lanes = 0;         ///< connections wanted per link; 0: no preference
    std::uint64_t island = 0;        ///< peers with the same number join and leave together; 0: none
    std::uint32_t island_peers = 0;  ///< number of peers of the island
    std::uint64_t site = 0;          ///< hash of the name of the peer's site; 0: the master finds the site
    Reach reach = {};
    /// How the island divides the model into parts. All peers that state a cut must state the same. "": none.
    std::string cut = {};
    FixedGroup fixed = {};
};
template <class V> void visit(V &v, Hello &m) {
    v(m.magic, m.version, m.group, m.advertised, m.lanes, m.island, m.island_peers, m.site, m.reach, bounded(m.cut, kMaxCut),
      m.fixed.size, m.fixed.silence_ms);
}

/// Proves that the sender is alive, in both directions. A peer sends an additional one when it has used many new tags.
struct Heartbeat {
    ViewNumber epoch;            ///< of the sender's group; 0 from the master, and from a peer without a group
    std::uint64_t new_tags = 0;  ///< tags that operations have used here for the first time since the last ForgetTags of `epoch`
    // Microseconds, from which a peer estimates the master's clock (protocol/clock_offset.h). 0: none.
    std::uint64_t clock_us = 0;     ///< the sender's clock
    std::uint64_t echo_us = 0;      ///< to a peer: the last `clock_us` that came from it
    std::uint64_t echo_age_us = 0;  ///< the time since that arrived
    std::uint64_t received = 0;     ///< messages, if Welcome::keeps (protocol/replay.h)
    bool reconnects = false;        ///< from a peer: it closes this connection, and continues on another one
};
template <class V> void visit(V &v, Heartbeat &m) {
    v(m.epoch, m.new_tags, m.clock_us, m.echo_us, m.echo_age_us, m.received, m.reconnects);
}

/// The link to `other` is up, could not be made, or broke.
struct LinkReport {
    PeerId other;
    std::uint32_t attempt = 0;  ///< number of the OpenLink that this answers
    bool up = false;
    std::uint32_t round_trip_us = 0;  ///< measured by the first connection's handshake; 0: not known
    std::string why;
    Way way = Way::direct;
    PathFault fault = PathFault::none;
    Records records = Records::plain;
};
template <class V> void visit(V &v, LinkReport &m) {
    v(m.other, m.attempt, m.up, m.round_trip_us, bounded(m.why, kMaxText), m.way, m.fault, m.records);
}

/// The vote to admit newcomers. `call` numbers this peer's calls, so that a late answer is not taken for that of the next call.
struct VoteUpdate {
    std::uint32_t call = 0;
};
template <class V> void visit(V &v, VoteUpdate &m) { v(m.call); }

/// The k-th question of a generation: is a newcomer ready?
struct AskPending {
    std::uint64_t generation = 0;
    std::uint64_t k = 0;
};
template <class V> void visit(V &v, AskPending &m) { v(m.generation, m.k); }

/// The vote to measure and reorder.
struct VoteOptimize {
    std::uint32_t call = 0;
};
template <class V> void visit(V &v, VoteOptimize &m) { v(m.call); }

/// The bandwidth that a probe from this peer to `to` measured; 0 if it failed.
struct ProbeReport {
    std::uint64_t round = 0;
    PeerId to;
    double mbit_per_s = 0;
};
template <class V> void visit(V &v, ProbeReport &m) { v(m.round, m.to, m.mbit_per_s); }

/// The operation cannot be done as its callers request. It must fail at every member.
struct OpFault {
    OpId op;
    pcclResult_t code = pcclInvalidUsage;
    std::string why;
    bool own = false;  ///< only the sender's program made a mistake: the other members' calls fail with pcclRankConnectionLost
};
template <class V> void visit(V &v, OpFault &m) { v(m.op, m.code, bounded(m.why, kMaxText), m.own); }

/// The number of a member's next call with one tag in the epoch that ends.
struct TagCount {
    Tag tag;
    std::uint32_t next_seq = 0;
    friend bool operator==(const TagCount &, const TagCount &) = default;
};
template <class V> void visit(V &v, TagCount &m) { v(m.tag, m.next_seq); }

/// How far a member's call has come.
enum class CallState : std::uint8_t {
    open = 0,   ///< the member has no result, and will get none in this epoch
    done,       ///< the member has its result, and has sent Done
    committed,  ///< the member knows that all members have the result
};
template <> struct EnumLimit<CallState> { static constexpr unsigned value = 3; };

/// A member's last call with one tag in the epoch that ends.
struct LastCall {
    Tag tag;
    std::uint32_t next_seq = 0;  ///< one past its number
    CallState state{};
};
template <class V> void visit(V &v, LastCall &m) { v(m.tag, m.next_seq, m.state); }

/// The answer to Freeze: this member begins and commits nothing more in the old epoch.
struct Frozen {
    std::uint64_t freeze = 0;
    std::vector<LastCall> calls;          ///< of every tag that this member knows
    std::vector<CarriedOp> carried = {};  ///< those that can continue
    /// A digest of the calls that this member has reported as failed, and that have succeeded since its last answer. 0: none.
    std::uint64_t missed = 0;
    /// One of these calls was of several groups, so no answer of this group can show that all its callers have missed it.
    static constexpr std::uint64_t kMissedAlone = UINT64_MAX;
};
template <class V> void visit(V &v, Frozen &m) {
    v(m.freeze, bounded(m.calls, kMaxTagsInMessage), bounded(m.carried, kMaxOpsInMessage), m.missed);
}

struct TensorOffer {
    std::string name;
    op::Type type = op::Type::u8;
    std::uint64_t count = 0;
    bool allow_content_inequality = false;
    std::array<std::uint8_t, 16> hash{};

    /// All fields except the hash of the content.
    auto shape() const { return std::tie(name, type, count, allow_content_inequality); }
    bool same_shape(const TensorOffer &o) const { return shape() == o.shape(); }
};
template <class V> void visit(V &v, TensorOffer &m) {
    v(bounded(m.name, kMaxTensorName), checked(m.type, op::is_operand), m.count, m.allow_content_inequality, m.hash);
}

/// The vote to synchronize shared state, with the content that this peer offers.
struct OfferState {
    std::uint32_t call = 0;
    std::uint64_t revision = 0;
    Strategy strategy = Strategy::enforce_popular;
    bool tainted = false;  ///< sent again to a restarted master after the content was partly overwritten
    std::vector<TensorOffer> tensors;
    StateClaim claim = {};
};
template <class V> void visit(V &v, OfferState &m) {
    v(m.call, m.revision, m.strategy, m.tainted, bounded(m.tensors, kMaxTensors), m.claim);
}

/// The sender has pulled everything in its SyncPlan (`ok`), or cannot.
struct SyncDone {
    std::uint64_t sync = 0;
    bool ok = false;
    std::string why;
};
template <class V> void visit(V &v, SyncDone &m) { v(m.sync, m.ok, bounded(m.why, kMaxText)); }

/// The caller requests the end of all its calls: the epoch ends, and a vote of the sender is withdrawn with a CallDone.
struct Abort {};
template <class V> void visit(V &, Abort &) {}

/// All operations that have been open here for a while. Replaces the last report.
struct Waiting {
    Blocked blocked = Blocked::none;  ///< the threads that make calls
    std::vector<OpId> ops;            ///< without a result here
    std::vector<OpId> done = {};      ///< with a result here, which some member lacks
};
template <class V> void visit(V &v, Waiting &m) {
    v(m.blocked, bounded(m.ops, kMaxOpsInMessage), bounded(m.done, kMaxOpsInMessage));
}

/// The sender leaves the run.
struct Leave {};
template <class V> void visit(V &, Leave &) {}

/// The sender's trainer has ended its loop. A peer that has not trained reports the record of its checkpoint with it.
struct Finished {
    LoopEnd how = LoopEnd::own;
    RunRecord record{};
    bool is_unsaved = false;  ///< the run is finished only when a peer has reported its last checkpoint
};
template <class V> void visit(V &v, Finished &m) { v(m.how, m.record, m.is_unsaved); }

/// The sender's trainer has come this far.
struct Reached {
    RunStep step;
    std::uint64_t length = 0;  ///< as in RunRecord
};
template <class V> void visit(V &v, Reached &m) { v(m.step, m.length); }

/// Confirms News that have ended RunNews::is_quiet. The sender has the answer "no" to this many questions (AskPending).
struct NewsSeen {
    std::uint64_t generation = 0;
    std::uint64_t answered = 0;
};
template <class V> void visit(V &v, NewsSeen &m) { v(m.generation, m.answered); }

/// The operation fails at every member. A member that has not called it yet fails its call when it makes it.
struct OpFailed {
    OpId op;
    pcclResult_t code = pcclInvalidUsage;
    std::string why;
    PeerId culprit = {};  ///< the only member whose call fails with `code`; the others' fail with pcclRankConnectionLost. 0: all
                          ///< fail with `code`
};
template <class V> void visit(V &v, OpFailed &m) { v(m.op, m.code, bounded(m.why, kMaxText), m.culprit); }

/// How a call of all members ended, as a member that received it reports it.
struct CallOutcome {
    std::uint64_t decision = 0;
    ViewNumber epoch;  ///< of the group, if it was a call of a group
    Call kind = Call::none;
    pcclResult_t code = pcclSuccess;
    std::uint64_t sync = 0, revision = 0;  ///< if a synchronization succeeded
    std::string why;
};
template <class V> void visit(V &v, CallOutcome &m) {
    v(m.decision, m.epoch, m.kind, m.code, m.sync, m.revision, bounded(m.why, kMaxText));
}

struct KnownLink {
    PeerId other;
    std::uint32_t attempt = 0;
    ViewNumber epoch;  ///< the epoch in which the attempt began
    bool up = false;
    std::uint32_t round_trip_us = 0;
    Way way = Way::direct;
    Records records = Records::plain;
};
template <class V> void visit(V &v, KnownLink &m) { v(m.other, m.attempt, m.epoch, m.up, m.round_trip_us, m.way, m.records); }

/// The first message to a master that has restarted: the identity of this peer. The master answers Welcome with the same id, or
/// Removed. A newcomer that the journal does not know gets a Welcome with a new id.
struct Resume {
    Hello hello;  ///< as sent to the last master
    Secret run{};
    PeerId peer;
    Secret secret{};
    bool member = false;
    ViewNumber view;
    std::uint64_t term = 0;       ///< of the last master; 0: the peer knows one address only, so no other master can lead the run
    std::uint64_t continues = 0;  ///< the term of the master with which the peer can continue its last connection; 0: none
    std::uint64_t received = 0;   ///< messages on that connection
};
template <class V> void visit(V &v, Resume &m) {
    v(m.hello, m.run, m.peer, m.secret, m.member, m.view, m.term, m.continues, m.received);
}

/// The answer to the Welcome of a master that has restarted: every decision that this member has received.
struct RecoveryReport {
    ViewNumber view, epoch;
    std::uint64_t generation = 0;
    std::uint64_t answered = 0;              ///< questions answered in this generation
    std::uint64_t yes_from = kNever;         ///< the first of these that was answered "yes"
    CallOutcome run_outcome, group_outcome;  ///< the last ones received
    Call open = Call::none;                  ///< the call of all members for which it has voted
    std::uint32_t open_number = 0;
    bool aborted = false;        ///< the caller aborted its calls in this epoch
    std::vector<Frozen> frozen;  ///< one or none: the answer to a Freeze whose View has not arrived
    std::vector<KnownLink> links;
    std::vector<OpFailed> failures;     ///< received in this epoch
    std::vector<ForgetTags> forgotten;  ///< one or none: the last one of this epoch

    static constexpr std::uint64_t kNever = UINT64_MAX;
};
template <class V> void visit(V &v, RecoveryReport &m) {
    v(m.view, m.epoch, m.generation, m.answered, m.yes_from, m.run_outcome, m.group_outcome, m.open, m.open_number, m.aborted,
      bounded(m.frozen, 1), bounded(m.links, kMaxPeers), bounded(m.failures, kMaxOpenOps), bounded(m.forgotten, 1));
}

/// The progress of an operation that has been open for a while.
struct OpProgress {
    OpId op;
    op::Collective collective{};
    std::uint64_t size = 0;     ///< bytes of the longer one of the caller's buffers
    bool awaited = false;       ///< a thread of the caller only waits for it
    std::uint32_t open_ms = 0;  ///< time since it was called
    std::uint32_t idle_ms = 0;  ///< time since its bytes last arrived or were sent
    std::uint64_t sent = 0, received = 0;
    std::vector<PeerId> waits_for;  ///< members whose bytes are missing
};
template <class V> void visit(V &v, OpProgress &m) {
    v(m.op, m.collective, m.size, m.awaited, m.open_ms, m.idle_ms, m.sent, m.received, bounded(m.waits_for, kMaxReported));
}

/// The link to `other` as its sender measures it: counters are sums over its connections since it was made, times and rates those
/// of the worst connection.
struct LinkProgress {
    PeerId other;
    std::uint64_t sent = 0, received = 0, outstanding = 0;  ///< outstanding: sent and not acknowledged
    std::uint32_t stalled_ms = 0;                           ///< time since any of `outstanding` was acknowledged
    std::uint32_t unanswered_ms = 0;                        ///< time since the other end last answered at all; 0: it answers
    std::uint32_t round_trip_us = 0;
    std::uint64_t retransmitted = 0;
    std::uint32_t looks = 0, backlogged = 0;  ///< samples, and samples in which it had more to send than it could
    std::uint64_t busy_us = 0, receiver_limited_us = 0, buffer_limited_us = 0;
    std::uint64_t bytes_per_s = 0;
};
template <class V> void visit(V &v, LinkProgress &m) {
    v(m.other, m.sent, m.received, m.outstanding, m.stalled_ms, m.unanswered_ms, m.round_trip_us, m.retransmitted, m.looks,
      m.backlogged, m.busy_us, m.receiver_limited_us, m.buffer_limited_us, m.bytes_per_s);
}

/// Sent once a second while an operation has been open for a second or more. The master uses it to find the member that delays
/// others.
struct ProgressReport {
    std::vector<OpProgress> ops;
    std::vector<LinkProgress> links;
};
template <class V> void visit(V &v, ProgressReport &m) { v(bounded(m.ops, kMaxReported), bounded(m.links, kMaxReported)); }

/// A request for the group's graph of neighbours.
struct SetGraph {
    std::uint32_t call = 0;  ///< number of this peer's request, from 1
    GraphSpec graph;
};
template <class V> void visit(V &v, SetGraph &m) { v(m.call, m.graph); }

/// The program changed content that this peer offered while other members pulled it: the synchronization fails.
struct StateFault {
    std::uint64_t sync = 0;
    std::string why;
};
template <class V> void visit(V &v, StateFault &m) { v(m.sync, bounded(m.why, kMaxText)); }

/// A number that a program shows in the run's status: pcclPublish().
struct PublishedValue {
    std::string name;
    double value = 0;
};
template <class V> void visit(V &v, PublishedValue &m) { v(bounded(m.name, kMaxLabel), m.value); }

/// The histogram of operations: bucket i counts those that took at most 4^i ms, and the last bucket all longer ones.
inline constexpr std::size_t kDurationBuckets = 10;
constexpr std::size_t bucket_of(std::uint64_t duration_us) {
    std::size_t bucket = 0;
    for (std::uint64_t bound = 1000; bucket + 1 < kDurationBuckets && duration_us > bound; bound *= 4)
        ++bucket;
    return bucket;
}

/// The path to `other` as the sender measures it: the sum over its connections, and the longest round trip.
struct PathReport {
    PeerId other;
    std::uint32_t round_trip_us = 0;
    std::uint64_t retransmitted = 0;  ///< segments since the link was made
    std::uint64_t bytes_per_s = 0;    ///< the last rate while there was enough to send; 0: not known
};
template <class V> void visit(V &v, PathReport &m) { v(m.other, m.round_trip_us, m.retransmitted, m.bytes_per_s); }

/// How far a peer has come with the tensors of its SyncPlan, in bytes. All 0: it pulls nothing.
struct PullProgress {
    std::uint64_t done = 0, total = 0;
    std::uint64_t bytes_per_s = 0;  ///< that arrived on its links in the last seconds

    friend bool operator==(const PullProgress &, const PullProgress &) = default;
};
template <class V> void visit(V &v, PullProgress &m) { v(m.done, m.total, m.bytes_per_s); }

template <> struct EnumLimit<TrainingReport::Phase> { static constexpr unsigned value = 4; };
template <> struct EnumLimit<TrainingReport::Flaw> { static constexpr unsigned value = 3; };
template <> struct EnumLimit<TrainingReport::Checkpoint> { static constexpr unsigned value = 3; };
template <class V> void visit(V &v, TrainingReport &m) {
    v(m.phase, m.flaw, m.checkpoint, m.lineage, m.fragments, m.outer_steps, m.inner_steps, m.total_steps, m.checkpoint_step,
      m.rounds_left_out, m.void_averages, m.longest_pause_us, m.now_us, m.step_at_us, m.outer_step_at_us, m.flaw_at_us,
      m.checkpoint_at_us, m.window.time_us, m.window.waited_us, m.window.own_steps, m.window.inner_steps, m.window.outer_steps,
      m.has_directory, m.order_seen, m.order_saved, m.epoch_samples, bounded(m.save_failure, kMaxText), m.window.sent_bytes,
      m.cannot_help, bounded(m.plan, kMaxText), bounded(m.plan_reason, kMaxText), m.uploaded);
}

/// The sender as the run's status shows it. Sent after Welcome, and at most once a second when a field has changed. Counters
/// begin at 0 when the communicator is made.
struct PeerReport {
    std::string name, host, version;
    std::uint64_t operations = 0;          ///< that have succeeded
    std::uint64_t sent = 0, received = 0;  ///< bytes of operations and of shared state
    std::uint64_t communicating_us = 0;    ///< time in which an operation was in flight
    std::uint64_t duration_us = 0;         ///< sum of the durations of these operations
    std::vector<std::uint64_t> durations;  ///< their histogram: bucket_of()
    std::vector<PublishedValue> published;
    std::string device;    ///< the accelerator whose memory it has passed to the library; "": none
    std::string trace;     ///< the file of its last trace; "": none
    bool leaving = false;  ///< it has received LeaveRequest
    std::vector<PathReport> paths;
    PullProgress pull = {};
    std::uint32_t min_peers = 0;  ///< its trainer waits until this many members have the state; 0: it does not
    TrainingReport training = {};
    std::string waits_for = {};  ///< in a call that has made no progress for a minute; "": it has none
    std::uint32_t waited_s = 0;
};
template <class V> void visit(V &v, PeerReport &m) {
    v(bounded(m.name, kMaxLabel), bounded(m.host, kMaxLabel), bounded(m.version, kMaxLabel), m.operations, m.sent, m.received,
      m.communicating_us, m.duration_us, bounded(m.durations, kDurationBuckets), bounded(m.published, kMaxPublished),
      bounded(m.device, kMaxLabel), bounded(m.trace, kMaxText), m.leaving, bounded(m.paths, kMaxReported), m.pull, m.min_peers,
      m.training, bounded(m.waits_for, kMaxText), m.waited_s);
}

/// The parts of the status of a run.
enum class StatusPart : std::uint8_t { status, events, samples, metrics };
template <> struct EnumLimit<StatusPart> { static constexpr unsigned value = 4; };

/// Requests a part of the status. The first message of a client that does not join. The master answers with StatusText and ends
/// the connection.
struct StatusRequest {
    StatusPart part = StatusPart::status;
    std::uint64_t after = 0;  ///< events: those with a larger number
};
template <class V> void visit(V &v, StatusRequest &m) { v(m.part, m.after); }

/// The changes that an operator can make to a run.
enum class RunAction : std::uint8_t {
    drain = 0,        ///< asks peer `value` to leave
    remove,           ///< removes peer `value`
    admit,            ///< `value` 0: newcomers are refused; 1: they are admitted again
    straggler_limit,  ///< stragglers are removed after `value` milliseconds; 0: never
    write_traces,     ///< every peer writes a trace file
    end_wait,         ///< a new run no longer waits for lost members
    forget,           ///< the states of runs without members no longer win over other ones
    save,             ///< all trainers save now
    pause,            ///< all trainers save and end, and the run can continue later
    finish,           ///< all trainers end with one final model
    keep_out,         ///< as `remove`, and the peer's machine cannot join again
    let_in,           ///< the machine of the former peer `value` can join again
};
template <> struct EnumLimit<RunAction> { static constexpr unsigned value = 12; };

/// The first message of a client that does not join, and whose token has the role admin. The master answers with an empty
/// StatusText, or with Removed and the reason why it did nothing, and ends the connection.
struct RunCommand {
    RunAction action = RunAction::drain;
    std::uint64_t value = 0;
};
template <class V> void visit(V &v, RunCommand &m) { v(m.action, m.value); }

/// A line for the events of the run, for example from the program that starts peers. The first message of a client that does not
/// join. The master answers as to a RunCommand.
struct Remark {
    std::string text;  ///< at least one byte
};
template <class V> void visit(V &v, Remark &m) { v(bounded(m.text, kMaxText)); }

/// The sender needs a link to `other`, a member of its group. Sent again while it is in use.
struct RequestLink {
    PeerId other;
};
template <class V> void visit(V &v, RequestLink &m) { v(m.other); }

/// A newcomer fetches the shared state from the members. The first one follows Welcome, before any LinkReport.
struct CatchUp {
    bool holds = false;                 ///< it must not be admitted yet
    std::uint64_t done = 0, total = 0;  ///< bytes of the state; `total` is 0 if it does not fetch
    bool falls_behind = false;          ///< it has stopped, because it does not gain on the members
    /// If it falls behind: the rate at which it receives, and the rate of the members' averages.
    std::uint64_t bytes_per_s = 0, needed_per_s = 0;
    bool rests = false;  ///< with `holds`: it fetches nothing, because its link has slowed the run. A member leaves next

    friend bool operator==(const CatchUp &, const CatchUp &) = default;
};
template <class V> void visit(V &v, CatchUp &m) {
    v(m.holds, m.done, m.total, m.falls_behind, m.bytes_per_s, m.needed_per_s, m.rests);
}

using ToMaster = std::variant<Hello, Heartbeat, LinkReport, VoteUpdate, AskPending, VoteOptimize, ProbeReport, OpFault, Frozen,
                              OfferState, SyncDone, Abort, Waiting, Leave, Resume, RecoveryReport, ProgressReport, SetGraph,
                              TagsInUse, StateFault, PeerReport, StatusRequest, RunCommand, Remark, RequestLink, CatchUp,
                              PunchOffer, NeedRelay, OfferRelay, LinkRate, Paused, Finished, Reached, NewsSeen>;

}  // namespace pccl::wire
