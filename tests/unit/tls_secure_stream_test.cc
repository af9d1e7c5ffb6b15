// An encrypted stream (net/record_input.h, net/record_output.h), with real sessions over a socket pair with small buffers.
#include "net/stream.h"

#include <cstring>

#include <gmock/gmock.h>
#include <gtest/gtest.h>
#include <sys/mman.h>
#include <sys/socket.h>

#include "base/fd.h"
#include "unit/tls_fixture.h"

namespace pccl {
namespace {

using State = StreamResult::State;
using tls::Kind;
using tls::pattern;
using tls::Session;

class SecureStreamTest : public testing::TestWithParam<Kind> {
protected:
    SecureStreamTest() {
        std::array<int, 2> pair{};
        EXPECT_EQ(::socketpair(AF_UNIX, SOCK_STREAM | SOCK_NONBLOCK | SOCK_CLOEXEC, 0, pair.data()), 0);
        for (const int end : pair) {
            const int small = 1;  // the system's minimum
            ::setsockopt(end, SOL_SOCKET, SO_SNDBUF, &small, sizeof small);
        }
        here_fd = Fd(pair[0]);
        there_fd = Fd(pair[1]);
        const bool lane = GetParam() == Kind::lane;
        here =
            Stream(pair[0], lane ? Session::connect(run.lanes_of(1), {run.name_of(2), ""}) : Session::connect(run.joining(), {}));
        there = Stream(pair[1], Session::accept(lane ? run.lanes_of(2) : run.master_context()));
    }
    void shake() {
        StreamResult dialler, acceptor;
        while (!dialler.done() || !acceptor.done()) {
            dialler = here.handshake();
            acceptor = there.handshake();
            ASSERT_NE(dialler.state, State::failed) << here.reason(dialler);
            ASSERT_NE(acceptor.state, State::failed) << there.reason(acceptor);
        }
    }
    /// Sends `data`, and reads it into parts of `room` bytes.
    std::vector<std::byte> transfer(std::span<const std::byte> data, std::size_t room) {
        std::vector<std::byte> received, into(room);
        std::size_t sent = 0;
        for (std::size_t turn = 0; received.size() < data.size() && turn < data.size(); ++turn) {
            const StreamResult put = sent < data.size() ? here.write(data.subspan(sent)) : here.flush();
            sent += put.bytes;
            const StreamResult got = there.read(into);
            EXPECT_NE(put.state, State::failed) << here.reason(put);
            EXPECT_NE(got.state, State::failed) << there.reason(got);
            received.insert(received.end(), into.begin(), into.begin() + static_cast<std::ptrdiff_t>(got.bytes));
        }
        return received;
    }

    tls::TestRun run;
    Fd here_fd, there_fd;
    Stream here, there;
    std::array<std::byte, 64> buffer{};
};
INSTANTIATE_TEST_SUITE_P(Kinds, SecureStreamTest, testing::Values(Kind::control, Kind::lane),
                         [](const auto &kind) { return kind.param == Kind::control ? "Control" : "Lane"; });

TEST_P(SecureStreamTest, CarriesBytesThroughSmallBuffers) {
    shake();
    const auto data = pattern(1'000'003);
    for (const std::size_t room : {std::size_t{5000}, std::size_t{16384}, std::size_t{300'000}})
        ASSERT_TRUE(transfer(data, room) == data) << "into parts of " << room;
    EXPECT_EQ(there.read(buffer).state, State::would_block);
    EXPECT_FALSE(there.buffered());
    EXPECT_FALSE(here.unsent());
}

TEST_P(SecureStreamTest, KeepsWhatTheSocketDoesNotTake) {
    shake();
    const auto data = pattern(100'000);
    std::size_t sent = 0;
    while (!here.unsent()) {
        const StreamResult put = here.write(std::span(data).subspan(sent));
        ASSERT_TRUE(put.done());
        sent += put.bytes;
    }
    EXPECT_EQ(here.flush().state, State::would_block);
    EXPECT_EQ(here.write(data).state, State::would_block);
    std::vector<std::byte> received, into(10'000);
    while (received.size() < sent) {
        const StreamResult got = there.read(into);
        received.insert(received.end(), into.begin(), into.begin() + static_cast<std::ptrdiff_t>(got.bytes));
        ASSERT_TRUE(got.done() || here.unsent());
        ASSERT_NE(here.flush().state, State::failed);
    }
    EXPECT_TRUE(std::ranges::equal(received, std::span(data).first(sent)));
    EXPECT_FALSE(here.unsent());
}

TEST_P(SecureStreamTest, ReportsBytesThatTheSocketNoLongerHas) {
    shake();
    ASSERT_EQ(here.write(pattern(100)).bytes, 100u);
    ASSERT_EQ(there.read(buffer).bytes, 64u);
    EXPECT_TRUE(there.buffered());
    EXPECT_EQ(there.read(buffer).bytes, 36u);
    EXPECT_FALSE(there.buffered() && there.read(buffer).done());
}

TEST_P(SecureStreamTest, EndsAfterItsLastByte) {
    shake();
    ASSERT_TRUE(here.write(pattern(5)).done());
    here.end_writing();
    EXPECT_EQ(there.read(buffer).bytes, 5u);
    EXPECT_EQ(there.read(buffer).state, State::closed);
    EXPECT_EQ(there.read(buffer).state, State::closed);
    ASSERT_TRUE(there.write(pattern(3)).done()) << "the other direction is still open";
    EXPECT_EQ(here.read(buffer).bytes, 3u);
}

TEST_P(SecureStreamTest, FailsForBytesThatAreNotItsOwn) {
    shake();
    ASSERT_EQ(::write(here_fd.get(), pattern(200).data(), 200), 200);
    for (int i = 0; i < 2; ++i) {
        const StreamResult got = there.read(buffer);
        EXPECT_EQ(got.state, State::failed);
        EXPECT_EQ(got.error, EPROTO);
        EXPECT_NE(there.reason(got), std::strerror(EPROTO));
    }
}

TEST_P(SecureStreamTest, BadRecordBehindAGoodOneIsReported) {
    shake();
    ASSERT_TRUE(here.write(pattern(5)).done());
    ASSERT_EQ(::write(here_fd.get(), pattern(200).data(), 200), 200);
    ASSERT_EQ(there.read(buffer).bytes, 5u);
    EXPECT_TRUE(there.buffered()) << "the socket is empty, so its reader would wait";
    EXPECT_EQ(there.read(buffer).error, EPROTO);
}

TEST_P(SecureStreamTest, SurvivesMemoryThatCannotBeAccessed) {
    shake();
    constexpr std::size_t kPages = 1 << 16;
    auto *const memory = static_cast<std::byte *>(::mmap(nullptr, kPages, PROT_NONE, MAP_PRIVATE | MAP_ANONYMOUS, -1, 0));
    ASSERT_NE(memory, MAP_FAILED);
    const iovec gone{memory, kPages};
    const StreamResult put = here.writev({&gone, 1}, Memory::program);
    EXPECT_EQ(put.state, State::failed);
    EXPECT_EQ(put.error, EFAULT);
    const auto data = pattern(50);
    ASSERT_EQ(here.write(data).bytes, 50u);
    const StreamResult got = there.readv({&gone, 1}, Memory::program);
    EXPECT_EQ(got.state, State::failed);
    EXPECT_EQ(got.error, EFAULT);
    ASSERT_EQ(there.read(buffer).bytes, 50u) << "the bytes are not lost";
    EXPECT_TRUE(std::ranges::equal(std::span(buffer).first(50), data));
    ::munmap(memory, kPages);
}

TEST_P(SecureStreamTest, ReportsAnEndThatLeavesDuringTheHandshake) {
    EXPECT_EQ(here.handshake().state, State::would_block);
    there_fd.reset();
    const StreamResult result = here.handshake();
    EXPECT_EQ(result.state, State::failed);
    EXPECT_EQ(result.error, ECONNRESET);
}

TEST_P(SecureStreamTest, SendsTheReasonOfAFailedHandshake) {
    const tls::TestRun other;
    there = Stream(there_fd.get(), Session::accept(GetParam() == Kind::lane ? other.lanes_of(2) : other.master_context()));
    StreamResult dialler, acceptor;
    while (dialler.state == State::would_block || acceptor.state == State::would_block) {
        if (dialler.state == State::would_block) dialler = here.handshake();
        if (acceptor.state == State::would_block) acceptor = there.handshake();
    }
    EXPECT_EQ(dialler.error, EPROTO);
    EXPECT_EQ(acceptor.error, EPROTO);
    EXPECT_THAT(here.reason(dialler), testing::HasSubstr("certificate"));
    EXPECT_THAT(there.reason(acceptor), testing::HasSubstr("the other end refused the handshake: "));
}

}  // namespace
}  // namespace pccl
