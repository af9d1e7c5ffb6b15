// A fixture in which the first two peers have founded their group as trainers. The third peer is no trainer.
#pragma once

#include "protocol/lineages.h"
#include "protocol_parts.h"

namespace pccl::protocol {

class TrainedPeersTest : public MasterPartTest {
protected:
    static constexpr Lineage kTrained{0x123, 1, 0};

    TrainedPeersTest() {
        StateClaim claim;
        claim.standing = Standing::loaded;
        claim.lineage = kTrained;
        claim.inner_steps = 40;
        const Heir ann{kAnn, kTheGroup, 0, {}, 77, 1001};
        const Heir bob{kBob, kTheGroup, 0, {}, 77, 1002};
        founded_at_ = lineages_.commit(kTheGroup, kTrained, {{ann, &claim}, {bob, &claim}});
    }

    Lineages lineages_{options_, outbox_};
    std::optional<std::uint64_t> founded_at_;
};

}  // namespace pccl::protocol
