// Both ends of a stream through shared memory, in one process. Each end has its own mapping, as in two processes.
#include "net/memory_stream.h"

#include <array>
#include <cstring>
#include <filesystem>
#include <random>
#include <thread>
#include <vector>

#include <gtest/gtest.h>

#include <fcntl.h>
#include <poll.h>
#include <sys/mman.h>
#include <sys/socket.h>

namespace pccl {
namespace {

using State = StreamResult::State;
using Bytes = std::vector<std::byte>;

struct Sockets {
    Fd one, other;
    Sockets() {
        int pair[2] = {-1, -1};
        EXPECT_EQ(::socketpair(AF_UNIX, SOCK_STREAM | SOCK_NONBLOCK, 0, pair), 0);
        one = Fd(pair[0]);
        other = Fd(pair[1]);
    }
};

struct MemoryStreams : testing::Test, Sockets {
    std::unique_ptr<MemoryStream> here = MemoryStream::offer(one.get()), there = MemoryStream::accept(other.get());

    void SetUp() override {
        ASSERT_TRUE(here);
        ASSERT_EQ(there->take_signal().state, State::would_block);
    }
};

StreamResult read(MemoryStream &stream, std::span<std::byte> into, Memory memory = Memory::library) {
    const iovec part{into.data(), into.size()};
    return stream.readv({&part, 1}, memory);
}
StreamResult write(MemoryStream &stream, std::span<const std::byte> from, Memory memory = Memory::library) {
    const iovec part{const_cast<std::byte *>(from.data()), from.size()};
    return stream.writev({&part, 1}, memory);
}

Bytes random_bytes(std::size_t count, unsigned seed) {
    std::mt19937 random(seed);
    Bytes bytes(count);
    for (std::byte &byte : bytes)
        byte = std::byte(random());
    return bytes;
}

/// Waits as an event loop does. `stream` got would_block.
void wait(MemoryStream &stream, int socket, bool reads) {
    if (stream.sleep(reads, !reads)) {
        pollfd ready{socket, POLLIN, 0};
        ASSERT_EQ(::poll(&ready, 1, 20000), 1) << "nobody woke up a sleeping " << (reads ? "reader" : "writer");
        ASSERT_NE(stream.take_signal().state, State::failed);
    }
    stream.wake();
}

void write_all(MemoryStream &stream, int socket, const Bytes &bytes, std::size_t most) {
    std::mt19937 random(1);
    for (std::size_t done = 0; done < bytes.size();) {
        const std::size_t next = std::min(bytes.size() - done, 1 + random() % most);
        const StreamResult put = write(stream, std::span(bytes).subspan(done, next));
        done += put.bytes;
        if (!put.done()) wait(stream, socket, false);
        if (testing::Test::HasFatalFailure()) return;
    }
}

Bytes read_all(MemoryStream &stream, int socket, std::size_t count, std::size_t most) {
    std::mt19937 random(2);
    Bytes bytes(count);
    for (std::size_t done = 0; done < count;) {
        const StreamResult got = read(stream, std::span(bytes).subspan(done, std::min(count - done, 1 + random() % most)));
        done += got.bytes;
        if (!got.done()) wait(stream, socket, true);
        if (testing::Test::HasFatalFailure()) return {};
    }
    return bytes;
}

TEST_F(MemoryStreams, LongStreamsArriveInBothDirections) {
    const Bytes there_sent = random_bytes(20 << 20, 3), here_sent = random_bytes(20 << 20, 4);
    // The sizes of the pieces differ, so that each end waits for the other one many times.
    std::thread sends([&] { write_all(*here, one.get(), here_sent, 300'000); });
    const bool right = read_all(*there, other.get(), here_sent.size(), 1000) == here_sent;
    sends.join();
    EXPECT_TRUE(right);
    std::thread answers([&] { write_all(*there, other.get(), there_sent, 1000); });
    const bool answered = read_all(*here, one.get(), there_sent.size(), 300'000) == there_sent;
    answers.join();
    EXPECT_TRUE(answered);
}

TEST_F(MemoryStreams, ShortMessagesWakeASleepingEndEachTime) {
    constexpr int kMessages = 20'000;
    std::thread echoes([&] {
        for (int i = 0; i < kMessages; ++i)
            write_all(*there, other.get(), read_all(*there, other.get(), 8, 8), 8);
    });
    for (int i = 0; i < kMessages; ++i) {
        const Bytes sent = random_bytes(8, static_cast<unsigned>(i));
        write_all(*here, one.get(), sent, 8);
        ASSERT_EQ(read_all(*here, one.get(), 8, 8), sent);
    }
    echoes.join();
}

TEST_F(MemoryStreams, RestIsReadAfterTheOtherEndHasClosed) {
    const Bytes sent = random_bytes(1000, 5);
    ASSERT_EQ(write(*here, sent).bytes, sent.size());
    here.reset();
    one.reset();
    EXPECT_EQ(there->take_signal().state, State::closed);
    EXPECT_TRUE(there->readable());
    Bytes got(2000);
    EXPECT_EQ(read(*there, got).bytes, sent.size());
    EXPECT_EQ(read(*there, got).state, State::closed);
    EXPECT_EQ(write(*there, sent).error, EPIPE);
    EXPECT_FALSE(there->sleep(true, false));
    EXPECT_TRUE(there->sleep(false, false)) << "a thread that wants nothing from the stream may sleep";
}

TEST_F(MemoryStreams, FreedMemoryOfTheProgramIsReported) {
    const std::size_t page = static_cast<std::size_t>(::sysconf(_SC_PAGESIZE));
    void *const gone = ::mmap(nullptr, page, PROT_NONE, MAP_PRIVATE | MAP_ANONYMOUS, -1, 0);
    const std::span<std::byte> freed(static_cast<std::byte *>(gone), page);
    EXPECT_EQ(write(*here, freed, Memory::program).error, EFAULT);
    ASSERT_TRUE(write(*here, Bytes(10)).done());
    EXPECT_EQ(read(*there, freed, Memory::program).error, EFAULT);
    Bytes rest(20);
    EXPECT_EQ(read(*there, rest).bytes, 10u) << "nothing was lost";
    ::munmap(gone, page);
}

// -------------------------------------------------------------------------------------------------- a neighbour that misbehaves --

void send(int socket, std::span<const int> descriptors) {
    char byte = 0;
    iovec part{&byte, 1};
    alignas(cmsghdr) char space[CMSG_SPACE(2 * sizeof(int))] = {};
    msghdr message{};
    message.msg_iov = &part;
    message.msg_iovlen = 1;
    if (!descriptors.empty()) {
        message.msg_control = space;
        message.msg_controllen = CMSG_SPACE(descriptors.size_bytes());
        cmsghdr *const head = CMSG_FIRSTHDR(&message);
        head->cmsg_level = SOL_SOCKET;
        head->cmsg_type = SCM_RIGHTS;
        head->cmsg_len = CMSG_LEN(descriptors.size_bytes());
        std::memcpy(CMSG_DATA(head), descriptors.data(), descriptors.size_bytes());
    }
    ASSERT_EQ(::sendmsg(socket, &message, 0), 1);
}

TEST(MemoryStreamOffer, MemoryThatCouldShrinkIsRefused) {
    Sockets sockets;
    const Fd unsealed(::memfd_create("test", MFD_CLOEXEC));
    ASSERT_EQ(::ftruncate(unsealed.get(), 10 << 20), 0);
    send(sockets.one.get(), std::array{unsealed.get()});
    EXPECT_EQ(MemoryStream::accept(sockets.other.get())->take_signal().error, EPROTO);
}

TEST(MemoryStreamOffer, MemoryOfAnotherSizeIsRefused) {
    Sockets sockets;
    const Fd small(::memfd_create("test", MFD_CLOEXEC | MFD_ALLOW_SEALING));
    ASSERT_EQ(::ftruncate(small.get(), 4096), 0);
    ASSERT_EQ(::fcntl(small.get(), F_ADD_SEALS, F_SEAL_SHRINK | F_SEAL_GROW | F_SEAL_SEAL), 0);
    send(sockets.one.get(), std::array{small.get()});
    EXPECT_EQ(MemoryStream::accept(sockets.other.get())->take_signal().error, EPROTO);
}

TEST(MemoryStreamOffer, MessageWithoutMemoryIsRefused) {
    Sockets sockets;
    send(sockets.one.get(), {});
    EXPECT_EQ(MemoryStream::accept(sockets.other.get())->take_signal().error, EPROTO);
}

TEST(MemoryStreamOffer, SecondDescriptorIsNotKept) {
    const auto open_descriptors = [] {
        return std::distance(std::filesystem::directory_iterator("/proc/self/fd"), std::filesystem::directory_iterator());
    };
    Sockets sockets;
    const auto before = open_descriptors();
    const int two[] = {sockets.one.get(), sockets.one.get()};
    send(sockets.one.get(), two);
    EXPECT_EQ(MemoryStream::accept(sockets.other.get())->take_signal().error, EPROTO);
    EXPECT_EQ(open_descriptors(), before);
}

TEST(MemoryStreamOffer, NothingMovesBeforeTheMemoryArrives) {
    Sockets sockets;
    const auto stream = MemoryStream::accept(sockets.other.get());
    EXPECT_EQ(stream->take_signal().state, State::would_block);
    EXPECT_FALSE(stream->readable());
    Bytes bytes(10);
    EXPECT_EQ(read(*stream, bytes).state, State::would_block);
    EXPECT_EQ(write(*stream, bytes).state, State::would_block);
}

}  // namespace
}  // namespace pccl
