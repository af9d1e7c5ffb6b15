// The pairs that the master links.
#include "protocol/link_plan.h"

#include <algorithm>
#include <gtest/gtest.h>
#include <random>
#include <set>

namespace pccl::protocol {
namespace {

class LinkPlanTest : public testing::Test {
protected:
    static IpAddress host(std::uint64_t n) {
        IpAddress ip;
        ip.octets[0] = static_cast<std::uint8_t>(n + 1);
        return ip;
    }
    void add(std::uint64_t id, std::uint64_t on = 0) {
        for (const PeerId other : plan_.add(PeerId{id}, host(on)))
            linked_.insert(std::minmax(other, PeerId{id}));
        peers_.push_back(PeerId{id});
        plan_.check_invariants();
    }
    void remove(PeerId id) {
        std::erase(peers_, id);
        std::erase_if(linked_, [&](const LinkPlan::Pair &pair) { return pair.first == id || pair.second == id; });
        for (const auto &pair : plan_.remove(id))
            linked_.insert(pair);
        plan_.check_invariants();
    }
    /// Every planned pair has been returned by add() or remove(), so that it has a link.
    void check_complete() {
        for (const PeerId a : peers_) {
            const auto others = plan_.planned_with(a);
            for (const PeerId b : peers_) {
                if (a == b) continue;
                const bool planned = plan_.contains(a, b);
                EXPECT_EQ(planned, std::ranges::find(others, b) != others.end());
                EXPECT_TRUE(!planned || linked_.contains(std::minmax(a, b))) << a.value << " and " << b.value;
            }
        }
    }

    LinkPlan plan_{LinkLimits{}};
    std::vector<PeerId> peers_;
    std::set<LinkPlan::Pair> linked_;
};

TEST_F(LinkPlanTest, SmallGroupIsAMesh) {
    for (std::uint64_t id = 1; id <= kMostMeshed; ++id)
        add(id);
    EXPECT_EQ(linked_.size(), kMostMeshed * (kMostMeshed - 1) / 2);
    check_complete();
}

TEST_F(LinkPlanTest, PeerOfALargeGroupHasFewLinks) {
    for (std::uint64_t id = 1; id <= 600; ++id)
        add(id, id % 75);
    check_complete();
    for (const PeerId id : peers_)
        EXPECT_LE(plan_.planned_with(id).size(), 24u);
}

TEST_F(LinkPlanTest, PlanStaysCompleteWhenPeersComeAndGo) {
    std::mt19937_64 random(3);
    std::uint64_t next = 1;
    for (int step = 0; step < 400; ++step) {
        const bool grows = step < 100 || (step >= 200 && step < 300);
        if (peers_.empty() || random() % 10 < (grows ? 7 : 3))
            add(next++, random() % 9);
        else
            remove(peers_[random() % peers_.size()]);
        if (step % 10 == 0) check_complete();
    }
}

TEST_F(LinkPlanTest, LossAddsFewPairs) {
    for (std::uint64_t id = 1; id <= 1000; ++id)
        add(id, id / 8);
    for (const std::uint64_t id : {1u, 500u, 1000u})
        EXPECT_LE(plan_.remove(PeerId{id}).size(), 14u);
}

}  // namespace
}  // namespace pccl::protocol
