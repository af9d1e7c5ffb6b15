// When rounds end: after every `sync_every` inner steps or, with `communication_share`, after as many as the averages need.
//
// Guarantee: the answers depend on the run's counters only, so they are equal at all members. Measurements that change the length
// of rounds come from averages, which give all members the same values. Pure.
#pragma once

#include <cstddef>
#include <cstdint>

#include <pccl/train.h>

#include "train/state/counters.h"

namespace pccl::train {

class Rounds {
public:
    /// `counters` must outlive this. `hidden`: inner steps continue during an average.
    Rounds(const pcclTrainerConfig_t &config, std::size_t fragments, bool hidden, Counters &counters)
        : every_(config.sync_every), share_(config.communication_share), fragments_(fragments), hidden_(hidden),
          counters_(counters) {}

    /// Whether a fragment, or any, begins an outer step after this inner step.
    bool begins(std::size_t fragment, std::uint64_t step) const;
    bool begins(std::uint64_t step) const;
    /// The first inner step from `step` on that ends a round. With several fragments, each outer step ends one.
    std::uint64_t end(std::uint64_t step) const;
    /// Inner steps between two outer steps.
    std::uint64_t length() const;
    /// The number, modulo 256, of the round that ends after the present inner step, and of the one that the next step is in.
    std::uint8_t ending() const;
    std::uint8_t present() const;

    /// An outer step has begun after the present inner step.
    void begun();
    /// Chooses the length of the next rounds from the time of an average and of an inner step, in seconds. 0: not known.
    void adapt(double average_s, double step_s);

    /// Whether the length of rounds changes.
    bool adapts() const { return share_ != 0.0F; }

private:
    /// The inner step, from 1 to `sync_every`, after which a fragment begins its outer step.
    std::uint64_t offset(std::size_t fragment) const { return every_ * (fragment + 1) / fragments_; }
    std::uint64_t ended(std::uint64_t step) const;

    const std::uint64_t every_;
    const float share_;
    const std::size_t fragments_;
    const bool hidden_;
    Counters &counters_;
};

}  // namespace pccl::train
