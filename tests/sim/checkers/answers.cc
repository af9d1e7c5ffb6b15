#include <algorithm>
#include <map>
#include <vector>

#include "checker.h"
#include "sim/cluster.h"

namespace pccl::sim {
namespace {

/// A new master learns the earlier answers only from the members that it resumes, and removes all other members. So two answers
/// must agree if one master has served both receivers.
class Answers : public Checker {
public:
    explicit Answers(Verdict &verdict) : Checker("answers", verdict) {}

    void on_world_event(const std::string &what) override {
        if (what == "the master is started again" || what == "another master takes the lead") ++master_;
    }

    void on_master_sends(const Node &, PeerId peer, const wire::ToPeer &message) override {
        if (std::holds_alternative<wire::PendingAnswer>(message) || std::holds_alternative<wire::Resumed>(message))
            last_master_[peer] = master_;
    }

    void on_peer_receives(const Node &node, const wire::ToPeer &message) override {
        const auto *answer = std::get_if<wire::PendingAnswer>(&message);
        if (!answer) return;
        const PeerId id = node.peer->id();
        std::vector<Receiver> &receivers = answers_[{node.group, answer->generation, answer->k}];
        const auto disagrees = [&](const Receiver &earlier) {
            return earlier.pending != answer->pending && last_master_[earlier.id] == last_master_[id];
        };
        if (std::ranges::any_of(receivers, disagrees))
            violated("question " + std::to_string(answer->k) + " of generation " + std::to_string(answer->generation) +
                     " has a different answer at " + node.name);
        receivers.push_back({answer->pending, id});
    }

private:
    struct Receiver {
        bool pending;
        PeerId id;
    };

    std::map<std::tuple<GroupId, std::uint64_t, std::uint64_t>, std::vector<Receiver>> answers_;
    std::uint64_t master_ = 0;                     ///< The number of masters that have served before the present one.
    std::map<PeerId, std::uint64_t> last_master_;  ///< The number of the last master that has answered or resumed each peer.
};

}  // namespace

std::unique_ptr<Checker> check_answers(Verdict &verdict) { return std::make_unique<Answers>(verdict); }

}  // namespace pccl::sim
