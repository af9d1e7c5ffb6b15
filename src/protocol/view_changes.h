// Times the changes of views that nothing forces: new links for some pairs, and sites or a ring that follow from learned rates.
//
// Such a change must not fail a call, so the master first pauses the group. If all members have started the same operations,
// those end by themselves, and the usual Freeze then finds none. Otherwise the members continue, and the master tries again
// later. A pause only delays calls: no guarantee of the protocol depends on it. peer_pause.cc is the other side. Pure. The
// master's thread runs it.
#pragma once

#include <algorithm>
#include <functional>
#include <map>
#include <optional>
#include <set>
#include <vector>

#include "protocol/link_book.h"
#include "protocol/outbox.h"

namespace pccl::protocol {

class ViewChanges {
public:
    using Pair = LinkBook::Pair;

    explicit ViewChanges(Outbox &outbox) : outbox_(outbox) {}

    /// The link between two members of the group must be made again.
    void renew_link(Time now, GroupId group, const Pair &pair);
    /// Returns the links that must be made again, and forgets them. The group must be frozen.
    std::set<Pair> take_links(GroupId group) { return std::exchange(groups_[group].links, {}); }
    /// New rates or round trips of the group have arrived. They are compared with its view at `compare_at`.
    void note_rates(GroupId group, Time compare_at);
    /// The caller has compared the rates with the group's view now.
    void note_comparison(Time now, GroupId group, bool is_outdated);
    /// The group has got a ring and sites that follow from all known rates.
    void note_new_ring(GroupId group) { groups_[group].is_outdated = false; }
    void remove(GroupId group) { groups_.erase(group); }

    std::optional<Time> due() const { return due_; }
    /// Returns whether the caller must now call pursue() for each group.
    bool take_due(Time now);
    /// Returns whether the caller must call begin_pause(). A group `is_busy` during a freeze, a transfer of state or probes, and
    /// is looked at again after `busy_wait`. `rates_differ` compares the known rates with the group's view.
    bool pursue(Time now, GroupId group, bool is_busy, Duration busy_wait, const std::function<bool()> &rates_differ);

    void begin_pause(Time now, GroupId group, std::uint64_t id, const std::vector<PeerId> &members);
    /// Returns whether all members are idle now, so that the caller must freeze the group.
    bool on_answer(Time now, GroupId group, PeerId from, const wire::Paused &answer, bool is_busy);
    /// Lets the members continue without a change, if they are paused.
    void end_pause(Time now, GroupId group);
    /// A Freeze or a View ends the group's pause, so the members need no further message.
    void drop_pause(Time now, GroupId group);

    /// Returns whether the rates differ from those of the group's view.
    bool is_outdated(GroupId group) const { return groups_.at(group).is_outdated; }
    /// The group's view changes now because of its rates, so the next comparison waits. The wait does not grow for a trial.
    void rest(Time now, GroupId group, bool is_trial);

private:
    struct Pause {
        std::uint64_t id = 0;
        Time answer_by;
        std::set<PeerId> members;
        std::set<PeerId> unanswered;
        std::set<PeerId> working;
        std::uint64_t begun = 0;  ///< All answers so far have this value.
    };
    /// The next change of one group.
    struct Change {
        std::set<Pair> links;
        bool is_outdated = false;
        bool has_new_rates = false;
        std::optional<Pause> pause;
        Time next_pause;  ///< No pause begins before this time.
        Time rested_at;   ///< The rates are not compared before this time.
        Duration retry{};
        Duration rest{};
    };

    void look_at(Time at) { due_ = std::min(due_.value_or(at), at); }

    Outbox &outbox_;
    std::map<GroupId, Change> groups_;
    std::optional<Time> due_;
};

}  // namespace pccl::protocol
