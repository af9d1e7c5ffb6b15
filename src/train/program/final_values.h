// Gives the peers that finish at one step the same values of tensors that are not averaged, such as batch statistics.
//
// After a roll call, the finishing peer with the lowest number sends its values to the others, and then reports that it is done.
// If it is lost before that, the next one sends the values that it has. Each peer passes the report on before it ends.
// The values can begin with floats of which all get the mean. The others send those to that peer first.
//
// Guarantee: the peers that succeed have the same values, whichever peers are lost. The values that are not averaged are
// those of one peer. Runs on the trainer's thread.
#pragma once

#include <chrono>
#include <span>
#include <vector>

#include "train/run/roll_call.h"

namespace pccl::train {

/// Exchanges the tensors outside the outer state, such as batch statistics, among the peers that finish together.
class FinalValues {
public:
    struct Values {
        std::span<std::byte> bytes;
        /// The number of floats at the start of `bytes` that are averaged. The rest is copied from one peer.
        std::size_t averaged = 0;
    };

    /// The arguments must outlive this object.
    FinalValues(Collectives &collectives, const std::atomic<bool> &interrupted);
    ~FinalValues() { roll_.await_posts(); }
    FinalValues(const FinalValues &) = delete;
    FinalValues &operator=(const FinalValues &) = delete;

    RollCall &roll() { return roll_; }
    /// Gives the peers that finish with the same `mark` and sizes the same `values`, and blocks until then. A member that neither
    /// finishes nor passes inner step `step` within the timeout `patience` is assumed to continue.
    Status exchange(std::uint64_t step, std::uint64_t mark, Values values, std::chrono::milliseconds patience);

private:
    Status take_or_send(Values values);
    Status send(const std::vector<std::uint64_t> &peers, RollCall::Kind kind, std::span<const std::byte> bytes);
    Status deliver(const std::vector<std::uint64_t> &peers, const RollCall::Word &word, std::span<const std::byte> message);

    Collectives &collectives_;
    RollCall roll_;
    /// The buffer for an outgoing message: a header and one piece of the values.
    std::vector<std::byte> message_;
};

}  // namespace pccl::train
