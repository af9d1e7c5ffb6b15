// The calls that a method makes on its trainer's membership (trainer/membership.h). They run on the thread that makes the round.
#pragma once

#include <cstdint>

#include "base/result.h"
#include "train/run/run_membership.h"

namespace pccl::train {

class MembershipCalls {
public:
    virtual ~MembershipCalls() = default;
    /// Joins the run and agrees on the state with the members. It calls Method::on_synchronized().
    virtual Status enter() = 0;
    /// Counts a synchronization with which the method has admitted newcomers. It calls Method::on_synchronized().
    virtual Status record_sync(const SyncResult &result) = 0;
    /// Records the present number of members.
    virtual void set_world_size(std::uint32_t world) = 0;
    /// Returns whether a peer that fails with this outcome joins the run again by itself.
    virtual bool joins_again_after(const Status &outcome) const = 0;
};

}  // namespace pccl::train
