// Workers, the choice to use them, and two lanes whose frames they move while their owners give up memory at any moment.
#include "peer/link/workers.h"

#include <atomic>
#include <future>
#include <random>
#include <stdexcept>
#include <vector>

#include <asio/executor_work_guard.hpp>
#include <gtest/gtest.h>

#include "kernel/hash.h"
#include "peer/link/lane.h"
#include "peer/ops/chunk_work.h"

namespace pccl::peer {
namespace {

using std::chrono::milliseconds;

class WorkersTest : public testing::Test {
protected:
    template <class Condition> void run_until(Condition holds) {
        while (!holds() && !HasFailure())
            ASSERT_EQ(io.run_one_for(std::chrono::seconds(30)), 1U);
    }
    Workers::JobPtr give(std::size_t worker, std::function<void()> work, std::function<void()> then, bool first = false) {
        auto job = std::make_shared<Workers::Job>();
        job->work = std::move(work);
        job->then = std::move(then);
        job->first = first;
        workers.give(worker, job);
        return job;
    }

    asio::io_context io{1};
    asio::executor_work_guard<asio::io_context::executor_type> guard{io.get_executor()};
    Workers &workers = Workers::of(io);
    WorkerChoice choice{WorkerLimit::of(3, 1)};
};

TEST_F(WorkersTest, WorkRunsInOrderOnAWorkerAndTheRestOnTheLoop) {
    std::promise<void> began, go;
    std::vector<int> worked, delivered;
    const auto here = std::this_thread::get_id();
    give(
        2,
        [&] {
            EXPECT_NE(std::this_thread::get_id(), here);
            began.set_value();
            go.get_future().wait();
        },
        [&] { EXPECT_EQ(workers.delivering(), 2U); });
    began.get_future().wait();
    for (int i = 0; i < 3; ++i)
        give(
            2, [&, i] { worked.push_back(i); }, [&, i] { delivered.push_back(i); }, i == 2);
    EXPECT_TRUE(workers.active());
    go.set_value();
    run_until([&] { return delivered.size() == 3; });
    EXPECT_EQ(worked, (std::vector{2, 0, 1}));
    EXPECT_EQ(delivered, worked);
}

TEST_F(WorkersTest, ExceptionOfWorkIsThrownByTheLoop) {
    const auto job = give(
        0, [] { throw std::length_error("too long"); }, [] { ADD_FAILURE(); });
    workers.await(*job);
    EXPECT_THROW(workers.deliver(), std::length_error);
}

TEST_F(WorkersTest, FinishedChunksAreNotedOnceAndDroppedOnesNever) {
    std::atomic<int> worked = 0;
    int noted = 0;
    for (const bool finishes : {true, false}) {
        ChunkWork work;
        work.use(workers, choice, [] { ADD_FAILURE() << "the operation has ended"; });
        for (int i = 0; i < 50; ++i)
            work.run([&] { return ++worked; }, [&](int) { ++noted; });
        if (finishes) work.finish();
    }
    EXPECT_EQ(worked, 100);
    workers.deliver();
    EXPECT_EQ(noted, 50);
}

TEST(WorkerLimit, FollowsTheSettingOrElseTheCores) {
    EXPECT_EQ(WorkerLimit::of(0, 3).workers, 0U);
    EXPECT_EQ(WorkerLimit::of(0, 8).workers, 7U);
    EXPECT_EQ(WorkerLimit::of(0, 192).workers, 16U);
    EXPECT_EQ(WorkerLimit::of(1, 192).workers, 0U);
    EXPECT_EQ(WorkerLimit::of(8, 2).workers, 8U);
    EXPECT_EQ(WorkerLimit::of(1000, 2).workers, WorkerLimit::kMost);
}

TEST(WorkerChoice, HandsOverOnlyWhileACoreIsNeeded) {
    WorkerChoice choice(WorkerLimit::of(0, 8));
    Time now;
    const auto pass = [&](int ticks, int busy_ms) {
        for (int i = 0; i < ticks; ++i) {
            choice.note(milliseconds(busy_ms));
            choice.tick(now = now + milliseconds(25));
        }
        return choice.hands_over();
    };
    EXPECT_FALSE(pass(100, 10));
    EXPECT_TRUE(pass(1, 20));
    EXPECT_TRUE(pass(1000, 0)) << "a pause between two calls";
    EXPECT_TRUE(pass(100, 10));
    EXPECT_FALSE(pass(41, 2));
}

/// Sends and receives frames of all sizes. It gives up the memory of some at random moments, and overwrites it.
class Juggler : public LaneHandler {
public:
    static constexpr std::uint32_t kFrames = 300;

    Juggler(asio::ip::tcp::socket socket, Workers &workers, WorkerChoice &choice) {
        socket.non_blocking(true);
        Stream stream(socket.native_handle());
        lane_ = std::make_shared<Lane>(Connection::over_tcp(std::move(socket), std::move(stream), {}), *this);
        lane_->use_workers(workers, choice);
        lane_->start();
        lane_->kick();
    }
    ~Juggler() override { lane_->close(); }

    void give_up_memory() {
        std::vector<std::byte> &memory = random_() % 2 == 0 ? sent_ : received_;
        lane_->detach(&memory);
        std::ranges::fill(memory, std::byte(random_()));
    }

    Intake on_header(Lane &, const wire::FrameHeader &header) override {
        EXPECT_GE(header.index, next_in_);
        next_in_ = header.index + 1;
        if (header.index % 2 == 0) return Intake::take(Buffer(new std::byte[header.bytes]));
        return {Intake::Action::take, received_.data(), nullptr, &received_, {}};
    }
    bool on_frame(Lane &, const wire::FrameHeader &header, std::byte *payload, const Buffer &) override {
        EXPECT_EQ(kernel::checksum(payload, header.bytes), header.checksum);
        ++whole;
        ended = header.index == kFrames;
        return true;
    }
    bool next_frame(Lane &, OutFrame &frame) override {
        if (next_out_ > kFrames) return false;
        frame.header.kind = wire::FrameKind::op_open;
        frame.header.index = next_out_++;
        frame.header.bytes = static_cast<std::uint32_t>(1 + random_() % (random_() % 2 == 0 ? sent_.size() : 100));
        if (frame.header.index == kFrames) {
            frame.keep = Buffer(new std::byte[frame.header.bytes]());
            frame.payload = frame.keep.get();
        } else {
            frame.payload = sent_.data();
            frame.owner = &sent_;
        }
        frame.make = [payload = frame.payload, bytes = frame.header.bytes] { return kernel::checksum(payload, bytes); };
        return true;
    }
    void on_lane_down(Lane &, const std::string &why) override { ADD_FAILURE() << why; }

    const Lane &lane() const { return *lane_; }
    std::uint32_t whole = 0;
    bool ended = false;

private:
    std::minstd_rand random_{7};  // NOLINT(cert-msc*)
    std::vector<std::byte> sent_{600'000}, received_{600'000};
    std::uint32_t next_in_ = 0, next_out_ = 0;
    std::shared_ptr<Lane> lane_;
};

TEST_F(WorkersTest, LanesTouchNoMemoryThatWasDetached) {
    asio::ip::tcp::acceptor acceptor(io, {asio::ip::address_v4::loopback(), 0});
    asio::ip::tcp::socket dialled(io);
    dialled.connect(acceptor.local_endpoint());
    Juggler one(acceptor.accept(), workers, choice), other(std::move(dialled), workers, choice);
    unsigned turn = 0;
    run_until([&] {
        if (++turn % 7 == 0) (turn % 2 == 0 ? one : other).give_up_memory();
        return one.ended && other.ended;
    });
    EXPECT_TRUE(one.lane().has_worker() && other.lane().has_worker());
    EXPECT_GT(std::min(one.whole, other.whole), Juggler::kFrames / 4);
}

}  // namespace
}  // namespace pccl::peer
