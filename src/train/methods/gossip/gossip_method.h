// Gossip: each peer has its own model, pushes it to neighbours every sync_every steps, and merges the models that it has
// received.
//
// There are two methods. Gossip mixes whole models and restores the variance of each tensor. Push-sum keeps a sum x and a weight
// w, sends shares of both to neighbours, and trains with x / w. It takes back the share of a post that was not delivered. The sum
// of all x and the sum of all w, including the shares in flight, are therefore changed only by inner steps. A lost peer takes its
// share of both with it. A newcomer adds a copy with weight 1.
//
// A peer whose model is not finite discards the inner steps that led there and returns to its last finite model. In gossip that
// model has weight 0 in the peer's next mix, and the peer sends a notice that names the tensor in place of its model. The
// numerators of push-sum stay finite. They are pushed as usual, with a mark, because the sums must be conserved.
//
// Rounds need no barrier. Peers ask for newcomers once per round. The k-th question has the same answer at all members. When it
// is yes, all members meet in the k-th round to admit the newcomers. Between admissions, peers that train at different speeds
// drift apart.
#pragma once

#include <cstdint>
#include <memory>
#include <string>
#include <vector>

#include "train/core/interrupts.h"
#include "train/core/membership_calls.h"
#include "train/core/model.h"
#include "train/core/program_facts.h"
#include "train/core/reporter.h"
#include "train/core/stop_state.h"
#include "train/core/thawer.h"
#include "train/methods/gossip/final_average.h"
#include "train/methods/gossip/model_mix.h"
#include "train/methods/gossip/own_momentum.h"
#include "train/methods/gossip/thaw_exchange.h"
#include "train/methods/method.h"
#include "train/run/point_to_point.h"
#include "train/state/parameter_access.h"

namespace pccl::train {

class GossipMethod final : public Method {
public:
    /// The arguments must outlive this object.
    GossipMethod(const OwnedConfig &config, Collectives &collectives, const Interrupts &interrupts, IslandConsensus &consensus,
                 const ProgramFacts &program, StopState &stop, Model &model, RunMembership &run, Reporter &reporter,
                 Thawer &thawer, MembershipCalls &membership);
    ~GossipMethod() override;

    /// The present numerator and weight of push-sum. For tests that add them up over all peers.
    const double *numerator() const { return state_.sum; }
    double weight() const { return push_weight_; }

private:
    struct MessageHeader;  ///< precedes a model in a message
    enum class Got { message, nothing, no_more };

    /// This peer's neighbours in the graph, as of its last round.
    struct Neighbours {
        std::vector<pcclPeerId_t> peers;
        std::uint64_t epoch = 0;
        /// The number of their models of this round that have arrived.
        std::size_t in_step = 0;
        /// Whether no round was complete since the neighbours changed. New ones may then be in another round.
        bool is_unsettled = false;
    };
    /// The posts that send the message in OuterState::outgoing.
    struct Posts {
        /// The numbers of the posts without an outcome.
        std::vector<std::uint64_t> open;
        /// Push-sum's weight in each post.
        double weight = 0.0;
        /// Whether the message is a notice, and not a model.
        bool is_notice = false;
    };
    /// The last message that has arrived.
    struct Received {
        /// It is kept until it is absorbed.
        std::shared_ptr<std::byte[]> message;
        pcclPeerId_t from{};
    };

    Status open() override;
    Status enter() override { return membership_.enter(); }
    Status advance(bool end_round) override;
    Status on_synchronized(const SyncResult &result) override;
    void abandon() override;
    Status conclude() override;
    Status conclude_with_last_round() override;
    void stop() override;
    Status open_mailbox() override;
    Status regrow(const Grow &grow) override;
    Status keep(OwnState &own) override;
    bool fits(const OwnState &own) const override;
    void offer(const OwnState &own) override;
    bool members_agree() const override { return false; }
    /// A peer without neighbours trains too, but makes no outer step.
    std::uint64_t progress(const Counters &counters) const override { return counters.inner_steps / config_.sync_every; }

    bool pushes_sums() const { return traits_.exchange == ModelExchange::sums; }
    std::size_t message_bytes() const { return (kHeaderFloats + state_.size) * sizeof(float); }
    Status round();
    Status boundary();
    void restart_sum();
    /// `ends`: no inner step follows.
    Status capture(bool ends);
    bool find_not_finite();
    void await_posts(std::uint32_t timeout_ms);
    void push();
    std::vector<pcclPeerId_t> choose(const std::vector<pcclPeerId_t> &neighbours) const;
    void fill_message(double share);
    bool post_to(const pcclPeerId_t &to, std::uint32_t timeout_ms);
    void reclaim_share();
    void collect();
    Got receive(std::uint64_t tag, std::uint32_t timeout_ms, MessageHeader &header);
    bool refuse(const std::string &why);
    bool count_notice(const MessageHeader &header);
    std::string sender() const { return "peer " + std::to_string(number_of(received_.from)); }
    std::size_t posted_bytes() const;
    bool absorb(const MessageHeader &header);
    std::size_t expected() const;
    bool neighbour_is_ahead();
    void merge();
    void hand_over();
    void drain_mailbox();
    Status average_with_finishing_peers();
    Status resume(const OwnState *own);
    std::uint64_t tag_of(std::uint64_t round) const;
    std::uint64_t model_digest() const;

    const pcclTrainerConfig_t &config_;
    const MethodTraits &traits_ = traits_of(config_);
    Collectives &collectives_;
    const Interrupts &interrupts_;
    IslandConsensus &consensus_;
    StopState &stop_;
    Model &model_;
    RunMembership &run_;
    Reporter &reporter_;
    MembershipCalls &membership_;
    OuterState &state_ = model_.state();
    pcclTrainerStatus_t &status_ = reporter_.status();

    ParameterAccess access_;
    ModelMix mix_;
    OwnMomentum momentum_;
    ThawExchange thaws_;
    Neighbours neighbours_;
    Posts posts_;
    Received received_;
    /// The inner steps since the last round.
    std::uint64_t since_ = 0;
    /// The rounds since the last admission. The number is equal at all peers that are in step.
    std::uint64_t round_ = 0;
    /// The number of the last admission.
    std::uint64_t generation_ = 0;
    /// The models received since the last merge.
    std::size_t merged_now_ = 0;
    double push_weight_ = 1.0;
    /// One more than the index of this peer's first parameter that was not finite in this round, or 0 if all were.
    std::size_t not_finite_ = 0;
    /// The consecutive rounds in which a parameter was not finite.
    std::uint32_t streak_ = 0;
    /// Whether training has ended, so that the sums are no longer part of the run.
    bool concluded_ = false;
    RollCall final_;
};

}  // namespace pccl::train
