// A relay against clients with and without the keys of a permit, over pairs of TCP sockets on loopback.
#include "peer/relay/relay_service.h"

#include <gtest/gtest.h>
#include <netinet/in.h>
#include <sys/socket.h>

#include <thread>

#include "peer/relay/pipe.h"
#include "tls/secrets.h"
#include "wire/knock.h"

namespace pccl::peer {
namespace {

class RelayTest : public testing::Test {
protected:
    static constexpr Secret kFirst{1}, kSecond{2};

    Fd call() {
        const Fd listener(::socket(AF_INET, SOCK_STREAM, 0));
        sockaddr_in address{AF_INET, 0, {htonl(INADDR_LOOPBACK)}, {}};
        socklen_t size = sizeof address;
        auto *const generic = reinterpret_cast<sockaddr *>(&address);
        Fd client(::socket(AF_INET, SOCK_STREAM, 0));
        EXPECT_EQ(::bind(listener.get(), generic, size) + ::listen(listener.get(), 1), 0);
        EXPECT_EQ(::getsockname(listener.get(), generic, &size) + ::connect(client.get(), generic, size), 0);
        relay_->take(Fd(::accept4(listener.get(), nullptr, nullptr, SOCK_NONBLOCK)));
        return client;
    }
    static void put(const Fd &to, std::span<const std::byte> bytes) {
        EXPECT_EQ(::send(to.get(), bytes.data(), bytes.size(), MSG_NOSIGNAL), static_cast<ssize_t>(bytes.size()));
    }
    /// Fewer bytes: the relay has closed the connection.
    static wire::Bytes get(const Fd &from, std::size_t count) {
        wire::Bytes bytes(count);
        bytes.resize(static_cast<std::size_t>(std::max<ssize_t>(0, ::recv(from.get(), bytes.data(), count, MSG_WAITALL))));
        return bytes;
    }
    /// `replayed`: sent instead of a new claim if it is not empty, and set otherwise.
    Fd claim(bool second, const Secret &key, std::uint8_t lane = 0, wire::Bytes *replayed = nullptr) {
        Fd client = call();
        put(client, std::as_bytes(std::span(wire::kAskRelay)));
        wire::Nonce nonce{};
        const wire::Bytes challenge = get(client, sizeof nonce);
        wire::Reader{challenge}(nonce);
        wire::Claim made{7, second, lane};
        made.proof = tls::hmac_sha256(key, wire::proven_bytes(nonce, made));
        wire::Bytes bytes;
        wire::Writer{bytes}(made);
        if (replayed && replayed->empty()) *replayed = bytes;
        put(client, replayed ? *replayed : bytes);
        return client;
    }
    void permit() { relay_->order(wire::Permit{7, PeerId{1}, PeerId{2}, kFirst, kSecond}); }
    static bool joined(const Fd &client) { return get(client, 4).size() == 4; }

    std::unique_ptr<RelayService> relay_ = RelayService::of_master({0, 16});
};

TEST_F(RelayTest, ForwardsEveryByteAndTheEnd) {
    Fd first = claim(false, kFirst);
    const Fd second = claim(true, kSecond);
    permit();
    ASSERT_TRUE(joined(first) && joined(second));
    wire::Bytes data(std::size_t{20} << 20);
    for (std::size_t i = 0; i < data.size(); ++i)
        data[i] = static_cast<std::byte>(i * 2654435761U >> 13U);
    const std::jthread sender([&] {
        put(first, data);
        first.reset();
    });
    EXPECT_TRUE(get(second, data.size() + 1) == data);
}

TEST_F(RelayTest, RefusesWrongKeysReplaysAndUsedLanes) {
    permit();
    wire::Bytes overheard;
    const Fd first = claim(false, kFirst, 0, &overheard);
    EXPECT_FALSE(joined(claim(true, kFirst)));
    EXPECT_FALSE(joined(claim(false, kFirst, 0, &overheard)));
    EXPECT_FALSE(joined(claim(true, kSecond, 64)));
    const Fd second = claim(true, kSecond);
    ASSERT_TRUE(joined(first) && joined(second));
    EXPECT_FALSE(joined(claim(true, kSecond)));
    const Fd browser = call();
    put(browser, std::as_bytes(std::span("CONNECT 127.0.0.1:22 HTTP/1.1\r\n\r\n")));
    EXPECT_TRUE(get(browser, 1).empty());
}

TEST_F(RelayTest, EndsTheLanesOfAPeerThatHasLeft) {
    permit();
    const Fd first = claim(false, kFirst), second = claim(true, kSecond);
    ASSERT_TRUE(joined(first) && joined(second));
    relay_->order(wire::CloseLink{PeerId{2}});
    EXPECT_TRUE(get(first, 1).empty());
    EXPECT_FALSE(joined(claim(false, kFirst, 1)));
}

TEST_F(RelayTest, BoundsItsConnections) {
    permit();
    std::vector<Fd> silent, lanes;
    for (int i = 0; i < 20; ++i)
        silent.push_back(call());
    EXPECT_TRUE(get(silent[15], 1).empty());
    for (std::uint8_t lane = 0; lane < 5; ++lane) {
        lanes.push_back(claim(false, kFirst, lane));
        lanes.push_back(claim(true, kSecond, lane));
        EXPECT_EQ(joined(lanes.back()), lane < 4);
    }
}

TEST(Throttle, SharesItsRateAmongPipes) {
    Throttle throttle(8);  // a byte in a microsecond
    const Time now{std::chrono::seconds(9)};
    const Duration first = throttle.charge(now, 100'000);
    EXPECT_EQ(throttle.charge(now, 50'000) - first, Duration(50'000));
    EXPECT_EQ(Throttle(0).charge(now, 1 << 30), Duration(0));
}

}  // namespace
}  // namespace pccl::peer
