// An operator's orders to the trainers.
#include "protocol/orders.h"

#include "protocol_trained_peers.h"

namespace pccl::protocol {
namespace {

class OrdersTest : public TrainedPeersTest {
protected:
    OrdersTest() {
        orders_.add(kAnn);
        orders_.add(kBob);
    }

    PeerReports reports_;
    Orders orders_{lineages_.heirs(), reports_, outbox_};
};

TEST_F(OrdersTest, OnlyTrainersGetAnOrderToSave) {
    orders_.add(kCyd);
    orders_.give(kOutset, RunOrder::Kind::save, 100, "the operator");
    EXPECT_EQ(orders_.of(kAnn).number, 101U);
    EXPECT_EQ(orders_.of(kCyd), RunOrder{});
}

TEST_F(OrdersTest, OrderToEndReachesNewcomersWhileTrainersObey) {
    orders_.give(kOutset, RunOrder::Kind::finish, 0, "the operator");
    EXPECT_FALSE(orders_.may_give());
    orders_.add(kCyd);
    orders_.drop_outdated({kCyd});
    EXPECT_EQ(orders_.of(kCyd).kind, RunOrder::Kind::finish);
    orders_.on_end_of_loop(kAnn, {});
    orders_.remove(kBob, "it was lost");
    orders_.drop_outdated({kCyd});
    EXPECT_EQ(orders_.of(kCyd), RunOrder{});
}

TEST_F(OrdersTest, HeirsWithoutATrainerTakeNoOrder) {
    EXPECT_TRUE(orders_.may_give());
    reports_.report(kOutset, kAnn, kTheGroup, {});
    reports_.report(kOutset, kBob, kTheGroup, {});
    EXPECT_FALSE(orders_.may_give());
}

}  // namespace
}  // namespace pccl::protocol
