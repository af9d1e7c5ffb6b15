// The life of a master: its table of transitions, and its effect on process groups that fall silent.
#include "protocol/life.h"

#include "protocol_master.h"

namespace pccl::protocol {
namespace {

TEST(Life, EveryEventHasTheStateOfTheTable) {
    using enum Life;
    using enum LifeEvent;
    constexpr LifeEvent kEvents[] = {has_peers, has_no_peers, first_peer_overdue, starter_ended,
                                     rank_lost, group_formed, port_wanted};
    const std::pair<Life, std::array<Life, std::size(kEvents)>> table[] = {
        {standing, {standing, standing, standing, outlived, damaged, standing, standing}},
        {damaged, {damaged, damaged, damaged, orphaned, damaged, repaired, damaged}},
        {repaired, {repaired, repaired, repaired, inherited, damaged, repaired, repaired}},
        {unused, {in_use, unused, over, unused, unused, unused, unused}},
        {in_use, {in_use, over, in_use, in_use, in_use, in_use, in_use}},
        {outlived, {outlived, over, outlived, outlived, orphaned, inherited, outlived}},
        {orphaned, {orphaned, over, orphaned, orphaned, orphaned, inherited, displaced}},
        {inherited, {inherited, over, inherited, inherited, orphaned, inherited, inherited}},
        {displaced, {displaced, over, displaced, displaced, displaced, displaced, displaced}},
        {over, {over, over, over, over, over, over, over}},
    };
    for (const auto &[life, next] : table) {
        for (std::size_t event = 0; event < next.size(); ++event)
            EXPECT_EQ(next_life(life, kEvents[event]), next.at(event))
                << "state " << static_cast<int>(life) << ", event " << event;
    }
}

class JobMaster : public MasterTest {
protected:
    /// Forms a process group of two ranks, which are lost after 15 s of silence.
    std::set<ConnId> form(std::uint32_t group) {
        std::set<ConnId> ranks;
        for (int rank = 0; rank < 2; ++rank) {
            wire::Hello hello{wire::kMagic, wire::kVersion, GroupId{group}, {}, 0};
            hello.fixed = {2, 15'000};
            const ConnId conn = connect();
            send(conn, hello);
            ranks.insert(conn);
        }
        link_all();
        pass(2s, silent);
        return ranks;
    }
    void leave(const std::set<ConnId> &ranks) {
        for (const ConnId conn : ranks)
            send(conn, wire::Leave{});
    }
    void kill(const std::set<ConnId> &ranks) {
        for (const ConnId conn : ranks) {
            lose(conn);
            closed_.insert(conn);
        }
    }

    std::set<ConnId> silent;
};

TEST_F(JobMaster, WaitsForASuspendedJobWhileItsStarterLives) {
    pass(600s, form(1));
    EXPECT_EQ(member_count(), 2U);
}

TEST_F(JobMaster, EndsAfterItsStarterWhateverGroupAVanishedMachineHad) {
    silent = form(1);
    pass(60s, silent);
    step(LifeEvent::starter_ended);
    EXPECT_EQ(master_.life(), Life::outlived);
    pass(16s, silent);
    EXPECT_EQ(master_.life(), Life::over);
}

TEST_F(JobMaster, KeepsItsPortUntilARankIsLost) {
    const std::set<ConnId> first = form(1);
    const std::set<ConnId> second = form(2);
    leave(first);
    step(LifeEvent::starter_ended);
    step(LifeEvent::port_wanted);
    EXPECT_EQ(master_.life(), Life::outlived);
    kill({*second.begin()});
    step(LifeEvent::port_wanted);
    EXPECT_EQ(master_.life(), Life::displaced);
}

TEST_F(JobMaster, RemovesTheGroupOfAVanishedSiteWithItsOtherRanks) {
    const std::set<ConnId> across_sites = form(1);
    silent = form(2);
    silent.insert(*across_sites.begin());
    pass(14s, silent);
    EXPECT_EQ(member_count(), 4U);
    pass(3s, silent);
    EXPECT_EQ(member_count(), 1U);
}

TEST_F(JobMaster, WaitsForSuspendedSurvivorsButNotForAVanishedMachine) {
    const std::set<ConnId> first = form(1);
    silent = form(2);
    pass(1s, silent);
    kill(first);
    const std::set<ConnId> survivors = form(3);
    step(LifeEvent::starter_ended);
    EXPECT_EQ(master_.life(), Life::inherited);
    pass(20s, silent);
    EXPECT_EQ(member_count(), 2U) << "the vanished machine's group is gone";
    step(LifeEvent::port_wanted);
    pass(600s, survivors);
    EXPECT_EQ(member_count(), 2U);
    leave(survivors);
    EXPECT_EQ(master_.life(), Life::over);
}

TEST_F(JobMaster, BrokenConnectionIsNoLongSilence) {
    const ConnId broken = *form(1).begin();
    step(Disconnected{broken, "reset", true});
    pass(1s, {broken});
    ASSERT_EQ(master_.peers(), 2U);
    for (const auto &peer : master_.status(now_).members)
        EXPECT_LE(peer.silent, 2s);
    pass(6s, {broken});
    EXPECT_EQ(master_.peers(), 1U);
}

}  // namespace
}  // namespace pccl::protocol
