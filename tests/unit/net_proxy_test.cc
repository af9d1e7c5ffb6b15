// The proxy of the environment, and the requests to it.
#include <gmock/gmock.h>
#include <gtest/gtest.h>

#include "net/proxy_talk.h"

namespace pccl {
namespace {

using namespace std::string_literals;

Proxy proxy_at(const std::string &url, const std::string &no_proxy = "") { return Proxy::parse("https_proxy", url, no_proxy); }

TEST(Proxy, UrlHasTheFormsOfCurl) {
    EXPECT_EQ(proxy_at(" ").kind, Proxy::Kind::none);
    EXPECT_EQ(proxy_at("gate").name(), "the proxy at gate:1080 (https_proxy)");
    EXPECT_EQ(proxy_at("SOCKS5H://[fd00::1]:9").kind, Proxy::Kind::socks5);
    const Proxy proxy = proxy_at("\"http://a%5Cb:p@:/%4%41@gate:3128/\"\r");
    EXPECT_EQ(proxy.name(), "the proxy at gate:3128 (https_proxy)");
    EXPECT_EQ(proxy.user + " " + proxy.password, "a\\b p@:/%4A");
}

TEST(Proxy, NoTextHasThePassword) {
    for (const char *url : {"https://me:secret@gate", "http://me:secret", "me:secret@", "me:secret@gate:port", "secret://gate"}) {
        const Proxy proxy = proxy_at(url);
        EXPECT_EQ(proxy.kind, Proxy::Kind::unusable) << url;
        EXPECT_THAT(proxy.name() + proxy.fault, testing::Not(testing::HasSubstr("secret")));
    }
}

TEST(Proxy, NoProxyExcludesDomainsAndNetworks) {
    const Proxy proxy = proxy_at("gate", ".Example.org, lab 10.1.0.0/16,192.0.2.7,fd00::/8,,10.2.0.0/99");
    for (const char *host : {"example.org", "a.b.EXAMPLE.org.", "lab", "x.lab", "10.1.255.1", "192.0.2.7", "fd12::1"})
        EXPECT_FALSE(proxy.serves(host)) << host;
    for (const char *host : {"badexample.org", "org", "10.2.0.1", "192.0.2.70", "fe00::1"})
        EXPECT_TRUE(proxy.serves(host)) << host;
    EXPECT_FALSE(proxy_at("gate", "*").serves("a"));
    EXPECT_TRUE(proxy_at("gate", "*,b").serves("a"));
}

TEST(ProxyTalk, ConnectEndsWithTheHeadOfTheAnswer) {
    ProxyTalk talk(proxy_at("Aladdin:open%20sesame@gate"), {"2001:db8::1", 443});  // the example of RFC 7617
    EXPECT_EQ(*talk.begin(), "CONNECT [2001:db8::1]:443 HTTP/1.1\r\nHost: [2001:db8::1]:443\r\nUser-Agent: pccl\r\n"
                             "Proxy-Authorization: Basic QWxhZGRpbjpvcGVuIHNlc2FtZQ==\r\n\r\n");
    for (const char c : "HTTP/1.0 200 OK\r\nVia: gate\r\n\r\n"s) {
        EXPECT_FALSE(talk.done());
        EXPECT_EQ(*talk.answer({&c, 1}), "");
    }
    EXPECT_TRUE(talk.done());
}

TEST(ProxyTalk, RefusalNamesItsRemedy) {
    const auto refusal = [](const std::string &answer) {
        return ProxyTalk(proxy_at("gate"), {"a", 7}).answer(answer).error().what;
    };
    EXPECT_THAT(refusal("HTTP/1.1 407 x"), testing::HasSubstr("USER:PASSWORD@"));
    EXPECT_THAT(refusal("HTTP/1.1 403 x"), testing::HasSubstr("port 443"));
    EXPECT_EQ(refusal("SSH-2.0"), "it does not speak HTTP");
    EXPECT_EQ(refusal("HTTP/1.1 200 " + std::string(1 << 16, 'x')), "its answer does not end");
    EXPECT_FALSE(ProxyTalk(proxy_at("gate"), {"a\r\nb", 7}).begin());
}

TEST(ProxyTalk, SocksLogsInAndPassesTheName) {
    ProxyTalk talk(proxy_at("socks5://me:pw@gate"), {"run", 443});
    EXPECT_EQ(*talk.begin(), "\5\2\0\2"s);
    EXPECT_EQ(*talk.answer("\5\2"), "\1\2me\2pw");
    EXPECT_EQ(*talk.answer("\1\0"s), "\5\1\0\3\3run\1\xbb"s);
    EXPECT_TRUE(talk.answer("\5\0\0\1\0\0\0\0\0"s) && !talk.done());
    EXPECT_TRUE(talk.answer("\0"s) && talk.done());
}

}  // namespace
}  // namespace pccl
