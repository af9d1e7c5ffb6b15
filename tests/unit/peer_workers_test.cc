// Workers, and the choice to use them.
#include "peer/link/workers.h"

#include <atomic>
#include <future>
#include <stdexcept>
#include <vector>

#include <asio/executor_work_guard.hpp>
#include <gtest/gtest.h>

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

TEST_F(WorkersTest, PreferredWorkerYieldsToALessBusyOne) {
    const auto nothing = [] {};
    EXPECT_EQ(workers.least_busy(3, Workers::kNone), 0U);
    EXPECT_EQ(workers.least_busy(3, 2), 2U);
    give(2, nothing, nothing);
    give(0, nothing, nothing);
    EXPECT_EQ(workers.least_busy(3, 2), 1U);
    give(1, nothing, nothing);
    EXPECT_EQ(workers.least_busy(3, 2), 2U);
}

TEST_F(WorkersTest, JobKeepsItsObjectAndCanBeGivenAgain) {
    const auto job = std::make_shared<Workers::Job>();
    for (int round = 0; round < 3; ++round) {
        auto object = std::make_shared<int>(0);
        const std::weak_ptr<int> watched = object;
        job->work = [number = object.get()] { *number = 1; };
        job->then = [&] { EXPECT_EQ(*watched.lock(), 1); };
        workers.give(0, job, std::move(object));
        workers.await(*job);
        workers.deliver();
        EXPECT_TRUE(watched.expired());
    }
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

}  // namespace
}  // namespace pccl::peer
