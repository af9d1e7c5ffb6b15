// A master and peers with certificates of the operator's own PKI.
#include "busy_run.h"
#include "harness/reduce.h"

#include "unit/tls_fixture.h"

#include <gmock/gmock.h>

#include <csignal>

namespace pccl::itest {
namespace {

using ::testing::HasSubstr;

class OwnPki : public ::testing::Test {
protected:
    tls::PrivateFolder folder;
    std::string peer_ca = write("peer", tls::own_certificate("DNS:peer"));
    std::string master_ca = write("master", tls::own_certificate("IP:127.0.0.1"));
    MasterProcess master{{"--cert", master_ca, "--key", folder / "master.key", "--client-ca", peer_ca}};

    /// Writes "NAME.pem" and "NAME.key". Returns the path of the first one.
    std::string write(const std::string &name, const tls::Identity &identity) const {
        folder.write(name + ".key", tls::must(identity.key.to_pem()));
        return folder.write(name + ".pem", tls::must(identity.chain.front().to_pem()));
    }
    /// Arguments of "create" for a peer with that certificate.
    Json settings(const std::string &name, const std::string &authority) const {
        return {{"master", master.address()},
                {"certificate", folder / (name + ".pem")},
                {"key", folder / (name + ".key")},
                {"authority", authority}};
    }
    Json try_to_join(const Json &settings) const { return itest::try_to_join(master.address(), folder / "log", settings); }
};

TEST_F(OwnPki, PeersWithCertificatesJoinAndReduce) {
    PeerProcess first("first"), second("second");
    for (PeerProcess *peer : {&first, &second}) {
        peer->call("init");
        ASSERT_TRUE(has_code(peer->call("create", settings("peer", master_ca)), pcclSuccess));
    }
    const int joins[] = {first.start("join", {{"world", 2}}), second.start("join", {{"world", 2}})};
    EXPECT_TRUE(has_code(first.finish(joins[0]), pcclSuccess)) << master.log();
    EXPECT_TRUE(has_code(second.finish(joins[1]), pcclSuccess)) << master.log();
    const auto requests = ranked(2, {{"count", 100000}});
    const int reduces[] = {first.start("reduce", requests[0]), second.start("reduce", requests[1])};
    EXPECT_TRUE(all_right({first.finish(reduces[0]), second.finish(reduces[1])}));
}

TEST_F(OwnPki, PeersWithoutAValidCertificateAreRefused) {
    const std::string join_string = "pccl://" + master.address() + "/K1." +
                                    to_string(tls::own_certificate("DNS:x").chain.front().key_hash()) + "." +
                                    std::string(22, 'A');
    EXPECT_TRUE(has_code(itest::try_to_join(join_string, folder / "log"), pcclMasterConnectionFailed));

    write("outsider", tls::own_certificate("DNS:peer"));
    const Json outsider = try_to_join(settings("outsider", master_ca));
    EXPECT_TRUE(has_code(outsider, pcclMasterConnectionFailed));
    EXPECT_THAT(outsider.at("error").get<std::string>(), HasSubstr("refused the handshake"));
    // The master logs the refusal after it has sent the alert.
    EXPECT_TRUE(await([&] { return count(master.log(), "the certificate is refused") == 1; })) << master.log();

    const std::string other = write("other", tls::own_certificate("IP:127.0.0.1"));
    const Json distrustful = try_to_join(settings("peer", other));
    EXPECT_THAT(distrustful.at("error").get<std::string>(), HasSubstr("the certificate is refused"));
    EXPECT_TRUE(has_code(try_to_join(settings("peer", master_ca)), pcclSuccess)) << master.log();
}

TEST_F(OwnPki, HangupSignalTakesANewCertificate) {
    const std::string old = folder.write("old.pem", read_file(master_ca));
    write("master", tls::own_certificate("IP:127.0.0.1"));
    EXPECT_TRUE(has_code(try_to_join(settings("peer", old)), pcclSuccess)) << master.log();
    master.signal(SIGHUP);
    ASSERT_TRUE(await([&] { return count(master.log(), "the certificate files were read again") == 1; })) << master.log();
    EXPECT_TRUE(has_code(try_to_join(settings("peer", master_ca)), pcclSuccess)) << master.log();
    EXPECT_TRUE(has_code(try_to_join(settings("peer", old)), pcclMasterConnectionFailed));
}

}  // namespace
}  // namespace pccl::itest
