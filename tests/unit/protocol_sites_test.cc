// The sites that measured round trips and names give.
#include "protocol/sites.h"

#include <random>

#include "protocol/record.h"
#include "unit/protocol_master.h"

namespace pccl::protocol {
namespace {

using Numbers = std::vector<std::uint32_t>;

/// Members of each site of `layout`, with these round trips inside and between sites.
struct Area {
    Numbers layout;
    std::uint32_t inside_us = 200, between_us = 40'000;
    std::vector<std::pair<std::size_t, std::size_t>> noisy = {};  ///< pairs whose measurement was disturbed
    double inside_mbit = 0, between_mbit = 0;
    std::size_t per_host = 1;

    Numbers find(std::vector<std::uint64_t> named = {}) const {
        named.resize(layout.size());
        std::vector<Whereabouts> members(layout.size());
        std::vector<MeasuredLink> links;
        for (std::size_t b = 0; b < layout.size(); ++b) {
            members[b].site = named[b];
            members[b].host.octets[0] = static_cast<std::uint8_t>(b / per_host);
            for (std::size_t a = 0; a < b; ++a) {
                const bool disturbed = std::ranges::find(noisy, std::pair(a, b)) != noisy.end(), near = layout[a] == layout[b];
                links.push_back({a, b, (near ? inside_us : between_us) + (disturbed ? 30'000 : 0),
                                 near && !disturbed ? inside_mbit : between_mbit});
            }
        }
        return find_places(members, links).sites;
    }
};

TEST(Sites, ShortPathsJoinMembers) {
    EXPECT_EQ((Area{{0, 0, 1, 1}}.find()), (Numbers{0, 0, 1, 1}));
    EXPECT_EQ((Area{{0, 1, 0, 2, 1}}.find()), (Numbers{0, 1, 0, 2, 1}));
    EXPECT_EQ((Area{{0, 1, 2}}.find()), (Numbers{0, 1, 2})) << "every member is far from the others";
}

TEST(Sites, GroupWithoutClearStructureIsOneSite) {
    EXPECT_EQ((Area{{0, 0, 0}}.find()), Numbers());
    EXPECT_EQ((Area{{0, 0, 1, 1}, 200, 3900}.find()), Numbers()) << "the distance is small";
    EXPECT_EQ((Area{{0, 0, 1, 1}, 2000, 7000}.find()), Numbers()) << "the factor is small";
    EXPECT_EQ((Area{{0, 0, 1, 1}, 0, 0}.find()), Numbers()) << "nothing was measured";
    EXPECT_EQ((Area{{0}}.find()), Numbers());
}

TEST(Sites, DisturbedMeasurementsDoNotSplitASite) {
    std::mt19937 random(1);
    for (int round = 0; round < 100; ++round) {
        Area area{{0, 0, 0, 0, 1, 1, 1, 1}};
        for (std::size_t a = 0; a < 8; ++a) {
            for (std::size_t b = a + 1; b < 8; ++b) {
                if (random() % 5 == 0 && b != a + 1) area.noisy.emplace_back(a, b);
            }
        }
        ASSERT_EQ(area.find(), area.layout) << round;
    }
}

TEST(Sites, PairsWithoutALinkBelongToTheSiteOfOthers) {
    const std::vector<Whereabouts> five(5);
    EXPECT_EQ(find_places(five, {{0, 1, 100}, {1, 2, 100}, {2, 3, 50'000}, {3, 4, 100}}).sites, (Numbers{0, 0, 0, 1, 1}));
    EXPECT_EQ(find_places(five, {}), Places());
}

TEST(Sites, SlowPathsSeparateMembersThatAreNear) {
    Area area{{0, 0, 0, 1, 1, 1}, 200, 200, {{0, 1}}, 10'000, 2500};
    EXPECT_EQ(area.find(), area.layout);
    area.per_host = 3;
    EXPECT_EQ(area.find(), area.layout) << "each host is a site";
    area.between_mbit = 2600;
    EXPECT_EQ(area.find(), Numbers()) << "the factor is small";
    area.between_mbit = 100;
    area.per_host = 6;
    EXPECT_EQ(area.find(), Numbers()) << "a host is never split";
}

TEST(Sites, FirstRingKeepsSitesAndHostsTogether) {
    for (const std::uint32_t n : {8, 24, 64}) {
        LinkBook book;
        LinkPlan plan({});
        std::vector<PeerId> ids;
        std::vector<Whereabouts> members(n);
        for (std::uint32_t i = 0; i < n; ++i) {  // four hosts at two sites start their peers in turn
            const PeerId id = ids.emplace_back(PeerId{i + 1});
            members[i].host.octets[0] = i % 4;
            for (const PeerId other : plan.add(id, members[i].host)) {
                const std::uint32_t attempt = book.open(id, other, id).number, us = (id.value + other.value) % 2 ? 40'000 : 100;
                book.report({}, id, {other, attempt, true, us, ""});
                book.report({}, other, {id, attempt, true, us, ""});
            }
        }
        const auto ring = book.best_ring(ids, {}, nullptr, find_places(members, book.measured(ids))).value();
        const auto crossings = [&](std::uint64_t places) {
            std::uint64_t count = 0;
            for (std::size_t i = 0; i < n; ++i)
                count += ring[i].value % places != ring[(i + 1) % n].value % places;
            return count;
        };
        EXPECT_EQ(crossings(2), 2u) << n;
        EXPECT_TRUE(n > kMostMeshed || crossings(4) == 4) << n;
    }
}

TEST(Sites, NamesArePreferredToMeasurements) {
    const Area near{{0, 0, 0, 0}}, far{{0, 0, 1, 1}};
    EXPECT_EQ(near.find({7, 8, 7, 8}), (Numbers{0, 1, 0, 1}));
    EXPECT_EQ(far.find({7, 7, 7, 7}), Numbers());
    EXPECT_EQ(far.find({7, 0, 0, 7}), Numbers()) << "each member without a name is near one with it";
    EXPECT_EQ(far.find({7, 0, 0, 0}), (Numbers{0, 0, 1, 1}));
}

class SitesOfViews : public MasterTest {
protected:
    /// Four members. Links between an odd and an even peer id are long.
    Numbers sites_of_view(const std::vector<std::uint64_t> &named) {
        for (const std::uint64_t site : named)
            send(connect(), wire::Hello{wire::kMagic, wire::kVersion, {}, {}, 0, 0, 0, site});
        for (std::uint64_t conn = 1; conn <= named.size(); ++conn) {
            for (const auto &link : received<wire::OpenLink>(ConnId{conn})) {
                const bool far = (conn + link.other.value) % 2 != 0;
                // One end of each link is busy, and measures a long round trip.
                const std::uint32_t us = far || conn < link.other.value ? 40'000 : 100;
                send(ConnId{conn}, wire::LinkReport{link.other, link.attempt, true, us, ""});
            }
        }
        send(ConnId{1}, wire::VoteUpdate{1});
        const auto view = received<wire::View>(ConnId{1}).back();
        Numbers by_id(named.size());
        for (std::size_t rank = 0; rank < view.sites.size(); ++rank)
            by_id.at(view.ring[rank].value - 1) = view.sites[rank];
        return by_id;
    }
};

TEST_F(SitesOfViews, AreMeasuredByTheMembers) { EXPECT_EQ(sites_of_view({0, 0, 0, 0}), (Numbers{0, 1, 0, 1})); }

TEST_F(SitesOfViews, FollowTheNamesInHello) { EXPECT_EQ(sites_of_view({5, 5, 6, 6}), (Numbers{0, 0, 1, 1})); }

TEST(SiteNames, AreInTheJournal) {
    Record record;
    record.next_peer = 3;
    record.members = {{PeerId{1}, {}, {}, {}, 0, 0, 0, 7}, {PeerId{2}, {}, {}, {}, 0, 0, 0, 0}};
    record.groups.resize(1);
    record.groups[0].view.ring = {PeerId{1}, PeerId{2}};
    record.groups[0].view.sites = {0, 1};
    const auto read = decode_record(encode(record));
    ASSERT_TRUE(read) << read.error().what;
    EXPECT_EQ(read->members[0].site, 7u);
    EXPECT_EQ(read->members[1].site, 0u);
    EXPECT_EQ(read->groups[0].view.sites, (Numbers{0, 1}));
    EXPECT_FALSE(encode(Record{}).contains("sites")) << "the journal of a run without names is as before";
}

}  // namespace
}  // namespace pccl::protocol
