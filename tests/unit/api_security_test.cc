// Where the security settings come from, and that errors do not reveal them.
#include "api/security.h"

#include <gmock/gmock.h>
#include <gtest/gtest.h>

#include "unit/tls_fixture.h"

namespace pccl::api {
namespace {

using testing::HasSubstr;
using testing::Not;
using tls::must;

const std::string kHash = to_string(tls::KeyHash{tls::sha256("key")});

/// A join string of the master at `host`, whose token consists of the character.
std::string join(const std::string &host, char token) {
    return "pccl://" + host + ":5/K1." + kHash + "." + std::string(22, token);
}

class ApiSecurity : public testing::Test {
protected:
    ApiSecurity() {
        pcclCommConfigInit(&comm);
        pcclMasterConfigInit(&master);
    }
    /// "host:port of the first master, first character of the token".
    std::string target() const {
        const auto found = target_of(comm);
        if (!found) return found.error().what;
        return to_string(found->masters[0]) + ", " + (found->security.join ? found->security.join->token.substr(0, 1) : "none");
    }

    tls::PrivateFolder folder;
    tls::Environment environment{{"PCCL_MASTER", "PCCL_MASTER_FILE", "PCCL_INSECURE"}};
    pcclCommConfig_t comm{};
    pcclMasterConfig_t master{};
};

TEST_F(ApiSecurity, TakesTheJoinStringInItsOrderOfPrecedence) {
    EXPECT_EQ(target(), "127.0.0.1:48148, none");
    ::setenv("PCCL_MASTER_FILE", folder.write("environment", join("a", 'A')).c_str(), 1);
    EXPECT_EQ(target(), "a:5, A");
    ::setenv("PCCL_MASTER", join("b", 'Q').c_str(), 1);
    EXPECT_EQ(target(), "b:5, Q");
    const std::string file = folder.write("configuration", join("c", 'g') + "\n"), text = join("d", 'w');
    comm.token_file = file.c_str();
    EXPECT_EQ(target(), "c:5, g");
    comm.master_address = text.c_str();
    EXPECT_EQ(target(), "d:5, w");
}

TEST_F(ApiSecurity, PrefersTheConfiguredAddressAndKeepsTheKey) {
    comm.master_address = "near:7,far";
    EXPECT_EQ(target(), "near:7, none");
    ::setenv("PCCL_MASTER", join("b", 'Q').c_str(), 1);
    EXPECT_EQ(target(), "near:7, Q");
    EXPECT_EQ(must(target_of(comm)).masters[1].port, 48148);
}

TEST_F(ApiSecurity, TakesAPlainAddressFromTheEnvironment) {
    ::setenv("PCCL_MASTER", "host", 1);
    EXPECT_EQ(target(), "host:48148, none");
    ::setenv("PCCL_MASTER", "", 1);
    EXPECT_EQ(target(), "127.0.0.1:48148, none");
}

TEST_F(ApiSecurity, IsOffOnlyOnRequest) {
    comm.master_address = "host";
    const auto insecure = [&] { return std::pair(must(target_of(comm)).security.insecure, must(security_of(master)).insecure); };
    EXPECT_EQ(insecure(), std::pair(false, false));
    for (const char *value : {"0", "", "false", "11"}) {
        ::setenv("PCCL_INSECURE", value, 1);
        EXPECT_EQ(insecure(), std::pair(false, false)) << value;
    }
    ::setenv("PCCL_INSECURE", "1", 1);
    EXPECT_EQ(insecure(), std::pair(true, true));
    ::unsetenv("PCCL_INSECURE");
    comm.insecure = master.insecure = 1;
    EXPECT_EQ(insecure(), std::pair(true, true));
    comm.insecure = master.insecure = 2;
    EXPECT_THAT(target(), HasSubstr("insecure is 2"));
    EXPECT_FALSE(security_of(master));
}

TEST_F(ApiSecurity, NeedsAllFilesOfAPki) {
    comm.master_address = "host";
    const char *name = "file";
    for (int set = 0; set < 8; ++set) {
        const auto file = [&](int bit) { return (set & bit) != 0 ? name : nullptr; };
        comm.certificate_file = master.certificate_file = file(1);
        comm.key_file = master.key_file = file(2);
        comm.authority_file = master.client_authority_file = file(4);
        EXPECT_EQ(static_cast<bool>(target_of(comm)), set == 0 || set == 7) << set;
        EXPECT_EQ(static_cast<bool>(security_of(master)), set == 0 || set == 7) << set;
    }
    EXPECT_EQ(must(security_of(master)).client_authority_file, "file");
    EXPECT_EQ(must(target_of(comm)).security.authority_file, "file");
}

TEST_F(ApiSecurity, LimitsTheLifetimeOfCertificates) {
    master.certificate_lifetime_ms = 1000;
    EXPECT_EQ(must(security_of(master)).certificate_lifetime, std::chrono::seconds(1));
    master.certificate_lifetime_ms = 999;
    EXPECT_FALSE(security_of(master));
}

TEST_F(ApiSecurity, ErrorNeverContainsTheKey) {
    const std::string good = join("host", 'Q'), secret(22, 'Q');
    const auto check = [&](const std::string &what, const std::string &text) {
        EXPECT_THAT(what, Not(HasSubstr(secret.substr(0, 8)))) << text;
        EXPECT_THAT(what, Not(HasSubstr(kHash.substr(0, 8)))) << text;
    };
    for (const std::string &text :
         {good + "x", good.substr(1), good.substr(7), good.substr(12), good.substr(14), good.substr(0, good.size() - 1),
          "pccl:/" + good.substr(7), "pccl://" + good.substr(13), good + "," + good}) {
        ::setenv("PCCL_MASTER", text.c_str(), 1);
        check(target(), "PCCL_MASTER=" + text);
        ::unsetenv("PCCL_MASTER");
        comm.master_address = text.c_str();
        check(target(), "master_address=" + text);
        comm.master_address = nullptr;
        const std::string file = folder.write("join", text);
        comm.token_file = file.c_str();
        check(target(), "token_file with " + text);
        comm.token_file = nullptr;
    }
}

}  // namespace
}  // namespace pccl::api
