// See group_freeze.h.
#include "protocol/group_freeze.h"

#include <algorithm>

namespace pccl::protocol {

GroupFreeze::Verdict GroupFreeze::on_answer(PeerId from, const wire::Frozen &frozen) {
    if (frozen.freeze != id_ || awaiting_.erase(from) == 0) return Verdict::ignored;
    if (!well_formed(frozen)) return Verdict::invalid;
    std::set<Tag> tags = tags_;
    for (const auto &call : frozen.calls) {
        if (call.state != wire::CallState::committed) tags.insert(call.tag);
    }
    if (tags.size() > wire::kMaxOpsInMessage) return Verdict::too_many_calls;  // no View could name them all
    tags_ = std::move(tags);
    for (const auto &op : frozen.carried)
        carried_parts_ += 1 + op.final.size();
    if (carried_parts_ > wire::kMaxViewRanges + wire::kMaxOpsInMessage) is_aborted_ = true;  // no View could contain them
    answers_[from] = frozen;
    if (is_aborted_) {
        for (auto &[member, answer] : answers_)
            answer.carried.clear();
    }
    return Verdict::accepted;
}

void GroupFreeze::lose_member(PeerId id, const std::string &why) {
    awaiting_.erase(id);
    if (why_.size() < wire::kMaxText) why_.append("; ").append(why);
}

wire::EpochOutcome GroupFreeze::outcome(const std::vector<PeerId> &ring) const {
    FrozenAnswers answers;
    for (const PeerId member : ring) {
        if (const auto found = answers_.find(member); found != answers_.end()) answers.insert(*found);
    }
    return end_calls(answers, !is_aborted_, unmet_);
}

bool GroupFreeze::awaits_renewed_links(const LinkBook &links) const {
    return std::ranges::any_of(renewed_, [&](const Pair &pair) { return !links.settled(pair.first, pair.second); });
}

}  // namespace pccl::protocol
