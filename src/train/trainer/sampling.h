// The calls with which a program takes its samples of shared epochs and its shards of a stream, as in pccl/epochs.h.
#pragma once

#include <cstdint>
#include <string>
#include <utility>
#include <vector>

#include "train/core/life.h"
#include "train/core/model.h"
#include "train/core/program_facts.h"
#include "train/core/reporter.h"
#include "train/core/shared_epochs.h"
#include "train/methods/method.h"
#include "train/run/collectives.h"
#include "train/run/island_consensus.h"
#include "train/trainer/membership.h"
#include "train/trainer/stepper.h"

namespace pccl::train {

/// The first place and the count of each range of samples.
using Places = std::vector<std::pair<std::uint64_t, std::uint64_t>>;

class Sampling {
public:
    /// The arguments must outlive this object.
    Sampling(Collectives &collectives, const IslandConsensus &consensus, const Life &life, const ProgramFacts &program,
             const SharedEpochs &epochs, const Model &model, Reporter &reporter, Membership &membership, Method &method,
             Stepper &stepper)
        : collectives_(collectives), consensus_(consensus), life_(life), program_(program), epochs_(epochs), model_(model),
          reporter_(reporter), membership_(membership), method_(method), stepper_(stepper) {}

    /// Returns the samples that take_samples() will probably give next.
    Status upcoming_samples(std::uint64_t epoch, std::uint64_t most, Places &out) const;
    /// Leaves the parameters alone. If it gives nothing before the epoch has ended, await_samples() must follow.
    Status take_samples(std::uint64_t epoch, std::uint64_t most, Places &out);
    /// Makes syncs until it has taken samples, the epoch has ended, or this peer must end. At the end of an epoch, all members
    /// get one caller's `attachment` with the model.
    Status await_samples(std::uint64_t epoch, std::uint64_t most, const std::string &attachment, Places &out);
    /// Calls await_samples(), and leaves only the events of this call in the status.
    Status next_samples(std::uint64_t epoch, std::uint64_t most, Places &out);

    /// Returns the unread shards that the program has open, after it has opened up to `wanted` of the peer's loans.
    Status take_shards(const ShardList &list, std::uint64_t wanted, ShardLedger::Loans &out);
    /// Makes syncs until take_shards() has a further shard, the epoch has ended, or this peer must end. It also returns if the
    /// program has an open shard, and the pass has no free one. See EpochShare::begin_shard_wait() for `returns_samples`.
    Status await_shards(const ShardList &list, std::uint64_t wanted, bool returns_samples, const std::string &attachment);
    /// As pcclTrainerTakeShard.
    Status next_shard(std::uint64_t shards, std::uint64_t &place);

private:
    Status sync_for_shards(const ShardList &list, std::uint64_t wanted, const std::string &attachment);
    bool trains_on() const;
    Status check_shares_epochs() const;
    bool has_ended(std::uint64_t epoch) const;

    Collectives &collectives_;
    const IslandConsensus &consensus_;
    const Life &life_;
    const ProgramFacts &program_;
    const SharedEpochs &epochs_;
    const Model &model_;
    Reporter &reporter_;
    Membership &membership_;
    Method &method_;
    Stepper &stepper_;
};

}  // namespace pccl::train
