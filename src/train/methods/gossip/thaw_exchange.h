// How parameters thaw in gossip, whose peers do not meet (train/core/thawer.h).
//
// Each peer thaws at its next round, with its own values. It skips a model with other parameters, and sends that neighbour its
// own list. So all peers soon have the same parameters. In push-sum, a skipped share is lost as that of a lost peer is.
#pragma once

#include <cstdint>
#include <optional>
#include <span>
#include <vector>

#include "train/core/thawer.h"

namespace pccl::train {

class ThawExchange {
public:
    /// The references must outlive this object.
    ThawExchange(const pcclTrainerConfig_t &config, Collectives &collectives, const Model &model, Thawer &thawer)
        : config_(config), collectives_(collectives), model_(model), thawer_(thawer) {}

    /// Returns a hash of the names of the trained parameters, as of the last renew_shape().
    std::uint64_t shape() const { return shape_; }
    void renew_shape();
    /// Thaws the parameters that this program or a neighbour trains.
    Status thaw_wanted();
    Status thaw_all();
    /// Sends a neighbour with another shape this peer's list, unless the last one is still in flight.
    void send_thawed(const pcclPeerId_t &to);
    void await_thaw_post(std::uint32_t timeout_ms);

private:
    Status thaw_finite(std::span<const std::uint64_t> votes);

    const pcclTrainerConfig_t &config_;
    Collectives &collectives_;
    const Model &model_;
    Thawer &thawer_;
    std::uint64_t shape_ = 0;
    std::vector<std::uint64_t> posted_votes_;
    /// The post that sends `posted_votes_`, while it has no outcome.
    std::optional<std::uint64_t> thaw_post_;
};

}  // namespace pccl::train
