#include "tls/join_string.h"

#include <gmock/gmock.h>
#include <gtest/gtest.h>

#include "unit/tls_fixture.h"

namespace pccl::tls {
namespace {

using testing::HasSubstr;
using testing::Not;

const std::string kHash = to_string(KeyHash{sha256("key")});
const std::string kSecret = "0123456789abcdefghijkA";
const std::string kKey = "/K1." + kHash + "." + kSecret;

std::string error_of(const std::string &text) {
    const auto join = parse_join_string(text);
    if (join) return "";
    EXPECT_EQ(join.error().code, pcclInvalidArgument);
    return join.error().what;
}

TEST(JoinString, ReadsBackItsText) {
    for (const std::string &text :
         {"pccl://host:5" + kKey, "pccl://10.0.0.1:5,[::1]:6,host:7" + kKey, std::string("pccl://host:5")})
        EXPECT_EQ(to_string(must(parse_join_string(text))), text);
    const auto join = must(parse_join_string("pccl://host:5" + kKey));
    EXPECT_EQ(join.authority, KeyHash{sha256("key")});
    EXPECT_EQ(join.token, kSecret);
    EXPECT_EQ(must(parse_join_string("pccl://host")).authority, std::nullopt);
}

TEST(JoinString, IgnoresWhiteSpaceAndHasADefaultPort) {
    const auto join = must(parse_join_string(" \t\npccl://host" + kKey + "\r\n"));
    ASSERT_EQ(join.addresses.size(), 1u);
    EXPECT_EQ(join.addresses[0].host, "host");
    EXPECT_EQ(join.addresses[0].port, 48148);
    EXPECT_TRUE(is_join_string(" pccl://"));
    EXPECT_FALSE(is_join_string("host:5"));
    EXPECT_FALSE(is_join_string("PCCL://host"));
}

TEST(JoinString, IsRecognizedWhenItIsDamaged) {
    const std::string good = "pccl://host:5" + kKey;
    for (std::size_t begin = 1; begin <= good.find("K1."); ++begin)
        EXPECT_TRUE(is_join_string(good.substr(begin))) << good.substr(begin);
    for (const char *address : {"", "host", "K1.example.com:5", "[::1]:5,10.0.0.1", "host:x", "a:b:c",
                                "internal-training-cluster-master-0123456789.us-east-1.example.com:48148"})
        EXPECT_FALSE(is_join_string(address)) << address;
}

TEST(JoinString, ErrorNamesTheProblem) {
    const std::pair<std::string, const char *> cases[] = {
        {"", "does not begin with pccl://"},
        {"host:5" + kKey, "does not begin with pccl://"},
        {"pccl://" + kKey, "the address is empty"},
        {"pccl://host:x" + kKey, "host:x"},
        {"pccl://:5" + kKey, "address 1 has no host"},
        {"pccl://host:5,:6" + kKey, "address 2 has no host"},
        {"pccl://host:5/", "nothing follows the slash"},
        {"pccl://host:5K1." + kHash + "." + kSecret, "no slash"},
        {"pccl://host:5/K2." + kHash + "." + kSecret, "a newer version made it (K2)"},
        {"pccl://host:5/" + kHash, "does not begin with K1"},
        {"pccl://host:5/K1." + kHash, "2 parts"},
        {"pccl://host:5" + kKey + ".", "4 parts"},
        {"pccl://host:5/K1.a." + kSecret, "its hash has 1 characters instead of 43"},
        {"pccl://host:5" + kKey.substr(0, kKey.size() - 1), "its secret has 21 characters instead of 22"},
        {"pccl://host:5/K1." + kHash.substr(1) + "=." + kSecret, "its hash has a character"},
        {"pccl://host:5" + kKey.substr(0, kKey.size() - 1) + "B", "its secret has a character"},
        {"pccl://" + std::string(kMaxJoinString, 'a'), "longer than 4096"}};
    for (const auto &[text, problem] : cases)
        EXPECT_THAT(error_of(text), HasSubstr(problem)) << text;
    std::string many = "pccl://h";
    for (std::size_t i = 1; i < kMaxJoinAddresses; ++i)
        many += ",h";
    EXPECT_EQ(error_of(many), "");
    EXPECT_THAT(error_of(many + ",h"), HasSubstr("more than 64 addresses"));
}

/// Every way to lose, repeat or change one character, or the text up to it or from it on.
TEST(JoinString, ErrorNeverContainsTheKey) {
    const std::string good = "pccl://host:48148,[::1]:5" + kKey;
    const auto check = [&](const std::string &text) {
        const std::string what = error_of(text);
        for (const std::string &secret : {kHash, kSecret}) {
            for (std::size_t i = 0; i + 8 <= secret.size(); ++i)
                ASSERT_THAT(what, Not(HasSubstr(secret.substr(i, 8)))) << text;
        }
    };
    for (std::size_t i = 0; i < good.size(); ++i) {
        check(good.substr(0, i));
        check(good.substr(i));
        check("pccl://" + good.substr(i));
        check(good.substr(0, i) + good.substr(i + 1));
        for (const char c : {' ', ',', '/', '.', ':', '[', ']', '\0'}) {
            check(good.substr(0, i) + c + good.substr(i));
            check(good.substr(0, i) + c + good.substr(i + 1));
        }
    }
}

TEST(JoinStringFile, IsReadToItsFirstLine) {
    const PrivateFolder folder;
    EXPECT_EQ(must(read_join_file(folder.write("one", "\n  \n \tpccl://host \r\nsecond\n"))), "pccl://host");
    EXPECT_EQ(must(read_join_file(folder.write("returns", "# a comment\rpccl://host\r"))), "pccl://host");
    EXPECT_EQ(must(read_join_file(folder.write("output", "Type:\n  pccl-run --master 'pccl://host' -- x\n"))), "pccl://host");
    EXPECT_EQ(must(read_join_file(folder.write("two", "pccl://host"))), "pccl://host");
}

TEST(JoinStringFile, IsRefusedIfItCannotHoldAString) {
    const PrivateFolder folder;
    const auto error = [](const std::string &path) {
        const auto text = read_join_file(path);
        return text ? "" : text.error().what;
    };
    EXPECT_THAT(error(folder / "absent"), HasSubstr("does not exist"));
    EXPECT_THAT(error(folder.write("empty", " \n\n")), HasSubstr("is empty"));
    EXPECT_THAT(error(folder.write("open", "pccl://host", 0644)), HasSubstr("chmod 600"));
    EXPECT_THAT(error(folder.write("long", std::string(kMaxJoinString + 1, 'a'))), HasSubstr("longer than 4096"));
    EXPECT_THAT(error(folder.path()), HasSubstr("not a regular file"));
}

}  // namespace
}  // namespace pccl::tls
