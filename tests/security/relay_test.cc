// A relay serves only the peers of its run, and callers at its port cannot delay the master.
#include "busy_run.h"

#include "base/fd.h"
#include "tls/secrets.h"
#include "wire/knock.h"

#include <array>

#include <gmock/gmock.h>
#include <pccl/relay.h>

#include <netinet/in.h>
#include <sys/socket.h>

namespace pccl::itest {
namespace {

pcclResult_t try_relay(const std::string &join_string) {
    pcclCommConfig_t config;
    EXPECT_EQ(pcclCommConfigInit(&config), pcclSuccess);
    config.master_address = join_string.c_str();
    pcclRelay_t *relay = nullptr;
    const pcclResult_t result = pcclStartRelay(&config, "127.0.0.1:0", 0, &relay, nullptr);
    return result == pcclSuccess ? pcclDestroyRelay(relay) : result;
}

Fd knock(std::uint16_t port) {
    Fd socket(::socket(AF_INET, SOCK_STREAM | SOCK_CLOEXEC, 0));
    const sockaddr_in to{AF_INET, htons(port), {htonl(INADDR_LOOPBACK)}, {}};
    const timeval limit{20, 0};
    ::setsockopt(socket.get(), SOL_SOCKET, SO_RCVTIMEO, &limit, sizeof limit);
    EXPECT_EQ(::connect(socket.get(), reinterpret_cast<const sockaddr *>(&to), sizeof to), 0);
    EXPECT_EQ(::send(socket.get(), wire::kAskRelay.data(), wire::kAskRelay.size(), MSG_NOSIGNAL), 8);
    return socket;
}

TEST(Relay, NeedsTheTokenOfAPeer) {
    BusyRun run;
    const std::string forged = run.join_string.substr(0, run.join_string.rfind('.') + 1) + *tls::new_token_secret();
    for (const std::string &join_string : {forged, token_command(run.master, {"new", "--role", "observer"})})
        EXPECT_EQ(try_relay(join_string), pcclMasterConnectionFailed);
    EXPECT_EQ(count(run.master.log(), "is ready"), 0U);
    EXPECT_EQ(try_relay(run.join_string), pcclSuccess) << pcclGetLastError();
    run.end();
}

TEST(Relay, ForgedClaimsGetNothingAndDelayNoMember) {
    BusyRun run(std::vector<PeerOptions>(2), {"--relay"});
    std::vector<Fd> silent;
    for (std::uint64_t number = 0; number < 400; ++number) {
        silent.push_back(knock(run.master.port()));
        if (number % 40 != 0) continue;
        const Fd socket = knock(run.master.port());
        std::array<std::byte, sizeof(wire::Nonce)> nonce{};
        ASSERT_EQ(::recv(socket.get(), nonce.data(), nonce.size(), MSG_WAITALL), 16);
        wire::Bytes claim;
        wire::Writer{claim}(wire::Claim{1 + number / 80, number % 80 == 0});
        ASSERT_GT(::send(socket.get(), claim.data(), claim.size(), MSG_NOSIGNAL), 0);
        silent.push_back(Fd(::dup(socket.get())));
        EXPECT_TRUE(run.continues(1));
        EXPECT_LE(::recv(socket.get(), nonce.data(), nonce.size(), MSG_DONTWAIT), 0);
    }
    run.admit_newcomer();
    EXPECT_TRUE(run.continues());
    run.end();
}

}  // namespace
}  // namespace pccl::itest
