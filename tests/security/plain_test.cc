// One side uses TLS and the other does not. The peer's error names the remedy within a second.
#include "../suite/timed.h"
#include "busy_run.h"

#include <gmock/gmock.h>

namespace pccl::itest {
namespace {

using ::testing::HasSubstr;
constexpr std::chrono::seconds kLimit{kSanitized ? 10 : 1};

/// PCCL_INSECURE=1 for the processes that are started meanwhile.
struct InsecureEnvironment {
    InsecureEnvironment() { ::setenv("PCCL_INSECURE", "1", 1); }
    ~InsecureEnvironment() { ::unsetenv("PCCL_INSECURE"); }
};

/// The error of pcclConnect.
std::string refusal(PeerProcess &peer, const std::string &master) {
    EXPECT_TRUE(has_code(peer.call("init"), pcclSuccess));
    EXPECT_TRUE(has_code(peer.call("create", {{"master", master}}), pcclSuccess));
    const auto begin = std::chrono::steady_clock::now();
    const Json answer = peer.call("connect");
    if (is_timed()) {
        EXPECT_LT(std::chrono::steady_clock::now() - begin, kLimit);
    }
    EXPECT_TRUE(has_code(answer, pcclMasterConnectionFailed));
    return answer.at("error").get<std::string>();
}

TEST(Plain, PeerIsRefusedByAMasterWithTls) {
    BusyRun run;
    std::optional<PeerProcess> peer;
    {
        const InsecureEnvironment insecure;
        peer.emplace("plain", run.newcomer_log_path());
    }
    EXPECT_THAT(refusal(*peer, run.master.address()), HasSubstr("Set PCCL_MASTER to the join string"));
    EXPECT_EQ(count(run.master.log(), "it does not use TLS, which this master requires"), 1u) << run.master.log();
    run.end();
}

TEST(Plain, PeerWithTlsIsRefusedByAnInsecureMaster) {
    MasterProcess master({"--insecure"});
    const std::string join_string = "pccl://" + master.address() + "/K1." + std::string(43, 'A') + "." + std::string(22, 'A');
    PeerProcess peer("secure", master.folder() + "/peer");
    EXPECT_THAT(refusal(peer, join_string), HasSubstr("PCCL_INSECURE=1"));
    EXPECT_EQ(count(master.log(), "it uses TLS, and this master runs with --insecure"), 1u) << master.log();
}

}  // namespace
}  // namespace pccl::itest
