// One peer's view of the passes over a stream, which are the epochs of its run (sample_account.h). Pure.
#pragma once

#include <map>

#include "train/epochs/sample_account.h"

namespace pccl::train {

class PassShare {
public:
    /// An epoch, and its first sample index.
    struct Epoch {
        std::uint64_t number = 0;
        std::uint64_t begin = 0;
    };

    /// What the program has stated. Its `extent` is of the account's present pass.
    PassReport own;

    /// Forgets all passes but the account's present one, because the peer has got that account from elsewhere.
    void begin_at(const SampleAccount &account);
    /// Takes the `reports` of all members, with this one's in `slot`, after the account has followed them.
    void follow(const SampleAccount &account, std::span<const SampleReport> reports, std::size_t slot);

    /// Returns the epoch of a sample index, also in a run without a stream.
    Epoch epoch_at(const SampleAccount &account, std::uint64_t index) const;
    /// Returns the index from which the program has no batches.
    std::uint64_t limit(const SampleAccount &account) const;
    /// Returns an index that the pass is known or expected to reach.
    std::uint64_t horizon(const SampleAccount &account) const;
    /// Returns whether the last reports have shown that this peer's stream is not that of the run.
    bool differs() const { return differs_; }

private:
    /// The number of each epoch that this peer has seen, by its first index.
    std::map<std::uint64_t, std::uint64_t> numbers_;
    /// The largest extent that a member has reported.
    std::uint64_t extent_ = 0;
    bool are_compared_ = true;
    bool differs_ = false;
};

}  // namespace pccl::train
