// The synchronization of one group's shared state: which members must still pull the elected content, and from which holders.
//
// Guarantee: a receiver gets only sources to which it has a link, and a receiver that is done is a source for the others.
// Invariant: while the group pulls, each receiver that is not done either has a plan or waits for one. Pure. The master's
// thread runs it.
#pragma once

#include <map>
#include <set>
#include <vector>

#include "protocol/election.h"
#include "protocol/link_book.h"
#include "protocol/record.h"

namespace pccl::protocol {

class StateSync {
public:
    /// A plan that the caller must send to its receiver.
    struct Plan {
        PeerId receiver;
        bool in_place = false;
        std::vector<wire::PullTensor> pull;
    };
    /// A receiver that has a plan and has not reported.
    struct Pull {
        std::vector<std::uint32_t> tensors;
        Time since;
    };

    /// A member has offered its state, and has said whether a pull has overwritten a part of it.
    void note_offer(PeerId id, bool is_tainted);
    Ballot ballot_of(PeerId id, const wire::OfferState &offer) const;

    /// Begins the synchronization with this number, of offers with `tensors` tensors. If the election has receivers, the group
    /// pulls from now on, and needs_wave() is true.
    void begin(std::uint64_t id, Election election, const Lineage &lineage, std::size_t tensors);
    /// Returns whether receivers wait for a plan while no other receiver pulls.
    bool needs_wave() const { return is_pulling_ && pulls_.empty() && !unplanned_.empty(); }
    /// Receivers without a steady link to a holder wait for the next wave. Links that are relayed or not steady are used only if
    /// no receiver has a better one.
    std::vector<Plan> plan_wave(Time now, const LinkBook &links);
    /// The receiver has the content. If it `can_serve`, the result has the plans of neighbours that have gained a source by that.
    std::vector<Plan> end_pull(Time now, const LinkBook &links, PeerId id, bool can_serve);

    /// The links that receivers lack. If there are none to open and none is being made, all were tried.
    struct MissingLinks {
        std::vector<std::pair<PeerId, PeerId>> to_open;  ///< Each pair has the receiver first.
        bool is_any_dialing = false;
    };
    /// In a large group, a receiver can have no link to a holder, and none to a receiver that may pass the content on.
    MissingLinks missing_links(const LinkBook &links) const;

    bool has_all_pulled() const { return is_pulling_ && pulls_.empty() && unplanned_.empty(); }
    /// All `members` have the elected content. `schema` is the offer of one of them.
    void commit(const std::vector<PeerId> &members, std::vector<wire::TensorOffer> schema);
    /// Ends the pulls without a commit.
    void interrupt();
    /// The remaining members must elect again.
    void lose_member(PeerId id);
    void restore(const GroupRecord &record);

    bool is_pulling() const { return is_pulling_; }
    bool is_pulling(std::uint64_t id) const { return is_pulling_ && id_ == id; }
    std::uint64_t id() const { return id_; }
    /// The revision and the lineage are those of the content that was last elected.
    std::uint64_t revision() const { return revision_; }
    const Lineage &lineage() const { return lineage_; }
    const SyncHistory &history() const { return history_; }
    /// Returns the present members that took part in the last commit.
    const std::set<PeerId> &last_members() const { return last_members_; }
    const std::map<PeerId, Pull> &pulls() const { return pulls_; }
    /// Returns the receivers that have no link to a holder yet.
    const std::map<PeerId, Receiver> &unplanned() const { return unplanned_; }

private:
    void plan_pull(Time now, const LinkBook &links, PeerId id, LinkBook::Trust trust, std::vector<Plan> &plans);

    bool is_pulling_ = false;
    std::uint64_t id_ = 0;
    std::map<PeerId, Pull> pulls_;
    std::map<PeerId, Receiver> unplanned_;
    Holders holders_;  ///< They include the receivers that are done.
    std::size_t tensors_ = 0;
    std::uint64_t revision_ = 0;
    Lineage lineage_;
    std::set<PeerId> tainted_;
    SyncHistory history_;
    std::set<PeerId> last_members_;
};

}  // namespace pccl::protocol
