// The newcomers that one ring can include.
#include <random>
#include <set>

#include <gtest/gtest.h>

#include "protocol/ring_candidates.h"

namespace pccl::protocol {
namespace {

using namespace std::chrono_literals;

class RingCandidatesTest : public testing::Test {
protected:
    static PeerId peer(std::uint64_t n) { return PeerId{n}; }
    void bring_up(std::uint64_t a, std::uint64_t b) {
        const auto attempt = book_.open(peer(a), peer(b), peer(a)).number;
        for (const auto &[from, to] : {std::pair(a, b), std::pair(b, a)})
            (void)book_.report(now_, peer(from), {peer(to), attempt, true, 0, ""});
    }
    void fail(std::uint64_t a, std::uint64_t b) {
        for (std::optional<LinkBook::Attempt> attempt = book_.open(peer(a), peer(b), peer(a)); attempt;)
            attempt = book_.report(now_, peer(a), {peer(b), attempt->number, false, 0, "test"}).retry;
    }

    LinkBook book_;
    RingCandidates candidates_{book_};
    Time now_{1s};
};

TEST_F(RingCandidatesTest, FirstPeerNeedsNoLink) { EXPECT_TRUE(candidates_.add({peer(1)}, now_)); }

TEST_F(RingCandidatesTest, LinkInTheMakingDelaysANewcomer) {
    candidates_.include(peer(1));
    book_.open(peer(1), peer(2), peer(2));
    EXPECT_FALSE(candidates_.add({peer(2)}, now_));
    bring_up(1, 2);
    EXPECT_TRUE(candidates_.add({peer(2)}, now_));
}

TEST_F(RingCandidatesTest, SparseRingIsFoundOnlyWithAllItsPeers) {
    for (const auto &[a, b] : {std::pair(1, 2), std::pair(2, 3), std::pair(3, 4), std::pair(4, 1)})
        bring_up(static_cast<std::uint64_t>(a), static_cast<std::uint64_t>(b));
    fail(1, 3);
    fail(2, 4);
    candidates_.include(peer(1));
    candidates_.include(peer(2));
    EXPECT_FALSE(candidates_.add({peer(3)}, now_)) << "3 has no link to 1";
    EXPECT_TRUE(candidates_.add({peer(3), peer(4)}, now_));
}

TEST_F(RingCandidatesTest, PeerWithoutLinksDoesNotSpoilTheOthers) {
    bring_up(1, 2);
    fail(1, 3);
    fail(2, 3);
    candidates_.include(peer(1));
    EXPECT_FALSE(candidates_.add({peer(3)}, now_));
    EXPECT_TRUE(candidates_.add({peer(2)}, now_));
}

/// The counts of links decide most cases without a search. A view needs the ring that the search finds.
TEST_F(RingCandidatesTest, PeersFitExactlyIfTheSearchFindsTheirRing) {
    std::mt19937_64 random(1);
    std::set<bool> outcomes;
    for (std::uint64_t round = 0; round < 120; ++round) {
        const std::size_t mesh = round % 2 == 0 ? kMostMeshed : 6;
        const std::uint64_t peers = 2 + random() % 16, percent = 30 + random() % 71;
        book_ = LinkBook(mesh);
        std::vector<PeerId> ids;
        for (std::uint64_t a = 1; a <= peers; ++a) {
            ids.push_back(peer(a));
            for (std::uint64_t b = 1; b < a; ++b) {
                if (random() % 100 < percent) bring_up(a, b);
            }
        }
        const bool exists = book_.best_ring(ids, now_).has_value();
        EXPECT_EQ(RingCandidates(book_, mesh).add(ids, now_), exists) << "round " << round;
        outcomes.insert(exists);
    }
    EXPECT_EQ(outcomes.size(), 2U);
}

}  // namespace
}  // namespace pccl::protocol
