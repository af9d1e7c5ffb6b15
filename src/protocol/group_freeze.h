// One freeze of a group at the master: it collects the members' answers, and keeps what the next view must wait for.
//
// Guarantee: the calls of the accepted answers fit into one View, and no call is carried over after an abort. Pure. The master's
// thread runs it.
#pragma once

#include <set>
#include <string>
#include <vector>

#include "protocol/carry.h"
#include "protocol/link_book.h"

namespace pccl::protocol {

class GroupFreeze {
public:
    using Pair = LinkBook::Pair;

    GroupFreeze(std::uint64_t id, Time now, const std::vector<PeerId> &members, std::string why)
        : id_(id), since_(now), awaiting_(members.begin(), members.end()), why_(std::move(why)) {}

    /// The caller must remove the sender of an answer that is `invalid` or has `too_many_calls`.
    enum class Verdict : std::uint8_t { ignored, accepted, invalid, too_many_calls };
    Verdict on_answer(PeerId from, const wire::Frozen &frozen);
    void lose_member(PeerId id, const std::string &why);
    /// No call will be carried over into the next epoch.
    void abort() { is_aborted_ = true; }
    /// The callers of these operations wait in calls that can never meet.
    void add_unmet(const std::set<OpId> &ops) { unmet_.insert(ops.begin(), ops.end()); }

    /// Returns those of `members` that have reported a failure for a call that has succeeded.
    std::vector<PeerId> members_out_of_step(const std::vector<PeerId> &members) const { return out_of_step(answers_, members); }
    /// Returns the outcome of the calls for the members of the next ring. Elements that only a member lost since its answer held
    /// are final nowhere.
    wire::EpochOutcome outcome(const std::vector<PeerId> &ring) const;

    /// A direct link broke because its other end no longer answered.
    void note_silent_link(const Pair &pair) { silent_.insert(pair); }
    std::set<Pair> take_silent_links() { return std::exchange(silent_, {}); }
    /// A link that was up is being made again.
    void note_renewed_link(const Pair &pair) { renewed_.insert(pair); }
    bool awaits_renewed_links(const LinkBook &links) const;
    /// These links were down and got another attempt, because no ring existed without them. LinkBook::reopen() adds to them.
    std::set<Pair> &retried_links() { return retried_; }

    std::uint64_t id() const { return id_; }
    Time since() const { return since_; }
    /// Returns the members that have not answered.
    const std::set<PeerId> &awaiting() const { return awaiting_; }
    const std::string &why() const { return why_; }
    bool is_aborted() const { return is_aborted_; }

private:
    std::uint64_t id_;
    Time since_;
    std::set<PeerId> awaiting_;
    std::string why_;
    FrozenAnswers answers_;
    std::set<OpId> unmet_;
    bool is_aborted_ = false;
    std::set<Tag> tags_;             ///< It has the tags of all calls that are not committed.
    std::size_t carried_parts_ = 0;  ///< It counts the operations and ranges that the members carry.
    std::set<Pair> silent_;
    std::set<Pair> renewed_;
    std::set<Pair> retried_;
};

}  // namespace pccl::protocol
