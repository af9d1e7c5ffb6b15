// The end of an epoch at a peer: what it answers to Freeze, and what a View does with its calls. master_views.cc is the other
// side.
#include <algorithm>
#include <set>

#include "protocol/peer.h"

namespace pccl::protocol {
namespace {

/// The tags of a list of a view, each with its number. There can be as many as there are open operations.
template <class Entry>
std::set<std::pair<Tag, std::uint32_t>> numbers_of(const std::vector<Entry> &list, std::uint32_t Entry::*number) {
    std::set<std::pair<Tag, std::uint32_t>> numbers;
    for (const Entry &entry : list)
        numbers.emplace(entry.tag, entry.*number);
    return numbers;
}

}  // namespace

/// An operation with a result here can be committed at another member. So it stays until the view tells its outcome.
void Peer::on(const wire::Freeze &m) {
    if (state_ != State::member) return;
    freeze_ = m.freeze;
    CarryOps carry;
    for (auto next = ops_.begin(); next != ops_.end();) {
        const auto at = next++;
        const auto &[op, state] = *at;
        // A member that has reported a fault must not continue the operation. An aborted one must end within kAbortLimit.
        if (state.repairs && !state.fault && !aborted_) {
            carried_[op.tag] = {state.call, op.seq, state.root};
            (state.finished() ? carry.finished : carry.ops).push_back(op);
            waiting_stale_ = waiting_stale_ || state.reported;
        } else if (!state.finished()) {
            end_op(op, state, false);
            lost_.push_back({state.call, op.tag, m.why});
        }
        if (!state.finished()) ops_.erase(at);
    }
    if (!carry.ops.empty() || !carry.finished.empty()) effects_->push_back(std::move(carry));
    answer_freeze();
}

void Peer::on(const OpsCarried &in) {
    bool news = false;
    for (const auto &op : in.ops) {
        const auto call = carried_.find(op.tag);
        if (call == carried_.end() || call->second.seq != op.seq || call->second.final) continue;  // aborted meanwhile
        call->second.final = op.final;
        news = true;
    }
    if (freeze_ && news) answer_freeze();
}

/// Answers once the data plane has reported which elements are final. Calls whose ranges do not fit into the message are not
/// carried: they fail as others do.
void Peer::answer_freeze() {
    if (std::ranges::any_of(carried_, [](const auto &entry) { return !entry.second.final; })) return;
    wire::Frozen frozen{*freeze_, {}, {}, missed_};
    std::size_t ranges = 0;
    for (const auto &[tag, call] : carried_) {
        if (ranges + call.final->size() > wire::kMaxFinalRanges || frozen.carried.size() >= wire::kMaxOpsInMessage) continue;
        ranges += call.final->size();
        frozen.carried.push_back({tag, call.seq, *call.final});
    }
    for (const auto &[tag, state] : tags_) {
        if (state.next_seq == 0 || frozen.calls.size() >= wire::kMaxTagsInMessage) continue;
        const auto reached = state.last == Last::committed ? wire::CallState::committed
                             : state.last == Last::done    ? wire::CallState::done
                                                           : wire::CallState::open;
        frozen.calls.push_back({tag, state.next_seq, reached});
    }
    frozen_ = frozen;
    send(std::move(frozen));
}

void Peer::on(const wire::View &m) {
    if (m.number <= view_.number) return;
    if (std::ranges::find(m.ring, id_) == m.ring.end()) return;
    const bool new_epoch = m.epoch != view_.epoch;
    effects_->push_back(Log{LogLevel::debug, "view " + std::to_string(m.number.value) + ": " + m.why});
    if (new_epoch)
        start_epoch(m);
    else
        view_ = m;
}

/// The calls below number `next_seq` that were not made here will fail when they are made, each with its failure at the other
/// members.
void Peer::add_pending_failures(TagState &state, std::uint32_t next_seq, const std::string &why) {
    for (auto seq = state.next_seq; seq < next_seq;) {
        const auto failed = state.failed_seqs.lower_bound(seq);
        const auto end = failed == state.failed_seqs.end() ? next_seq : std::min(failed->first, next_seq);
        if (seq < end) state.pending_failures.push_back({end - seq, Failure{pcclRankConnectionLost, why}});
        if (end < next_seq) state.pending_failures.push_back({1, failed->second});
        seq = end < next_seq ? end + 1 : next_seq;
    }
}

/// The result is the same at every member, although members made different numbers of calls: the view has it from all members,
/// and all received each OpFailed.
std::map<Tag, Peer::Reached> Peer::calls_reached(const wire::EpochOutcome &ended) const {
    std::map<Tag, Reached> reached;
    for (const auto *list : {&ended.committed, &ended.begun}) {
        for (const auto &call : *list)
            reached[call.tag].at_least(call.next_seq, call.next_seq);
    }
    // The last of these calls is not over for a member that has not made it: it never makes a call that could not meet it, and it
    // joins one that continues.
    for (const auto &call : ended.unmet)
        reached[call.tag].at_least(call.next_seq, std::max(call.next_seq, 1U) - 1);
    for (const auto &op : ended.repaired)
        reached[op.tag].at_least(op.seq + 1, op.seq);
    for (const auto &[tag, state] : tags_) {
        // The view does not name a call that failed by OpFailed before any survivor made it. Every member has it in failed_seqs.
        if (state.failed_seqs.empty()) continue;
        const std::uint32_t next = state.failed_seqs.rbegin()->first + 1;
        reached[tag].at_least(next, next);
    }
    return reached;
}

/// Which of the operations with a result here are committed. One is if the view lists it, or if some member made a later call
/// with the tag, because that was possible only after the commit.
std::set<OpId> Peer::committed_by(const wire::View &view, const std::map<Tag, Reached> &reached) const {
    const auto listed = numbers_of(view.ended.committed, &wire::TagCount::next_seq);
    std::set<OpId> committed = abandoned_ops_;
    for (const auto &[op, state] : ops_) {
        if (state.finished()) committed.insert(op);
    }
    std::erase_if(committed, [&](const OpId &op) {
        const auto found = reached.find(op.tag);
        const std::uint32_t made = found == reached.end() ? 0 : found->second.made;
        return !listed.contains({op.tag, op.seq + 1}) && made <= op.seq + 1;
    });
    return committed;
}

/// Ends the operations that have a result here. Returns the calls of those that are committed.
std::vector<CallId> Peer::settle_finished(const wire::View &view, const std::set<OpId> &committed) {
    const auto repaired = numbers_of(view.ended.repaired, &wire::RepairedOp::seq);
    std::vector<CallId> calls;
    for (const auto &[op, state] : std::exchange(ops_, {})) {
        const bool succeeded = committed.contains(op);
        const bool continues = !succeeded && carried_.contains(op.tag) && repaired.contains({op.tag, op.seq});
        effects_->push_back(EndOp{op, state.call, succeeded, continues});
        if (continues) continue;
        carried_.erase(op.tag);
        if (succeeded)
            calls.push_back(state.call);
        else
            lost_.push_back({state.call, op.tag, view.why});
    }
    return calls;
}

/// Ends the old epoch and starts the new one. Members can be in different calls when the old epoch ends: one has made call n with
/// a tag and failed, another will make it only in the new epoch. Every member must give its n-th call the same outcome, so this
/// function computes how many calls with each tag are over, from what all members have received in the same order, and leaves a
/// pending failure for each of them that this member has not made.
void Peer::start_epoch(const wire::View &view) {
    // 1. The operations that this peer has finished get their outcome. A view without a freeze (newcomers joined, or a new ring
    // order) comes only while all members are in a call of all members, so then there are none unless the master is faulty.
    const auto reached = calls_reached(view.ended);
    const auto committed_ops = committed_by(view, reached);
    const auto committed = settle_finished(view, committed_ops);
    if (frozen_ && frozen_->missed == missed_) missed_ = 0;  // all members have missed the same calls
    for (const OpId &op : abandoned_ops_) {
        if (committed_ops.contains(op)) note_missed({op.epoch.value, op.tag.value, op.seq});
    }
    // A call that this peer has aborted after its answer to Freeze can continue at the others.
    for (const wire::RepairedOp &op : view.ended.repaired) {
        const auto made = tags_.find(op.tag);
        if (made != tags_.end() && made->second.next_seq > op.seq && !carried_.contains(op.tag)) ++forfeited_[op.tag];
    }

    // 2. Calls from state.next_seq to calls.over - 1 failed at the members that made them. They become pending failures: the next
    // calls here fail at once, in whatever epoch they are made. Failures still pending from earlier epochs come first, because
    // those calls do.
    for (const auto &[tag, calls] : reached)
        add_pending_failures(tag_state(tag), calls.over, view.why);

    // 3. Numbers restart from 0 in the new epoch. A tag without pending failures needs no state: an unknown tag starts from 0 as
    // well.
    std::erase_if(tags_, [](const auto &entry) { return entry.second.pending_failures.empty(); });
    for (auto &[tag, state] : tags_)
        state = {0, Last::committed, {}, std::move(state.pending_failures)};

    view_ = view;
    forget_epoch();
    const auto rank = static_cast<std::size_t>(std::ranges::find(view.ring, id_) - view.ring.begin());
    done_tree_.start_epoch(view.ring, rank, view.tree, view.full_mesh);
    effects_->push_back(StartEpoch{view.epoch, view.ring, rank, view.full_mesh, view.path, view.ended.repaired, view.sites,
                                   view.tree, view.hosts});

    // 4. Carried calls continue if the view names them with the same number. Otherwise a member aborted, or began a later call
    // with the tag. Step 5 completes those.
    const auto repaired = numbers_of(view.ended.repaired, &wire::RepairedOp::seq);
    for (const auto &[tag, carried] : std::exchange(carried_, {})) {
        if (repaired.contains({tag, carried.seq}))
            start_op({view.epoch, tag, 0}, carried.call, op::LossPolicy::repair, carried.root);
        else
            lost_.push_back({carried.call, tag, view.why});
    }

    // 5. Callers return only now, so that a caller that retries at once starts its operation in the new epoch. The calls that
    // were held during the freeze start last: they were made after all others, and they can hit the pending failures of step 2.
    // The view's reason names every loss since the freeze began, so it replaces the reason of the freeze.
    for (const CallId call : committed)
        complete(call, pcclSuccess, "");
    std::set<Tag> unmet;
    for (const wire::TagCount &call : view.ended.unmet)
        unmet.insert(call.tag);
    for (const auto &[call, tag, why] : std::exchange(lost_, {}))
        complete(call, unmet.contains(tag) ? pcclInvalidUsage : pcclRankConnectionLost, view.why.empty() ? why : view.why);
    fail_forfeited_calls();
    if (missed_ != 0) request_new_epoch();
    start_waiting_calls();
}

}  // namespace pccl::protocol
