// Connections that never authenticate: silent ones, very many, and those of a port scan. Members do not notice them, and a
// newcomer can still join.
#include "../suite/timed.h"
#include "busy_run.h"

#include "harness/raw_client.h"

#include "common/mix.h"

#include <gmock/gmock.h>

#include <filesystem>

#include <sys/resource.h>

namespace pccl::itest {
namespace {

using ::testing::HasSubstr;

/// The beginning of a ClientHello of 512 bytes.
const std::string kHalfHello = std::string("\x16\x03\x01\x02\x00\x01\x00\x01\xfc\x03\x03", 11) + std::string(100, 'r');

std::size_t open_files(pid_t process) {
    const std::filesystem::directory_iterator files("/proc/" + std::to_string(process) + "/fd");
    return static_cast<std::size_t>(std::distance(begin(files), end(files)));
}

class Flood : public ::testing::Test {
protected:
    static constexpr std::size_t kMasterLimit = 500, kPeerLimit = 512;  ///< the second one is fixed
    static constexpr std::size_t kOwnFiles = 64;                        ///< of a process without connections
    const std::uint16_t port = free_port();
    BusyRun run{{PeerOptions{.port = port}, PeerOptions{}}, {"--max-connections", std::to_string(kMasterLimit)}};
};

TEST_F(Flood, HalfAHandshakeIsClosedByItsDeadline) {
    RawClient at_master(run.master.port()), at_peer(port), silent_at_master(run.master.port()), silent_at_peer(port);
    const auto begin = std::chrono::steady_clock::now();
    for (RawClient *client : {&at_master, &at_peer})
        ASSERT_TRUE(client->send(kHalfHello));
    for (RawClient *client : {&at_master, &at_peer, &silent_at_master, &silent_at_peer})
        EXPECT_TRUE(client->closed_within(static_cast<int>(kEventLimit.count())));
    const auto took = std::chrono::steady_clock::now() - begin;
    EXPECT_GT(took, std::chrono::seconds(5));  // a slow network must not be cut off
    if (is_timed()) {
        EXPECT_LT(took, std::chrono::seconds(kSanitized ? 30 : 15));
    }
    EXPECT_EQ(count(run.master.log(), "no Hello in time"), 2u) << run.master.log();
    EXPECT_EQ(count(run.log_of(0), "no TLS handshake within 10s"), 2u) << run.log_of(0);
    run.end();
}

TEST_F(Flood, TenThousandConnectionsMeetTheLimit) {
    constexpr std::size_t kPortions = 5, kPortion = 1000;
    rlimit files{};
    ::getrlimit(RLIMIT_NOFILE, &files);
    files.rlim_cur = files.rlim_max;
    ::setrlimit(RLIMIT_NOFILE, &files);
    if (files.rlim_cur < 2 * kPortion + 200) GTEST_SKIP() << "ulimit -Hn allows too few open files";
    std::size_t most_at_master = 0, most_at_peer = 0;
    for (std::size_t portion = 0; portion < kPortions; ++portion) {
        std::vector<RawClient> clients;
        clients.reserve(2 * kPortion);
        for (std::size_t i = 0; i < kPortion; ++i) {
            for (const std::uint16_t target : {run.master.port(), port}) {
                clients.emplace_back(target);
                ASSERT_TRUE(clients.back().valid()) << i;
                clients.back().send(kHalfHello);
            }
        }
        // On a busy machine, the connections can still wait in the listeners' queues.
        const auto deadline = std::chrono::steady_clock::now() + std::chrono::seconds(5);
        do {
            most_at_master = std::max(most_at_master, open_files(run.master.pid()));
            most_at_peer = std::max(most_at_peer, open_files(run.world[0].pid()));
        } while ((most_at_master <= kMasterLimit / 2 || most_at_peer <= kPeerLimit / 2) &&
                 std::chrono::steady_clock::now() < deadline);
        if (portion + 1 == kPortions) run.admit_newcomer();
    }
    EXPECT_LE(most_at_master, kMasterLimit + kOwnFiles);
    EXPECT_LE(most_at_peer, kPeerLimit + kOwnFiles);
    EXPECT_GT(most_at_master, kMasterLimit / 2);  // the connections did arrive
    EXPECT_GT(most_at_peer, kPeerLimit / 2);
    run.end();
}

TEST_F(Flood, PortScanDisturbsNobody) {
    for (const std::uint16_t target : {run.master.port(), port}) {
        RawClient web(target), noise(target);
        ASSERT_TRUE(web.send("GET / HTTP/1.1\r\nHost: localhost\r\n\r\n"));
        std::string bytes(2000, '\x16');  // as a TLS record begins
        for (std::size_t i = 1; i < bytes.size(); ++i)
            bytes[i] = static_cast<char>(tools::mix(i));
        ASSERT_TRUE(noise.send(bytes));
        EXPECT_TRUE(web.closed_within(5000));
        EXPECT_TRUE(noise.closed_within(5000));
        for (int i = 0; i < 50; ++i)
            RawClient closed(target);
    }
    for (const std::string &log : {run.master.log(), run.log_of(0)}) {
        EXPECT_EQ(count(log, "does not use TLS"), 1u) << log;
        EXPECT_EQ(count(log, "wrong version number"), 1u) << log;
    }
    run.admit_newcomer();
    run.end();
}

/// The master has no connection to spare for a handshake. The peer must not conclude that the master does not use TLS.
TEST(FullMaster, RefusesANewcomer) {
    BusyRun run(std::vector<PeerOptions>(2), {"--max-connections", "2"});
    const Json answer = run.try_to_join(run.join_string);
    EXPECT_TRUE(has_code(answer, pcclMasterConnectionFailed));
    EXPECT_THAT(answer.at("error").get<std::string>(), HasSubstr("The master's log has the reason"));
    EXPECT_EQ(count(run.master.log(), "the master is at its limit of 2 connections"), 1u) << run.master.log();
    run.end();
}

}  // namespace
}  // namespace pccl::itest
