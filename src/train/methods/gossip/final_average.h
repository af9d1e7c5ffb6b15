// The final average of gossip and push-sum: the peers that finish at the same step get the mean of their models.
//
// After a roll call (train/run/roll_call.h), the finishing peer with the lowest number fetches the models one by one and sends
// all others the mean. If it is lost, the next one does that.
//
// Guarantee: unless the collecting peer is lost while it sends the mean, all these peers get the same bits. Runs on the trainer's
// thread.
#pragma once

#include <cstdint>
#include <span>
#include <vector>

#include "base/result.h"
#include "train/run/roll_call.h"
#include "train/state/outer_state.h"

namespace pccl::train {

/// Averages the models of the gossip peers that finish together, with point-to-point messages.
class FinalAverage {
public:
    struct Mean {
        std::vector<float> mean;
        std::uint32_t contributors = 1;
        /// The outer steps of the peer that has computed the mean.
        std::uint64_t outer_steps = 0;
        /// The `model_steps` counter of the peer that has computed the mean.
        std::uint64_t age = 0;
    };

    /// The arguments must outlive this object. It uses the message buffers of `state`, which `roll` reads until its
    /// await_posts().
    FinalAverage(Collectives &collectives, OuterState &state, RollCall &roll)
        : collectives_(collectives), state_(state), roll_(roll) {}

    /// Computes the weighted mean of the outer parameters of the finishing peers, and blocks until it is known. Call it after the
    /// roll call.
    Status average(double weight, Mean &out);

private:
    using Kind = RollCall::Kind;
    using Word = RollCall::Word;
    static_assert(sizeof(Word) == kHeaderFloats * sizeof(float));

    std::size_t model_bytes() const { return (kHeaderFloats + state_.size) * sizeof(float); }
    std::span<const std::byte> outgoing() const { return std::as_bytes(std::span(state_.outgoing, kHeaderFloats + state_.size)); }
    bool receive(Word &word, std::uint64_t &from);
    Status collect(double weight, Mean &out);

    Collectives &collectives_;
    OuterState &state_;
    RollCall &roll_;
};

}  // namespace pccl::train
