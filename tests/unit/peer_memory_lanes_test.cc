// Two lanes through shared memory, each with an event loop and a thread of its own, as in two processes.
#include "peer/link/memory_lanes.h"

#include <atomic>
#include <random>
#include <thread>
#include <vector>

#include <asio/io_context.hpp>
#include <gtest/gtest.h>

#include <sys/mman.h>
#include <sys/socket.h>

#include "kernel/hash.h"
#include "peer/link/lane.h"

namespace pccl::peer {
namespace {

/// How a thread waits for the next frame.
enum class Waits { in_the_event_loop, awake, both_in_turn };

/// Sends a frame for each one that it has received. `begins`: sends the first one.
class End : public LaneHandler {
public:
    End(Fd socket, bool begins, int frames, Waits waits) : waits_(waits), frames_(frames), due_(begins ? 1 : 0) {
        auto connection = Connection::through_memory(io_, std::move(socket), begins);
        EXPECT_TRUE(connection);
        lane_ = std::make_shared<Lane>(std::move(*connection), *this);
    }
    void run() {
        lane_->start();
        lane_->kick();
        while (received_ < frames_ && down_.empty())
            turn();
    }
    void close() {
        lane_->close();
        io_.poll();
    }
    int received() const { return received_; }
    const std::string &down() const { return down_; }

    Intake on_header(Lane &, const wire::FrameHeader &header) override {
        EXPECT_EQ(header.index, static_cast<std::uint32_t>(received_));
        Intake take = Intake::take(Buffer(new std::byte[std::max<std::size_t>(1, header.bytes)]));
        take.past_cache = random_() % 2 == 0;
        if (header.bytes > 0 && random_() % 16 == 0) {
            take.into = static_cast<std::byte *>(freed_);
            take.owner = this;
        }
        return take;
    }
    bool on_frame(Lane &lane, const wire::FrameHeader &header, std::byte *payload, const Buffer &) override {
        EXPECT_EQ(kernel::checksum(payload, header.bytes), header.checksum);
        answer(lane);
        return true;
    }
    void on_unwritable(Lane &lane, const wire::FrameHeader &) override { answer(lane); }
    bool next_frame(Lane &, OutFrame &frame) override {
        if (due_ == 0 || sent_ == frames_) return false;
        --due_;
        const std::size_t bytes = random_() % 8 == 0 ? random_() % 700'000 : random_() % 100;
        frame.keep = Buffer(new std::byte[bytes + 1]);
        for (std::size_t i = 0; i < bytes; i += 50)
            frame.keep[i] = std::byte(random_());
        frame.payload = frame.keep.get();
        frame.header.kind = wire::FrameKind::op_open;
        frame.header.index = static_cast<std::uint32_t>(sent_++);
        frame.header.bytes = static_cast<std::uint32_t>(bytes);
        frame.header.checksum = kernel::checksum(frame.payload, bytes);
        return true;
    }
    void on_lane_down(Lane &, const std::string &why) override { down_ = why; }

private:
    void answer(Lane &lane) {
        ++received_;
        ++due_;
        lane.kick();
    }
    void turn() {
        if (waits_ == Waits::in_the_event_loop) {
            io_.run_one();
            return;
        }
        lanes_.wake();
        if (lanes_.poll() || io_.poll() > 0) return;
        if (waits_ == Waits::awake || random_() % 4 != 0) return std::this_thread::yield();
        if (lanes_.sleep()) io_.run_one();
    }

    asio::io_context io_;
    MemoryLanes &lanes_ = MemoryLanes::of(io_);
    std::shared_ptr<Lane> lane_;
    std::minstd_rand random_;
    const Waits waits_;
    const int frames_;
    int due_, sent_ = 0, received_ = 0;
    std::string down_;
    /// Memory that the program has freed.
    void *const freed_ = ::mmap(nullptr, std::size_t{1} << 20, PROT_NONE, MAP_PRIVATE | MAP_ANONYMOUS, -1, 0);
};

std::pair<Fd, Fd> socket_pair() {
    int pair[2] = {-1, -1};
    EXPECT_EQ(::socketpair(AF_UNIX, SOCK_STREAM | SOCK_NONBLOCK, 0, pair), 0);
    return {Fd(pair[0]), Fd(pair[1])};
}

class MemoryLanesWait : public testing::TestWithParam<std::tuple<Waits, Waits>> {};

TEST_P(MemoryLanesWait, EveryFrameIsAnswered) {
    constexpr int kFrames = 5000;
    auto [one, other] = socket_pair();
    End here(std::move(one), true, kFrames, std::get<0>(GetParam())),
        there(std::move(other), false, kFrames, std::get<1>(GetParam()));
    std::thread partner([&] { there.run(); });
    here.run();
    partner.join();
    EXPECT_EQ(here.received(), kFrames) << here.down();
    EXPECT_EQ(there.received(), kFrames) << there.down();
    here.close();
    there.close();
}

std::string names(const testing::TestParamInfo<std::tuple<Waits, Waits>> &info) {
    constexpr const char *kNames[] = {"Asleep", "Awake", "InTurn"};
    return std::string(kNames[static_cast<int>(std::get<0>(info.param))]) + kNames[static_cast<int>(std::get<1>(info.param))];
}
INSTANTIATE_TEST_SUITE_P(Each, MemoryLanesWait,
                         testing::Combine(testing::Values(Waits::in_the_event_loop, Waits::awake, Waits::both_in_turn),
                                          testing::Values(Waits::in_the_event_loop, Waits::both_in_turn)),
                         names);

/// Sends frames of these sizes, or receives them into its own memory.
class Large : public LaneHandler {
public:
    Large(asio::io_context &io, Fd socket, std::vector<std::size_t> sizes) : sizes_(std::move(sizes)) {
        auto connection = Connection::through_memory(io, std::move(socket), !sizes_.empty());
        EXPECT_TRUE(connection);
        lane = std::make_shared<Lane>(std::move(*connection), *this);
        lane->start();
    }
    Intake on_header(Lane &, const wire::FrameHeader &header) override {
        ++begun;
        memory_.resize(header.bytes);
        Intake take{Intake::Action::take, memory_.data(), nullptr, this, ""};
        take.past_cache = true;
        return take;
    }
    bool on_frame(Lane &, const wire::FrameHeader &, std::byte *, const Buffer &) override { return ++received > 0; }
    bool next_frame(Lane &, OutFrame &frame) override {
        if (sent_ == sizes_.size()) return false;
        const std::size_t bytes = sizes_[sent_++];
        frame = {};
        frame.keep = Buffer(new std::byte[bytes]());
        frame.payload = frame.keep.get();
        frame.header.bytes = static_cast<std::uint32_t>(bytes);
        frame.header.checksum = kernel::checksum(frame.payload, bytes);
        return true;
    }
    void on_lane_down(Lane &, const std::string &why) override { ADD_FAILURE() << why; }

    std::shared_ptr<Lane> lane;
    int begun = 0, received = 0;

private:
    std::vector<std::size_t> sizes_;
    std::size_t sent_ = 0;
    std::vector<std::byte> memory_;
};

TEST(MemoryLanes, OperationThatEndsWhileItsPayloadArrives) {
    asio::io_context io;
    auto [one, other] = socket_pair();
    Large from(io, std::move(one), {3 << 20, 2 << 20}), to(io, std::move(other), {});  // more than the ring holds
    MemoryLanes &lanes = MemoryLanes::of(io);
    const auto turn = [&] {
        lanes.wake();
        lanes.poll();
        io.poll();
    };
    from.lane->kick();
    while (to.begun == 0)
        turn();
    ASSERT_EQ(to.received, 0);
    to.lane->detach(&to);
    while (to.received == 0 && !testing::Test::HasFailure())
        turn();
    EXPECT_EQ(to.begun, 2) << "the rest of the first payload was not dropped";
    from.lane->close();
    to.lane->close();
    io.poll();
}

TEST(MemoryLanes, LaneWhoseOtherEndCloses) {
    auto [one, other] = socket_pair();
    End here(std::move(one), true, 10, Waits::both_in_turn), there(std::move(other), false, 10, Waits::in_the_event_loop);
    std::thread partner([&] { there.run(); });
    here.close();
    partner.join();
    EXPECT_EQ(there.down(), "the other end closed the connection");
}

}  // namespace
}  // namespace pccl::peer
