// A man in the middle changes the records of a control connection or of a link. No sum is wrong. A link is made again. A member
// whose control connection breaks is removed, and the log has the reason.
#include "busy_run.h"
#include "harness/reduce.h"
#include "proxy.h"

#include <gmock/gmock.h>

namespace pccl::itest {
namespace {

using ::testing::ContainsRegex;
using ::testing::HasSubstr;

struct Attack {
    const char *name;
    Tamper how;

    /// A regular expression for the log of the end that notices the attack.
    const char *reason() const {
        return how == Tamper::truncate ? "closed the connection|connection ended" : "a record does not authenticate";
    }
};
const Attack kAttacks[] = {{"AlteredByte", Tamper::alter},        {"DroppedRecord", Tamper::drop},
                           {"RepeatedRecord", Tamper::repeat},    {"ReorderedRecords", Tamper::reorder},
                           {"TruncatedRecord", Tamper::truncate}, {"PlainRecord", Tamper::strip}};
void PrintTo(const Attack &attack, std::ostream *out) { *out << attack.name; }

/// The rest of a frame follows such a record, so that the receiver notices the attack at once.
constexpr std::size_t kFullRecord = 16384;

class Middleman : public ::testing::TestWithParam<Attack> {};

TEST_P(Middleman, LinkIsMadeAgain) {
    const std::uint16_t ports[] = {free_port(), free_port()};
    Proxy first(ports[0]), second(ports[1]);
    ::setenv("PCCL_LOG_LEVEL", "INFO", 1);
    BusyRun run({{.port = ports[0], .advertise = first.address()}, {.port = ports[1], .advertise = second.address()}});
    ::unsetenv("PCCL_LOG_LEVEL");
    for (int i = 0; i < 3; ++i) {
        for (Proxy *proxy : {&first, &second})  // one of them has the link
            proxy->tamper(GetParam().how, Way::either, kFullRecord);
        ASSERT_TRUE(await([&] { return first.tampered() || second.tampered(); }))
            << run.master.log() << run.log_of(0) << run.log_of(1);
        ASSERT_TRUE(run.continues()) << run.master.log() << run.log_of(0) << run.log_of(1);
    }
    EXPECT_GE(count(run.master.log(), "the link between"), 3u) << run.master.log();
    EXPECT_THAT(run.log_of(0) + run.log_of(1), ContainsRegex(GetParam().reason()));
    run.end(true);
}

TEST_P(Middleman, MemberIsRemovedWithTheReason) {
    BusyRun run;
    for (const Way way : {Way::to_target, Way::to_dialler}) {
        Proxy proxy(run.master.port());
        PeerProcess victim("victim", run.newcomer_log_path());
        victim.call("init");
        victim.call("create", {{"master", at_address(run.join_string, proxy.address())}});
        ASSERT_TRUE(has_code(victim.call("connect"), pcclSuccess)) << run.master.log();
        const int loop = victim.start("loop", {{"slot", 9}, {"count", 4096}, {"thread", 1}});
        EXPECT_NE(victim.next_event().at("members").get<int>() & 1 << 9, 0);
        proxy.tamper(GetParam().how, way);
        EXPECT_TRUE(has_code(victim.finish(loop), pcclMasterConnectionFailed));
        const std::string log = way == Way::to_target ? run.master.log() : run.newcomer_log();
        EXPECT_THAT(log, ContainsRegex(GetParam().reason()));
        ASSERT_TRUE(run.continues());
    }
    run.end(true);  // the steps in which the victims were lost failed
}

INSTANTIATE_TEST_SUITE_P(With, Middleman, ::testing::ValuesIn(kAttacks),
                         [](const auto &attack) { return std::string(attack.param.name); });

TEST(StrippedTls, PeerRefusesAPlainAnswerOfTheMaster) {
    BusyRun run;
    Proxy proxy(run.master.port());
    proxy.strip_handshakes(true);
    const Json answer = run.try_to_join(at_address(run.join_string, proxy.address()));
    EXPECT_TRUE(has_code(answer, pcclMasterConnectionFailed));
    EXPECT_THAT(answer.at("error").get<std::string>(), HasSubstr("the other end does not use TLS"));
    run.end();
}

TEST(StrippedTls, PeersRefusePlainLinks) {
    MasterProcess master;
    const std::uint16_t ports[] = {free_port(), free_port()};
    Proxy first(ports[0]), second(ports[1]);
    World world({.master = token_command(master, {"show"})});
    world.spawn({.port = ports[0], .advertise = first.address(), .log = master.folder() + "/first"});
    world.spawn({.port = ports[1], .advertise = second.address(), .log = master.folder() + "/second"});
    world.join_all(2);
    for (Proxy *proxy : {&first, &second}) {
        proxy->strip_handshakes(true);
        proxy->cut();
    }
    ASSERT_TRUE(await([&] { return count(master.log(), "was removed: its links to other peers broke") > 0; })) << master.log();
    EXPECT_GE(first.stripped() + second.stripped(), 2);  // both directions were tried
    EXPECT_THAT(master.log(), HasSubstr("the other end does not use TLS"));
    for (const Json &answer : world.call_each("reduce", ranked(2, {{"count", 1000}}))) {
        EXPECT_FALSE(has_code(answer, pcclSuccess));
        EXPECT_NE(answer.at("error"), "");
    }
    for (Proxy *proxy : {&first, &second})
        proxy->strip_handshakes(false);
    world.join_all(2);
    EXPECT_TRUE(all_right(world.call_each("reduce", ranked(2, {{"count", 1000}}))));
}

}  // namespace
}  // namespace pccl::itest
