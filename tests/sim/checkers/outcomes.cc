#include <algorithm>
#include <functional>
#include <map>
#include <set>

#include "checker.h"
#include "sim/cluster.h"

namespace pccl::sim {
namespace {

std::string describe(const OpId &op) {
    return "operation " + std::to_string(op.epoch.value) + ":" + std::to_string(op.tag.value) + "#" + std::to_string(op.seq);
}

/// The number of the vote that the effect sends.
std::optional<std::uint32_t> vote_in(const protocol::PeerEffect &effect) {
    const auto *sent = std::get_if<protocol::SendToMaster>(&effect);
    if (!sent) return std::nullopt;
    if (const auto *update = std::get_if<wire::VoteUpdate>(&sent->message)) return update->call;
    if (const auto *optimize = std::get_if<wire::VoteOptimize>(&sent->message)) return optimize->call;
    if (const auto *offer = std::get_if<wire::OfferState>(&sent->message)) return offer->call;
    return std::nullopt;
}

/// A member that is removed is exempt: its calls can end differently from those of the others. A member that aborts is not. It
/// can report a failure early, so that is compared when it next begins an operation or votes. Until then it can leave the run.
/// Such a failure can differ from the success of a member that has left by then.
class Outcomes : public Checker {
public:
    explicit Outcomes(Verdict &verdict) : Checker("outcomes", verdict) {}

    void on_effect(const Node &node, const protocol::PeerEffect &effect) override {
        Member &member = members_[node.index];
        if (std::holds_alternative<protocol::DropAllLinks>(effect)) {
            member.exempt = true;
            member.early.clear();
            member.aborted.clear();
            member.votes.clear();
        }
        if (const auto *end = std::get_if<protocol::EndOp>(&effect)) ended(node, member, *end);
        const auto vote = vote_in(effect);
        // A repair starts a call again. That continues an operation from before the abort, and begins none.
        const auto *start = std::get_if<protocol::StartOp>(&effect);
        const bool begins = start && member.started.insert(start->call).second;
        if (!vote && !begins) return;
        for (const auto &compare : std::exchange(member.early, {}))
            compare();
        if (vote) member.votes.try_emplace(*vote, member.exclusive);
    }

    void on_call(const Node &node, const CallInfo &call) override {
        if (call.kind == CallKind::update || call.kind == CallKind::optimize || call.kind == CallKind::sync)
            members_[node.index].exclusive = call.id;
    }

    void on_abort(const Node &node) override {
        for (const auto &[id, call] : node.calls)
            members_[node.index].aborted.insert(id);
    }

    void on_peer_receives(const Node &node, const wire::ToPeer &message) override {
        // Calls that can never complete are failed by the master, so that the number of calls differs between members.
        if (const auto *view = std::get_if<wire::View>(&message); view && !view->ended.unmet.empty())
            members_[node.index].exempt = true;
        if (const auto *commit = std::get_if<wire::SyncCommit>(&message))
            vote_succeeded(node, commit->call, {true, node.group, node.peer->current_view().epoch, commit->decision});
        const auto *done = std::get_if<wire::CallDone>(&message);
        if (!done || done->code != pcclSuccess) return;
        vote_succeeded(node, done->call, {false, {}, {}, done->decision});
        if (done->kind != wire::Call::connect && done->kind != wire::Call::update_topology) return;
        Member &member = members_[node.index];
        member.generation = done->generation;
        member.calls.clear();
        member.exempt = false;
    }

    void on_result(const Node &node, const OpId &op, std::uint64_t result) override { members_[node.index].results[op] = result; }

    void on_complete(const Node &node, const CallInfo &call, const protocol::Complete &done) override {
        Member &member = members_[node.index];
        member.started.erase(call.id);
        const bool success = done.code == pcclSuccess;
        const bool is_early = member.aborted.erase(call.id) > 0 && !success;
        const auto compare = [&](Reports &reports, std::string what) {
            if (is_early)
                member.early.emplace_back([this, &reports, &node, what] { report_early(reports, node, what); });
            else
                report(reports, {success, &node, node.peer->id(), {}}, what);
        };
        if (const auto lost = member.lost.extract(call.id); !lost.empty() && !member.exempt)
            compare(operations_[{node.group, lost.mapped()}].reports, describe(lost.mapped()));
        if (call.kind != CallKind::reduce || member.exempt) return;
        const auto nth = member.calls[call.tag]++;
        compare(calls_[{node.group, member.generation, call.tag, nth}], "call " + std::to_string(nth) + " with tag " +
                                                                            std::to_string(call.tag.value) + " of group " +
                                                                            std::to_string(node.group.value));
    }

private:
    struct Member {
        bool exempt = true;
        std::uint64_t generation = 0;
        std::map<Tag, std::uint64_t> calls;
        std::map<OpId, std::uint64_t> results;
        std::map<CallId, OpId> lost;
        std::set<CallId> aborted;
        std::set<CallId> started;
        std::vector<std::function<void()>> early;  ///< the comparisons of failures that it has reported early
        CallId exclusive;                          ///< its last call of all members
        std::map<std::uint32_t, CallId> votes;
    };
    /// The outcome of a call at one member.
    struct Report {
        bool success;
        const Node *node;
        PeerId id;
        std::optional<std::vector<PeerId>> ring;  ///< of an early failure: the members with which its peer has continued
    };
    using Reports = std::vector<Report>;
    using Decision = std::tuple<bool, GroupId, ViewNumber, std::uint64_t>;  ///< of a group or of the run
    struct Operation {
        Reports reports;
        std::string committed_by;
        std::uint64_t result = 0;
    };

    void report(Reports &reports, Report own, const std::string &what) {
        const auto other = std::ranges::find_if(reports, [&](const Report &one) {
            const Report &good = own.success ? own : one, &bad = own.success ? one : own;
            return one.success != own.success && (!bad.ring || std::ranges::count(*bad.ring, good.id) > 0);
        });
        if (other != reports.end())
            violated(what + (own.success ? " succeeded at " : " failed at ") + own.node->name + " and did not at " +
                     other->node->name);
        reports.push_back(std::move(own));
    }

    void report_early(Reports &reports, const Node &node, const std::string &what) {
        report(reports, {false, &node, node.peer->id(), node.peer->current_view().ring}, what);
    }

    void vote_succeeded(const Node &node, std::uint32_t number, const Decision &decision) {
        Member &member = members_[node.index];
        const auto vote = member.votes.extract(number);
        if (vote.empty()) return;
        Reports &reports = decisions_[decision];
        if (node.calls.contains(vote.mapped()))
            return report(reports, {true, &node, node.peer->id(), {}}, "a call of all members");
        member.early.emplace_back([this, &reports, &node] { report_early(reports, node, "a call of all members"); });
    }

    void ended(const Node &node, Member &member, const protocol::EndOp &end) {
        Operation &op = operations_[{node.group, end.op}];
        const auto found = member.results.find(end.op);
        if (end.committed) {
            if (found == member.results.end())
                return violated(describe(end.op) + " was committed at " + node.name + ", which holds no result");
            report(op.reports, {true, &node, node.peer->id(), {}}, describe(end.op));
            require(op.committed_by.empty() || op.result == found->second,
                    describe(end.op) + " has different results at " + node.name + " and " + op.committed_by);
            op.committed_by = node.name;
            op.result = found->second;
        } else if (!member.exempt && !end.continues) {
            member.lost[end.call] = end.op;  // the call returns later, or never if the member dies
        }
        if (found != member.results.end()) member.results.erase(found);
    }

    std::map<std::size_t, Member> members_;
    std::map<std::pair<GroupId, OpId>, Operation> operations_;  ///< groups that change in one view share its number
    std::map<std::tuple<GroupId, std::uint64_t, Tag, std::uint64_t>, Reports> calls_;
    std::map<Decision, Reports> decisions_;
};

}  // namespace

std::unique_ptr<Checker> check_outcomes(Verdict &verdict) { return std::make_unique<Outcomes>(verdict); }

}  // namespace pccl::sim
