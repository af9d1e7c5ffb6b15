// The handshakes of two peers over a socket pair, in one event loop.
#include "peer/link/greeting.h"

#include <array>

#include <asio/io_context.hpp>
#include <gmock/gmock.h>
#include <gtest/gtest.h>
#include <sys/socket.h>

#include "unit/tls_fixture.h"

namespace pccl::peer {
namespace {

using tls::Session;

class GreetingTest : public testing::Test {
protected:
    GreetingTest() {
        std::array<int, 2> pair{};
        EXPECT_EQ(::socketpair(AF_UNIX, SOCK_STREAM | SOCK_CLOEXEC, 0, pair.data()), 0);
        for (std::size_t i = 0; i < 2; ++i)
            sockets[i].assign(asio::ip::tcp::v4(), pair[i]);
    }
    std::shared_ptr<Greeting> greet(std::size_t end, std::unique_ptr<Session> session) {
        return std::make_shared<Greeting>(std::move(sockets[end]), std::move(session),
                                          [this, end](Greeting &greeting, const std::string &why) {
                                              results[end].push_back(why);
                                              if (!why.empty()) greeting.close();
                                          });
    }
    std::unique_ptr<Session> dialler() const { return Session::connect(run.lanes_of(1), {run.name_of(2), ""}); }

    const tls::TestRun run;
    asio::io_context io;
    std::array<asio::ip::tcp::socket, 2> sockets{asio::ip::tcp::socket(io), asio::ip::tcp::socket(io)};
    std::array<std::vector<std::string>, 2> results;  ///< of the calls of `done`
    const std::vector<std::string> success{""};
};

TEST_F(GreetingTest, EndsWithAnEncryptedStream) {
    const auto here = greet(0, dialler()), there = greet(1, Session::accept(run.lanes_of(2)));
    here->start();
    there->start();
    EXPECT_TRUE(results[0].empty());
    io.run();
    EXPECT_EQ(results[0], success);
    EXPECT_EQ(results[1], success);
    EXPECT_EQ(there->session()->peer(), run.name_of(1));
    Stream sender = std::move(here->stream()), receiver = std::move(there->stream());
    const auto data = tls::pattern(40);
    ASSERT_EQ(sender.write(data).bytes, 40u);
    std::vector<std::byte> got(40);
    ASSERT_EQ(receiver.read(got).bytes, 40u);
    EXPECT_EQ(got, data);
}

TEST_F(GreetingTest, EndsAtOnceOverPlainTcp) {
    const auto here = greet(0, nullptr);
    here->start();
    EXPECT_EQ(results[0], success);
    EXPECT_EQ(here->session(), nullptr);
}

TEST_F(GreetingTest, ReportsWhyItFailedOnce) {
    const auto here = greet(0, dialler()), there = greet(1, Session::accept(run.lanes_of(3)));
    here->start();
    there->start();
    io.run();
    ASSERT_EQ(results[0].size(), 1u);
    ASSERT_EQ(results[1].size(), 1u);
    EXPECT_THAT(results[0][0], testing::HasSubstr("the certificate belongs to"));
    EXPECT_THAT(results[1][0], testing::HasSubstr("the other end refused the handshake"));
}

TEST_F(GreetingTest, ReportsThatTheOtherEndLeft) {
    const auto here = greet(0, dialler());
    here->start();
    sockets[1].close();
    io.run();
    ASSERT_EQ(results[0].size(), 1u);
    EXPECT_NE(results[0][0], "");
}

TEST_F(GreetingTest, ReportsNothingAfterItsClose) {
    const auto here = greet(0, dialler());
    here->start();
    here->close();
    io.run();
    EXPECT_TRUE(results[0].empty());
}

}  // namespace
}  // namespace pccl::peer
