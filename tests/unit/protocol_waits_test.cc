// Every wait of the members is named in the status and in a Notice, and an operator can have slow newcomers refused.
#include <gmock/gmock.h>

#include "unit/protocol_master.h"

namespace pccl::protocol {
namespace {

using testing::HasSubstr;

class Waits : public MasterTest {
protected:
    using MasterTest::MasterTest;

    static wire::PeerReport named(const std::string &name) {
        wire::PeerReport report;
        report.name = name;
        return report;
    }
    static wire::OfferState content(std::uint32_t call, std::uint64_t revision, std::uint8_t hash) {
        return {call, revision, wire::Strategy::enforce_popular, false, {{"w", op::Type::u8, 8'000'000, false, {hash}}}};
    }
    /// Peers 1 and 2 have synchronized, and peer 3 wants to join.
    std::vector<ConnId> run_with_newcomer() {
        auto all = members(2);
        for (const ConnId conn : all)
            send(conn, content(2, 0, 1));
        all.push_back(join());
        send(all[2], named("volunteer"));
        link_all();
        return all;
    }
    /// Peer 3 is admitted, and has a quarter of the state.
    void begin_transfer(const std::vector<ConnId> &all) {
        for (const ConnId conn : {all[0], all[1]})
            send(conn, wire::VoteUpdate{3});
        for (const ConnId conn : {all[0], all[1]})
            send(conn, content(4, 1, 1));
        send(all[2], content(4, 0, 2));
        wire::PeerReport report = named("volunteer");
        report.pull = {2'000'000, 8'000'000, 187'500};
        send(all[2], report);
    }
    /// The status has this wait, and the member has received one Notice with the same words.
    void expect_wait(ConnId member, const char *kind, const std::string &words) {
        const RunStatus status = master_.status(now_);
        EXPECT_STREQ(name_of(status.health), "waiting");
        EXPECT_THAT(status.summary, HasSubstr(words));
        ASSERT_FALSE(status.problems.empty());
        EXPECT_STREQ(name_of(status.problems[0].kind), kind);
        const auto notices = received<wire::Notice>(member);
        ASSERT_EQ(notices.size(), 1U);
        EXPECT_THAT(notices[0].why, HasSubstr(words));
    }
    /// For 7 s, all members wait in an all-reduce. The first sends to the second at `fast`, all others at 190 kB/s.
    void reduce_for_long(const std::vector<ConnId> &all, std::uint64_t fast) {
        for (std::uint32_t second = 1; second <= 7; ++second) {
            for (std::size_t i = 0; i < all.size(); ++i) {
                wire::PeerReport report = named(i == 2 ? "volunteer" : "lab");
                report.paths = {{PeerId{(i + 1) % all.size() + 1}, 0, 0, i == 0 ? fast : 190'000}};
                send(all[i], report);
                send(all[i], wire::Waiting{wire::Blocked::all, {op(all[i], 7)}});
                const std::uint64_t bytes = std::uint64_t{180'000} * second;
                send(all[i], wire::ProgressReport{
                                 {{op(all[i], 7), op::Collective::all_reduce, 0, true, 1000 * second, 0, bytes, bytes, {}}}, {}});
            }
            pass(1s);
        }
    }
};

TEST_F(Waits, TransferIsNamedWithItsProgressAndItsEnd) {
    const auto all = run_with_newcomer();
    begin_transfer(all);
    pass(3s);
    EXPECT_TRUE(received<wire::Notice>(all[0]).empty());
    pass(17s);
    expect_wait(all[0], "state_transfer",
                "peer 3 (volunteer) receives the shared state: peer 3 has 2 MB of 8 MB and receives 188 kB/s, so the rest takes "
                "about 32s");
    send(all[2], wire::SyncDone{received<wire::SyncPlan>(all[2]).back().sync, true, ""});
    pass(1s);
    EXPECT_THAT(received<wire::Notice>(all[0]).back().why, HasSubstr("over after 20"));
    EXPECT_TRUE(master_.status(now_).problems.empty());
}

TEST_F(Waits, ViewChangeNamesTheMemberThatHasNotAnswered) {
    const auto all = members(3);
    lose(all[2]);
    thaw({all[0]});
    pass(7s);
    expect_wait(all[0], "view_change", "members change, and wait for peer 2: the master has no answer");
}

TEST_F(Waits, ViewChangeNamesTheLinkThatIsBeingMade) {
    const auto all = members(2);
    down(all[0], 2, received<wire::OpenLink>(all[0]).back().attempt);
    thaw(all);
    pass(7s);
    expect_wait(all[0], "view_change", "wait for a link between peer 1 and peer 2");
}

TEST_F(Waits, ProbesNameTheMemberWithoutAResult) {
    const auto all = members(2);
    for (const ConnId conn : all)
        send(conn, wire::VoteOptimize{2});
    const wire::Probe probe = received<wire::Probe>(all[0]).back();
    send(all[0], wire::ProbeReport{probe.round, probe.to, 100});
    pass(7s);
    expect_wait(all[0], "probes", "this round lacks the result of peer 2");
}

TEST_F(Waits, FewMembersInACallNameTheOthers) {
    const auto all = members(3);
    send(all[0], wire::VoteUpdate{2});
    pass(14s);
    expect_wait(all[0], "call", "waits in pcclUpdateTopology for peer 2, peer 3");
}

TEST_F(Waits, LongOperationNamesTheSlowMember) {
    const auto all = members(3);
    reduce_for_long(all, 100'000'000);
    expect_wait(all[0], "slow_peer", "peer 3 (volunteer), whose connection is much slower");
    EXPECT_THAT(master_.status(now_).summary, HasSubstr("it sends 190 kB/s; it receives 190 kB/s"));
}

TEST_F(Waits, LongOperationOnEqualLinksBlamesNobody) {
    const auto all = members(3);
    reduce_for_long(all, 300'000);
    EXPECT_STREQ(name_of(master_.status(now_).health), "training");
    EXPECT_TRUE(received<wire::Notice>(all[0]).empty());
}

TEST_F(Waits, MinPeersIsShownUntilEnoughHaveJoined) {
    const auto all = members(1);
    wire::PeerReport report = named("lab");
    report.min_peers = 2;
    send(all[0], report);
    pass(7s);
    EXPECT_STREQ(name_of(master_.status(now_).health), "waiting");
    EXPECT_THAT(master_.status(now_).summary, HasSubstr("peer 1 (lab) has 1 of the 2 that `min_peers` requires"));
    EXPECT_TRUE(received<wire::Notice>(all[0]).empty()) << "the trainer logs this wait";
    join();
    link_all();
    send(all[0], wire::VoteUpdate{2});
    EXPECT_TRUE(master_.status(now_).problems.empty());
}

constexpr wire::CatchUp kFallsBehind{false, 0, 0, true, 187'500, 8'000'000};

TEST_F(Waits, NewcomerThatFallsBehindIsAdmittedByDefault) {
    const auto all = run_with_newcomer();
    send(all[2], kFallsBehind);
    begin_transfer(all);
    EXPECT_EQ(member_count(), 3U);
}

class SlowNewcomers : public Waits {
protected:
    SlowNewcomers() : Waits({.refuse_slow_newcomers = true, .links = {}}) {}

    void expect_refusal(ConnId conn, const std::string &first_rate, const std::string &second_rate) {
        const auto removed = received<wire::Removed>(conn);
        ASSERT_EQ(removed.size(), 1U);
        EXPECT_EQ(removed[0].code, pcclInvalidUsage);
        EXPECT_THAT(removed[0].why, testing::AllOf(HasSubstr(first_rate), HasSubstr(second_rate)));
        EXPECT_EQ(member_count(), 2U);
    }
};

TEST_F(SlowNewcomers, OneThatFallsBehindNeverStopsTheMembers) {
    const auto all = run_with_newcomer();
    send(all[2], kFallsBehind);
    expect_refusal(all[2], "It receives 188 kB/s", "takes 8 MB/s");
    EXPECT_TRUE(received<wire::Freeze>(all[0]).empty());
}

TEST_F(SlowNewcomers, OneThatHasMissedItsRefusalGetsItAgain) {
    const auto all = run_with_newcomer();
    send(all[2], kFallsBehind);
    const wire::Welcome welcome = received<wire::Welcome>(all[2]).back();
    const ConnId again = connect();
    send(again, wire::Resume{{}, welcome.run, welcome.you, welcome.secret, false, {}});
    expect_refusal(again, "It receives 188 kB/s", "takes 8 MB/s");
}

TEST_F(SlowNewcomers, LongTransferEndsAndTheMembersContinue) {
    const auto all = run_with_newcomer();
    begin_transfer(all);
    pass(9s);
    EXPECT_EQ(member_count(), 3U);
    pass(2s);
    expect_refusal(all[2], "receives 188 kB/s", "takes 800 kB/s");
    thaw(all);
    EXPECT_EQ(received<wire::SyncCommit>(all[0]).back().revision, 1U);
}

TEST_F(SlowNewcomers, OneThatMinPeersRequiresStays) {
    const auto all = run_with_newcomer();
    wire::PeerReport report;
    report.min_peers = 3;
    send(all[0], report);
    begin_transfer(all);
    pass(20s);
    EXPECT_EQ(member_count(), 3U);
}

TEST_F(SlowNewcomers, FoundersStay) {
    const auto all = members(3);
    for (const ConnId conn : all)
        send(conn, content(2, 0, conn == all[2] ? 2 : 1));
    pass(20s);
    expect_wait(all[0], "state_transfer", "peer 3 has received nothing yet");
}

}  // namespace
}  // namespace pccl::protocol
