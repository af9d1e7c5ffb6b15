#include <algorithm>
#include <map>
#include <set>
#include <vector>

#include "checker.h"
#include "sim/cluster.h"

namespace pccl::sim {
namespace {

class Answers : public Checker {
public:
    explicit Answers(Verdict &verdict) : Checker("answers", verdict) {}

    void on_master_closes(const Node &, PeerId peer, const std::string &) override { gone_.insert(peer); }

    /// A restarted master learns the answers from its members, so those of a peer that had gone before bind no member.
    void on_world_event(const std::string &what) override {
        if (!what.starts_with("the master dies")) return;
        for (auto &[question, receivers] : answers_)
            std::erase_if(receivers, [&](const Receiver &receiver) { return gone_.contains(receiver.id); });
    }

    void on_peer_receives(const Node &node, const wire::ToPeer &message) override {
        const auto *answer = std::get_if<wire::PendingAnswer>(&message);
        if (!answer) return;
        std::vector<Receiver> &receivers = answers_[{node.group, answer->generation, answer->k}];
        const auto disagrees = [&](const Receiver &earlier) { return earlier.pending != answer->pending && !lost(earlier); };
        if (std::ranges::any_of(receivers, disagrees))
            violated("question " + std::to_string(answer->k) + " of generation " + std::to_string(answer->generation) +
                     " has a different answer at " + node.name);
        receivers.push_back({answer->pending, &node, node.peer->id()});
    }

private:
    struct Receiver {
        bool pending;
        const Node *node;
        PeerId id;
    };
    /// It did not resume at a master that restarted, and that master cannot know which answers it had received.
    static bool lost(const Receiver &receiver) {
        const Node &node = *receiver.node;
        return !node.alive || node.hung || node.conn == protocol::ConnId{} || node.peer->id() != receiver.id;
    }

    std::map<std::tuple<GroupId, std::uint64_t, std::uint64_t>, std::vector<Receiver>> answers_;
    std::set<PeerId> gone_;  ///< The master never takes one of these peers back, as the checker `identity` verifies.
};

}  // namespace

std::unique_ptr<Checker> check_answers(Verdict &verdict) { return std::make_unique<Answers>(verdict); }

}  // namespace pccl::sim
