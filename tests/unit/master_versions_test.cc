// A peer of any other version of the protocol receives both numbers, in a frame that it can read.
#include "master_client.h"

#include <gmock/gmock.h>
#include <gtest/gtest.h>

#include "net/stream.h"
#include "tls/join_string.h"
#include "unit/tls_fixture.h"
#include "wire/channel.h"
#include "wire/credentials.h"
#include "wire/preamble.h"

namespace pccl::master::test {
namespace {

/// A first message with `rest` bytes behind its preamble, none of which is a valid field.
wire::Bytes first_message(std::uint8_t type, std::uint16_t version, std::size_t rest) {
    wire::Bytes frame;
    wire::Writer write(frame);
    write(static_cast<std::uint32_t>(7 + rest), type, wire::kMagic, version);
    frame.resize(frame.size() + rest, std::byte{0xff});
    return frame;
}

wire::Bytes refusal_of(std::uint16_t version) {
    return wire::encode_refusal(version, pcclInvalidUsage,
                                "the master uses protocol version " + std::to_string(wire::kVersion) + " and the peer version " +
                                    std::to_string(version) + "; use one release everywhere");
}

wire::Bytes in_channel(const wire::Bytes &bytes) {
    wire::Bytes frames;
    wire::append_channel_bytes(frames, 1, bytes);
    return frames;
}

wire::Bytes after_length(const wire::Bytes &frame) { return {frame.begin() + 4, frame.end()}; }

ServerOptions on_loopback_with(bool tls) {
    ServerOptions options = on_loopback();
    options.security.insecure = !tls;
    return options;
}

class OtherVersion : public testing::Test {
protected:
    OtherVersion() { ::setenv("XDG_STATE_HOME", state_.path().c_str(), 1); }

    static constexpr std::uint16_t kLater = wire::kVersion + 1;

private:
    tls::PrivateFolder state_;
    tls::Environment environment_{{"XDG_STATE_HOME", "STATE_DIRECTORY"}};
};

TEST_F(OtherVersion, PeerOfVersion6IsRefusedByBothKindsOfMaster) {
    for (const bool tls : {false, true}) {
        const Running running(on_loopback_with(tls));
        for (const wire::Bytes &first : {first_message(0, 6, 39), first_message(15, 6, 88)}) {  // its Hello, and its Resume
            Client client(running.address());
            ASSERT_TRUE(client.send(first));
            EXPECT_EQ(client.next_frame(), after_length(refusal_of(6))) << "TLS: " << tls;
            EXPECT_TRUE(client.await_end());
        }
    }
}

TEST_F(OtherVersion, LaterPeerIsRefusedInItsChannel) {
    const Running running(on_loopback());
    for (const wire::Bytes &first :
         {first_message(0, kLater, 0), first_message(0, kLater, 900), first_message(14, kLater, 200)}) {
        Client client(running.address());
        ASSERT_TRUE(client.send(in_channel(first)));
        EXPECT_EQ(client.next_frame(), after_length(in_channel(refusal_of(kLater))));
    }
    EXPECT_THAT(*running.server->status({wire::StatusPart::events, 0}), testing::HasSubstr("and the peer version"));
}

TEST_F(OtherVersion, LaterPeerWithoutTlsIsRefusedByAMasterWithTls) {
    const Running running(on_loopback_with(true));
    Client client(running.address());
    ASSERT_TRUE(client.send(in_channel(first_message(0, kLater, 60))));
    EXPECT_EQ(client.next_frame(), after_length(refusal_of(kLater)));
}

TEST_F(OtherVersion, LaterPeerIsRefusedOverTlsWithOrWithoutAToken) {
    const Running running(on_loopback_with(true));
    const auto join = tls::must(tls::parse_join_string(running.server->join_string()));
    for (const std::string &token : {join.token, std::string()}) {
        const Client client(running.address());
        const timeval limit{kPatience.count() / 1000, 0};
        ASSERT_EQ(::setsockopt(client.fd(), SOL_SOCKET, SO_RCVTIMEO, &limit, sizeof limit), 0);
        tls::Expectation expect;
        expect.master = true;
        const auto context = tls::must(tls::Context::create(tls::Kind::control, nullptr, {{}, join.authority}));
        Stream stream(client.fd(), tls::Session::connect(context, expect));
        ASSERT_TRUE(stream.handshake().done());
        ASSERT_TRUE(stream.write(in_channel(wire::encode(wire::Credentials{token, "key"}))).done());
        ASSERT_TRUE(stream.write(in_channel(first_message(0, kLater, 60))).done());
        const wire::Bytes expected = in_channel(refusal_of(kLater));
        wire::Bytes answer(expected.size());
        for (std::size_t got = 0; got < answer.size();) {
            const StreamResult result = stream.read(std::span(answer).subspan(got));
            ASSERT_TRUE(result.done());
            got += result.bytes;
        }
        EXPECT_EQ(answer, expected);
    }
}

}  // namespace
}  // namespace pccl::master::test
