// Holds the facts about a peer's membership that the I/O thread publishes and the application's threads read. Every function is
// thread-safe.
//
// Guarantee: world() changes only when an API call returns, so the application sees the same world sizes between two of its
// calls.
#pragma once

#include <atomic>
#include <cstring>
#include <mutex>
#include <optional>
#include <vector>

#include "base/result.h"
#include "peer/member_names.h"
#include "protocol/peer.h"

namespace pccl::peer {

/// Describes this peer's group at one moment.
struct GroupSnapshot {
    /// This checksum of the run's id identifies the run.
    std::uint64_t run = 0;
    PeerId self;
    /// This is the number of the membership view in which the group's current ring was formed, or 0 if this peer is not
    /// connected.
    ViewNumber epoch;
    /// Lists the members of the group in the order in which they joined.
    std::vector<PeerId> members;
    /// Lists members in the order in which they own the shards of a buffer. Members that are not listed follow in the order of
    /// their ids (see collective::places_in()).
    std::vector<PeerId> order;
    /// Identifies the communication graph from which `neighbours` comes. It is 0 if no graph is set.
    std::uint64_t graph_epoch = 0;
    std::vector<PeerId> neighbours;
    /// Lists the members that had not made a call when it was aborted, in a group with fixed members. The list comes from the
    /// first wire::Freeze message that named any.
    std::vector<PeerId> absent;
    /// Counts the members that have left a group with fixed members in an orderly way. A restarted master counts from 0 again.
    std::uint32_t left = 0;
};

/// Describes the progress of an API call that can take long, such as connecting or synchronizing the shared state.
struct CallProgress {
    /// Points to a string literal that describes the call's current phase. It is "" if no long call is in progress.
    const char *phase = "";
    /// The current phase has completed this many bytes or connections.
    std::uint64_t done = 0;
    /// The current phase has this many bytes or connections in all. It is 0 if the number is not known.
    std::uint64_t total = 0;
    /// Whether `done` and `total` count bytes. Otherwise they count connections.
    bool in_bytes = false;
    /// The current phase began at this time.
    Time since{};
};

/// Passes the state of a peer's membership from the I/O thread to the application's threads.
class PublishedState {
public:
    /// Returns an error if this peer has never been connected to a run, or if its membership has ended.
    Status check_connected() const {
        if (connected_) return {};
        const std::lock_guard lock(mutex_);
        return ended_.value_or(Error{pcclInvalidUsage, "not connected: call pcclConnect first"});
    }

    /// Returns true if this peer is the only member of its group. In that case it also updates world(), because the API call that
    /// asks is about to return.
    bool alone() {
        if (!alone_) return false;
        const std::lock_guard lock(mutex_);
        world_ = newest_world_;
        return true;
    }

    RunNews news() const { return read(news_); }
    void set_news(const RunNews &news) {
        const std::lock_guard lock(mutex_);
        news_ = news;
    }
    MemberNames names() const { return read(names_); }
    void set_names(MemberNames names) {
        const std::lock_guard lock(mutex_);
        names_ = std::move(names);
    }
    protocol::World world() const { return read(world_); }
    GroupSnapshot group() const { return read(group_); }
    CallProgress progress() const { return read(progress_); }

    /// Calls `change` with the group's snapshot under the mutex, so that it can modify the snapshot.
    template <class Change> void change_group(Change &&change) {
        const std::lock_guard lock(mutex_);
        change(group_);
    }

    /// Records a new membership of the group. world() does not show the new sizes until an API call returns.
    void begin_epoch(PeerId self, ViewNumber epoch, std::vector<PeerId> members, const protocol::World &world) {
        const std::lock_guard lock(mutex_);
        group_.self = self;
        group_.epoch = epoch;
        newest_world_ = world;
        alone_ = members.size() == 1;
        group_.members = std::move(members);
    }

    /// Publishes `world` as the sizes that the application sees, just before an API call returns. The first world that has
    /// members marks this peer as connected.
    void end_call(const protocol::World &world) {
        const std::lock_guard lock(mutex_);
        world_ = world;
        if (world.global > 0 && !connected_) {
            connected_ = true;
            ended_.reset();
        }
    }

    /// Marks this peer as disconnected, so that later calls fail with `why`. Call it before ending the calls in progress, so that
    /// calls made after them fail too.
    void end_membership(const Error &why) {
        const std::lock_guard lock(mutex_);
        if (connected_) ended_ = why;
        connected_ = false;
        alone_ = false;
        group_ = {};
    }

    /// Clears the stored reason for the end of the membership. Later calls need no reason if the application has left by itself.
    void forget_end() {
        const std::lock_guard lock(mutex_);
        ended_.reset();
    }

    /// Publishes the progress of the current call. Its field `since` becomes `now` if the phase has changed, and is kept
    /// otherwise.
    void set_progress(CallProgress progress, Time now) {
        const std::lock_guard lock(mutex_);
        progress.since = std::strcmp(progress.phase, progress_.phase) == 0 ? progress_.since : now;
        progress_ = progress;
    }

private:
    template <class Value> Value read(const Value &value) const {
        const std::lock_guard lock(mutex_);
        return value;
    }

    // These two flags are atomic because every operation reads them without taking the mutex.
    std::atomic<bool> connected_{false};
    std::atomic<bool> alone_{false};

    mutable std::mutex mutex_;
    /// Holds the sizes of the run and its groups at the time when the last API call returned.
    protocol::World world_;
    /// Holds the sizes of the run and its groups after the group's latest change, which the application may not have seen yet.
    protocol::World newest_world_;
    RunNews news_;
    GroupSnapshot group_;
    /// Holds the ranks and hosts of the members, for error messages. They are kept after this peer's membership has ended.
    MemberNames names_;
    CallProgress progress_;
    /// Holds the error with which this peer's last membership ended.
    std::optional<Error> ended_;
};

}  // namespace pccl::peer
