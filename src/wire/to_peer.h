// The messages from the master to a peer. Each is a plain struct whose visit() lists its fields in wire order. Its
// type code is its index in ToPeer. docs/internals/protocol.md describes each with its meaning.
#pragma once

#include <cstdint>
#include <string>
#include <variant>
#include <vector>

#include "wire/to_master.h"

namespace pccl::wire {

/// The newcomer gets its id. It is not a member before its first View.
struct Welcome {
    std::uint16_t version = kVersion;
    Secret run{};
    PeerId you;
    Secret secret{};  ///< of this peer: proves its identity to a restarted master
    std::uint32_t heartbeat_interval_ms = 1000;
    std::uint32_t heartbeat_timeout_ms = 10000;
    bool resumable = false;  ///< the master keeps a journal: if it ends, it can come back
    std::uint64_t term = 0;  ///< number of the master's process in this run
    bool keeps = false;      ///< the peer is behind a router: both ends keep their messages, to continue on another connection
    bool continued = false;  ///< this connection continues the last one
    std::uint64_t received = 0;  ///< messages on the last one
};
template <class V> void visit(V &v, Welcome &m) {
    v(m.version, m.run, m.you, m.secret, m.heartbeat_interval_ms, m.heartbeat_timeout_ms, m.resumable, m.term, m.keeps,
      m.continued, m.received);
}

/// Not admitted, or no longer a member. The connection closes after it.
struct Removed {
    pcclResult_t code = pcclMasterConnectionFailed;
    std::string why;
    std::uint32_t pause_ms = 0;  ///< the receiver waits for a random part of this time before it connects again
};
template <class V> void visit(V &v, Removed &m) { v(m.code, bounded(m.why, kMaxText), m.pause_ms); }

/// Make a link to `other`: dial it, or expect it to dial. Replaces an older link to it.
struct OpenLink {
    PeerId other;
    std::uint32_t attempt = 0;
    bool dial = false;
    SocketAddress address;    ///< where to dial
    std::uint32_t lanes = 0;  ///< connections of the link; 0: the dialler chooses
    Secret token{};           ///< proves to each end that the master meant the other
    Search search = {};
};
template <class V> void visit(V &v, OpenLink &m) { v(m.other, m.attempt, m.dial, m.address, m.lanes, m.token, m.search); }

/// The link to `other` ends.
struct CloseLink {
    PeerId other;
    bool gone = true;  ///< `other` has left the run for good; otherwise the link was not needed any more
};
template <class V> void visit(V &v, CloseLink &m) { v(m.other, m.gone); }

/// A view of this group ends: stop its operations, start none, answer Frozen.
struct Freeze {
    std::uint64_t freeze = 0;
    std::string why;
    std::vector<PeerId> absent = {};  ///< after an abort in a fixed group: the members that had not made the aborted call
};
template <class V> void visit(V &v, Freeze &m) { v(m.freeze, bounded(m.why, kMaxText), bounded(m.absent, kMaxPeers)); }

struct GroupSize {
    GroupId group;
    std::uint32_t size = 0;
};
template <class V> void visit(V &v, GroupSize &m) { v(m.group, m.size); }

/// Facts about the paths between the members of a group, equal at all of them. 0: not known.
struct PathFacts {
    std::uint32_t round_trip_us = 0;      ///< the longest between any two members
    std::uint32_t mbit_per_s = 0;         ///< of the slowest link of the ring, if all were measured
    std::uint32_t inside_mbit_per_s = 0;  ///< of its slowest link inside a site, if there are sites and all were measured
    friend bool operator==(const PathFacts &, const PathFacts &) = default;
};
template <class V> void visit(V &v, PathFacts &m) { v(m.round_trip_us, m.mbit_per_s, m.inside_mbit_per_s); }

/// The outcome of the last calls of an epoch. Each number is the next one of the tag in that epoch.
struct EpochOutcome {
    std::vector<TagCount> committed;   ///< every member has the result of the call before this number
    std::vector<TagCount> begun;       ///< the call before this number failed at some member: it fails at every member
    std::vector<TagCount> unmet;       ///< the call before this number could never meet the others: it fails where it was made
    std::vector<RepairedOp> repaired;  ///< calls that continue
    friend bool operator==(const EpochOutcome &, const EpochOutcome &) = default;
};
template <class V> void visit(V &v, EpochOutcome &m) {
    v(bounded(m.committed, kMaxTagsInMessage), bounded(m.begun, kMaxOpsInMessage), bounded(m.unmet, kMaxOpsInMessage),
      bounded(m.repaired, kMaxOpsInMessage));
}

/// A membership: the sizes of all groups of the run, and the members of the receiver's group.
struct View {
    ViewNumber number;
    ViewNumber epoch;                  ///< the view that began this group's current ring; part of the names of operations
    std::vector<PeerId> ring;          ///< the group's members in ring order; block 0 belongs to the first
    std::vector<GroupSize> groups;     ///< sizes of all groups of the run
    bool full_mesh = false;            ///< every two members of the group have a link
    std::vector<std::uint32_t> tree;   ///< the way of Done, as in protocol/done_tree.h; empty: from each member to all others
    std::vector<std::uint32_t> sites;  ///< the site of each member of `ring`, numbered from 0; empty: all are at one site
    std::vector<std::uint32_t> hosts;  ///< the host of each member, numbered as `sites`; empty: hosts do not matter
    PathFacts path;                    ///< as measured when the ring was made
    std::uint64_t generation = 0;      ///< generation of AskPending
    EpochOutcome ended;                ///< the calls of the last epoch
    std::string why;                   ///< the reason for the change
    std::uint32_t left = 0;            ///< members of a fixed group that have left in order; a restarted master counts from 0
};
template <class V> void visit(V &v, View &m) {
    v(m.number, m.epoch, bounded(m.ring, kMaxPeers), bounded(m.groups, kMaxPeers), m.full_mesh, bounded(m.tree, kMaxPeers),
      bounded(m.sites, kMaxPeers), bounded(m.hosts, kMaxPeers), m.path, m.generation, m.ended, bounded(m.why, kMaxText), m.left);
}

struct PendingAnswer {
    std::uint64_t generation = 0;
    std::uint64_t k = 0;
    bool pending = false;
};
template <class V> void visit(V &v, PendingAnswer &m) { v(m.generation, m.k, m.pending); }

/// Send to `to` at full speed for `duration_ms` and report.
struct Probe {
    std::uint64_t round = 0;
    PeerId to;
    std::uint32_t duration_ms = 0;
};
template <class V> void visit(V &v, Probe &m) { v(m.round, m.to, m.duration_ms); }

/// The receiver's call ended. After update_topology a new `generation` begins, and its questions are numbered from 0.
struct CallDone {
    Call kind = Call::none;
    std::uint32_t call = 0;  ///< its number in the vote; 0 for connect
    pcclResult_t code = pcclSuccess;
    std::uint64_t generation = 0;
    std::string why;
    /// Number of decided calls of the whole run, or of the group if it was a call of the group. Members with the same number have
    /// received the same outcomes. 0: decided for the receiver only.
    std::uint64_t decision = 0;
};
template <class V> void visit(V &v, CallDone &m) {
    v(m.kind, m.call, m.code, m.generation, bounded(m.why, kMaxText), m.decision);
}

struct PullTensor {
    std::uint32_t index = 0;  ///< its index in the offer
    std::array<std::uint8_t, 16> hash{};
    std::vector<PeerId> sources;
};
template <class V> void visit(V &v, PullTensor &m) { v(m.index, m.hash, bounded(m.sources, kMaxPeers)); }

/// The outcome of the election: the tensors that the receiver of this message must pull (none at a source), and from which peers.
struct SyncPlan {
    std::uint64_t sync = 0;
    std::uint32_t call = 0;
    bool in_place = false;  ///< pull directly over the old content: no peer can need it
    std::vector<PullTensor> pull;
};
template <class V> void visit(V &v, SyncPlan &m) { v(m.sync, m.call, m.in_place, bounded(m.pull, kMaxTensors)); }

/// Every member holds the content of `revision`.
struct SyncCommit {
    std::uint32_t call = 0;
    std::uint64_t sync = 0;  ///< the election that it ends; content pulled for an earlier one is invalid
    std::uint64_t revision = 0;
    std::uint64_t decision = 0;  ///< as in CallDone
    Lineage lineage = {};        ///< of a state of trainers
};
template <class V> void visit(V &v, SyncCommit &m) { v(m.call, m.sync, m.revision, m.decision, m.lineage); }

struct News {
    RunNews run;
};
template <class V> void visit(V &v, News &m) {
    v(m.run.lineage, m.run.finishers, m.run.over_ms, m.run.is_quiet, m.run.must_serve, m.run.is_alone, m.run.final_step,
      m.run.order, bounded(m.run.runs, RunNews::kMostRuns), m.run.has_trainers, m.run.further_step, m.run.has_ready,
      m.run.is_abandoned, m.run.kept_out, bounded(m.run.cut, kMaxCut), m.run.receipts);
}

/// The restarted master knows this peer again and has sent it every decision that it had missed. The peer sends again whatever it
/// waits for.
struct Resumed {
    std::uint64_t generation = 0;
    std::uint64_t decision = 0;  ///< of the last call of the whole run
};
template <class V> void visit(V &v, Resumed &m) { v(m.generation, m.decision); }

/// A finding of the master as text, for the log.
struct Notice {
    std::string why;
};
template <class V> void visit(V &v, Notice &m) { v(bounded(m.why, kMaxText)); }

/// The new neighbours of the receiver. With a code: the reason why the requested graph was refused.
struct Neighbours {
    std::uint32_t call = 0;  ///< the receiver's request that this answers; 0: none
    pcclResult_t code = pcclSuccess;
    std::string why;
    GraphSpec graph;
    std::uint64_t epoch = 0;         ///< increases with every change of the group's graph
    std::vector<PeerId> neighbours;  ///< exponential graph: in the order of its phases; other graphs: ascending
};
template <class V> void visit(V &v, Neighbours &m) {
    v(m.call, m.code, bounded(m.why, kMaxText), m.graph, m.epoch, bounded(m.neighbours, kMaxPeers));
}

/// The answer to StatusRequest: JSON, or metrics.
struct StatusText {
    std::string text;
};
template <class V> void visit(V &v, StatusText &m) { v(bounded(m.text, kMaxStatusText)); }

/// An operator asks the receiver to leave the run when it can. Trainers do so after their next outer step.
struct LeaveRequest {
    std::string why;
};
template <class V> void visit(V &v, LeaveRequest &m) { v(bounded(m.why, kMaxText)); }

/// An operator wants the receiver to write a trace file.
struct TraceRequest {};
template <class V> void visit(V &, TraceRequest &) {}

/// The requested link to `other` cannot be made at present.
struct NoLink {
    PeerId other;
    std::string why;
};
template <class V> void visit(V &v, NoLink &m) { v(m.other, bounded(m.why, kMaxText)); }

using ToPeer = std::variant<Welcome, Removed, Heartbeat, OpenLink, CloseLink, Freeze, View, PendingAnswer, OpFailed, Probe,
                            CallDone, SyncPlan, SyncCommit, Resumed, Notice, Neighbours, AskTags, ForgetTags, StatusText,
                            LeaveRequest, TraceRequest, NoLink, Punch, UseRelay, RelayAccepted, Permit, Pause, News>;

}  // namespace pccl::wire
