// How a peer joins a master and gets the certificate for its links, with the master's own authority at the other end.
#include "peer/link/credentials.h"

#include <gmock/gmock.h>
#include <gtest/gtest.h>

#include "tls/join_file.h"
#include "unit/tls_fixture.h"

namespace pccl::peer {
namespace {

using testing::HasSubstr;
using tls::must;
using tls::Session;

const std::string kToken(22, 'A');
const HostPort kMaster{"master", 5};

class PeerCredentials : public testing::Test {
protected:
    tls::JoinString join() const { return {{kMaster}, run.authority.key_hash(), kToken}; }
    static Security with(const tls::JoinString &join_string) {
        Security security;
        security.join = join_string;
        return security;
    }
    static SocketAddress address(const char *ip) { return {*parse_ip(ip), 5}; }
    static std::string why_no_call(const Security &security, const char *ip = "192.0.2.1") {
        Credentials credentials(security);
        const auto session = credentials.call_master(kMaster, address(ip));
        if (session) return "";
        EXPECT_EQ(session.error().code, pcclInvalidArgument);
        return session.error().what;
    }
    /// As the master: signs a certificate for the key of the request.
    wire::Certificates answer(const wire::Credentials &request, std::uint64_t peer, const tls::TestRun &by) const {
        const auto key = std::as_bytes(std::span(request.public_key));
        const auto own = must(by.authority.issue_peer(key, run.label, PeerId{peer}, by.now, tls::TestRun::kHour));
        const auto text = [](const tls::Der &der) { return std::string(reinterpret_cast<const char *>(der.data()), der.size()); };
        const auto now = std::chrono::duration_cast<std::chrono::milliseconds>(by.now.time_since_epoch());
        return {text(own.to_der()), text(by.authority.certificate().to_der()), static_cast<std::uint64_t>(now.count()),
                3'600'000};
    }
    void certify(Credentials &credentials, std::uint64_t peer) const {
        const Status adopted =
            credentials.adopt(answer(must(credentials.request(false)), peer, run), tls::run_secret(), PeerId{peer});
        ASSERT_TRUE(adopted) << adopted.error().what;
    }

    tls::PrivateFolder folder;
    tls::Environment environment{{"STATE_DIRECTORY", "XDG_STATE_HOME", "HOME"}};
    const tls::TestRun run;
    const Security security = with(join());
};

TEST_F(PeerCredentials, CallTheMasterOfTheJoinString) {
    Credentials credentials(security);
    const auto session = must(credentials.call_master(kMaster, address("192.0.2.1")));
    EXPECT_TRUE(shake(*session, *Session::accept(run.master_context())).done()) << session->why();
    EXPECT_EQ(must(credentials.request(false)).token, kToken);
    EXPECT_EQ(must(credentials.request(true)).token, "") << "a renewal needs no token";
}

TEST_F(PeerCredentials, AreNotSentToAPeerInThePlaceOfTheMaster) {
    Credentials credentials(security);
    tls::Identity member = run.peer(1);
    member.chain.push_back(run.authority.certificate());
    const auto session = must(credentials.call_master(kMaster, address("192.0.2.1")));
    EXPECT_FALSE(shake(*session, *Session::accept(must(tls::Context::create(tls::Kind::control, &member, {})))).done());
}

TEST_F(PeerCredentials, FindTheMasterOfThisMachine) {
    ::setenv("XDG_STATE_HOME", folder.path().c_str(), 1);
    const auto file = must(tls::JoinFile::create(folder / "pccl", 5, to_string(join())));
    const Security empty;
    Credentials credentials(empty);
    const auto session = must(credentials.call_master(kMaster, address("127.0.0.1")));
    EXPECT_TRUE(shake(*session, *Session::accept(run.master_context())).done()) << session->why();
    EXPECT_EQ(must(credentials.request(false)).token, kToken);
    EXPECT_THAT(why_no_call(empty, "192.0.2.1"), HasSubstr("there is no join string. Set PCCL_MASTER"));
}

TEST_F(PeerCredentials, ErrorSaysHowToJoin) {
    EXPECT_THAT(why_no_call({}, "127.0.0.1"), HasSubstr("no join string of a master at port 5"));
    EXPECT_THAT(why_no_call(with({{kMaster}, std::nullopt, ""})), HasSubstr("the join string has no key"));
    Security files;
    files.certificate_file = files.key_file = files.authority_file = folder / "absent";
    EXPECT_THAT(why_no_call(files), HasSubstr("absent: it cannot be read"));
}

TEST_F(PeerCredentials, UseTheFilesOfAnOperator) {
    const auto master = tls::own_certificate("DNS:master"), peer = tls::own_certificate("DNS:peer");
    Security files;
    files.certificate_file = folder.write("certificate", must(peer.chain[0].to_pem()));
    files.key_file = folder.write("key", must(peer.key.to_pem()));
    files.authority_file = folder.write("authority", must(master.chain[0].to_pem()));
    Credentials credentials(files);
    const auto context = must(tls::Context::create(tls::Kind::control, &master, {peer.chain, std::nullopt}));
    const auto accepted = [&](const HostPort &host) {
        const auto session = must(credentials.call_master(host, address("192.0.2.1")));
        return shake(*session, *Session::accept(context)).done();
    };
    EXPECT_TRUE(accepted(kMaster));
    EXPECT_FALSE(accepted({"another", 5})) << "the certificate does not name it";
}

TEST_F(PeerCredentials, ConnectTwoPeers) {
    Credentials first(security), second(security);
    EXPECT_FALSE(first.ready());
    EXPECT_FALSE(first.dial(PeerId{2}, "link", std::nullopt));
    certify(first, 1);
    certify(second, 2);
    EXPECT_TRUE(first.ready());
    const auto dialler = must(first.dial(PeerId{2}, "link", std::nullopt)), acceptor = must(second.accept({}));
    ASSERT_TRUE(shake(*dialler, *acceptor).done()) << dialler->why() << "; " << acceptor->why();
    EXPECT_EQ(acceptor->peer(), first.name_of(PeerId{1}));
    EXPECT_FALSE(shake(*must(first.dial(PeerId{3}, "link", std::nullopt)), *must(second.accept({}))).done());
}

TEST_F(PeerCredentials, WorkWithAWrongClock) {
    tls::TestRun past;  // by the clock of this master, peers are thirty years in the future
    past.now -= std::chrono::hours(24 * 365 * 30);
    past.authority = must(tls::Authority::create(past.now));
    Credentials first(security), second(security);
    ASSERT_TRUE(first.adopt(answer(must(first.request(false)), 1, past), tls::run_secret(), PeerId{1}));
    ASSERT_TRUE(second.adopt(answer(must(second.request(false)), 2, past), tls::run_secret(), PeerId{2}));
    const auto dialler = must(first.dial(PeerId{2}, "link", std::nullopt));
    EXPECT_TRUE(shake(*dialler, *must(second.accept({}))).done()) << dialler->why();
}

TEST_F(PeerCredentials, RefuseACertificateThatIsNotTheirOwn) {
    Credentials credentials(security), other(security);
    const auto refused = [&](const wire::Certificates &certificates, std::uint8_t secret = 1) {
        return !credentials.adopt(certificates, tls::run_secret(secret), PeerId{1}) && !credentials.ready();
    };
    EXPECT_TRUE(refused(answer(must(other.request(false)), 1, run))) << "nothing was requested";
    const auto good = answer(must(credentials.request(false)), 1, run);
    EXPECT_TRUE(refused(answer(must(other.request(false)), 1, run))) << "another key";
    EXPECT_TRUE(refused(good, 2)) << "another run";
    wire::Certificates bad = good;
    bad.certificate.pop_back();
    EXPECT_TRUE(refused(bad));
    bad = good;
    bad.now_ms = ~std::uint64_t{0};
    EXPECT_TRUE(refused(bad)) << "not a time";
    EXPECT_FALSE(refused(good));
}

TEST_F(PeerCredentials, AreRenewedAfterHalfOfTheirLifetime) {
    using namespace std::chrono_literals;
    Credentials credentials(security);
    EXPECT_FALSE(credentials.renewal_due(Time{Duration::max()}));
    const Time before = monotonic_now();
    certify(credentials, 1);
    const Time after = monotonic_now();
    EXPECT_FALSE(credentials.renewal_due(before + (30min - 1us)));
    EXPECT_TRUE(credentials.renewal_due(after + 30min));
    EXPECT_FALSE(credentials.renewal_due(after + 37min)) << "a quarter of the remaining time has not passed";
    EXPECT_TRUE(credentials.renewal_due(after + 38min));
    EXPECT_TRUE(credentials.renewal_due(after + 2h)) << "they have expired";
    EXPECT_FALSE(credentials.renewal_due(after + 2h + 99ms));
    EXPECT_TRUE(credentials.renewal_due(after + 2h + 100ms));
}

TEST_F(PeerCredentials, AreAbsentOverPlainTcp) {
    Security plain;
    plain.insecure = true;
    Credentials credentials(plain);
    EXPECT_TRUE(credentials.ready());
    EXPECT_EQ(must(credentials.call_master(kMaster, address("192.0.2.1"))), nullptr);
    EXPECT_EQ(must(credentials.dial(PeerId{2}, "link", std::nullopt)), nullptr);
    EXPECT_EQ(must(credentials.accept({})), nullptr);
    EXPECT_FALSE(credentials.renewal_due(Time{Duration::max()}));
}

}  // namespace
}  // namespace pccl::peer
