// See train/methods/gossip/final_average.h.
#include "train/methods/gossip/final_average.h"

#include <algorithm>
#include <cmath>
#include <cstring>

#include "base/arguments.h"
#include "base/trainer_tags.h"
#include "train/methods/gossip/variance.h"
#include "train/simd/vector.h"

namespace pccl::train {

/// Waits briefly for a message of this average. A model is then in the incoming buffer. An invalid message has no kind.
bool FinalAverage::receive(Word &word, std::uint64_t &from) {
    pcclMessageInfo_t info{};
    if (!collectives_.point_to_point()->receive(trainer_tags::kFinalModel, state_.incoming, model_bytes(), RollCall::kLookMs,
                                                info))
        return false;
    from = number_of(info.from);
    std::memcpy(static_cast<void *>(&word), state_.incoming, sizeof word);
    const bool is_whole = info.bytes == (word.kind == Kind::request ? sizeof word : model_bytes());
    if (!is_whole || !roll_.is_ours(word)) word = {};
    return true;
}

Status FinalAverage::average(double weight, Mean &out) {
    Word own = roll_.word_of(Kind::model);
    own.weight = weight;
    std::memcpy(state_.outgoing, &own, sizeof own);
    std::copy_n(state_.parameters, state_.size, state_.outgoing + kHeaderFloats);
    const std::uint64_t self = collectives_.self();
    for (;;) {
        PCCL_TRY(roll_.look_around());
        Word word;
        std::uint64_t from = 0;
        // The mailbox is read first, because a peer leaves as soon as it has delivered the mean.
        if (!receive(word, from)) {
            const auto peers = roll_.finishing();
            if (peers.empty() || peers.front() == self) return collect(weight, out);
        } else if (word.kind == Kind::request) {
            if (word.number != state_.size)  // a lost peer has told only some of the others that it had thawed parameters
                return invalid("the final average of peer " + std::to_string(from) +
                               " has other parameters. Use this peer's own model");
            roll_.send(from, own, outgoing());
        } else if (word.kind == Kind::mean) {
            const float *mean = state_.incoming + kHeaderFloats;
            if (first_not_finite(mean, state_.size) != state_.size)
                return invalid("the final average of peer " + std::to_string(from) + " is not finite. Use this peer's own model");
            out = {{mean, mean + state_.size}, static_cast<std::uint32_t>(word.number), word.outer_steps, word.age};
            return roll_.deliver_posts();
        }
    }
}

/// The models are added in order of the peers' numbers, so that the bits do not depend on the time of their arrival.
Status FinalAverage::collect(double weight, Mean &out) {
    std::vector<double> sum(state_.size, 0.0);
    add(sum.data(), state_.parameters, weight, state_.size);
    out = {{}, 1, state_.counters.run.outer_steps, state_.counters.run.model_steps};
    std::vector<std::uint64_t> peers = roll_.finishing();
    std::erase(peers, collectives_.self());
    for (const std::uint64_t peer : peers) {
        Word word = roll_.word_of(Kind::request);
        word.number = state_.size;
        roll_.send(peer, word);
        std::uint64_t from = 0;
        while (roll_.is_member(peer) && !(receive(word, from) && from == peer && word.kind == Kind::model))
            PCCL_TRY(roll_.look_around());
        const float *model = state_.incoming + kHeaderFloats;
        if (!roll_.is_member(peer) || !std::isfinite(word.weight) || word.weight <= 0.0) continue;
        if (first_not_finite(model, state_.size) != state_.size) continue;
        add(sum.data(), model, word.weight, state_.size);
        weight += word.weight;
        ++out.contributors;
    }
    out.mean.resize(state_.size);
    quotient(sum.data(), weight, out.mean.data(), state_.size);
    PCCL_TRY(roll_.deliver_posts());  // a model for a lost collector can still be read from the outgoing buffer
    Word mean = roll_.word_of(Kind::mean);
    mean.number = out.contributors;
    mean.outer_steps = out.outer_steps;
    mean.age = out.age;
    std::memcpy(state_.outgoing, &mean, sizeof mean);
    std::ranges::copy(out.mean, state_.outgoing + kHeaderFloats);
    for (const std::uint64_t peer : peers)
        roll_.send(peer, mean, outgoing());
    return roll_.deliver_posts();
}

}  // namespace pccl::train
