// The relays of a run, and the choice among them.
#include "protocol/relay_pool.h"

#include "protocol_parts.h"

namespace pccl::protocol {
namespace {

class RelayPoolTest : public MasterPartTest {
protected:
    RelayPoolTest() {
        relays_.add(kOutset, first_, {}, {});
        relays_.add(kOutset, second_, {}, {});
    }

    const ConnId first_{10};
    const ConnId second_{11};
    RelayPool relays_{options_, outbox_};
};

TEST_F(RelayPoolTest, SilentRelayIsDroppedUnlessItIsTheMastersOwn) {
    relays_.add(kOutset, kOwnRelay, {}, {});
    relays_.hear(kOutset + 1s, second_);
    relays_.watch(kOutset + options_.heartbeat_timeout);
    EXPECT_TRUE(was_closed(first_));
    EXPECT_EQ(sent<wire::Heartbeat>(second_).size(), 1U);
    EXPECT_EQ(relays_.numbers(), (PathMemory::Relays{second_.value, kOwnRelay.value}));
}

TEST_F(RelayPoolTest, RelayWithTheFewestLinksIsChosen) {
    LinkBook links;
    const auto attempt = links.open(kAnn, kBob, kAnn);
    links.open(kAnn, kCyd, kAnn);
    EXPECT_EQ(relays_.choose(links, {kAnn, kCyd}), first_);
    links.search(kAnn, kBob, attempt.number)->relay = first_.value;
    EXPECT_EQ(relays_.choose(links, {kAnn, kCyd}), second_);
}

}  // namespace
}  // namespace pccl::protocol
