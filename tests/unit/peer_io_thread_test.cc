// Several users share a thread, and can leave it and fail without harm to the others.
#include "peer/io_thread.h"

#include <gtest/gtest.h>

#include <array>
#include <atomic>
#include <new>
#include <stdexcept>
#include <string>
#include <thread>

#include <asio/post.hpp>

namespace pccl::peer {
namespace {

using namespace std::chrono_literals;

struct CountingUser final : IoThread::User {
    void tick() override { ++ticks; }
    bool expects_frame() override { return false; }
    bool idle() const override { return is_idle; }
    void start_over(const char *what) override {
        if (failures_left-- > 0) throw std::bad_alloc();
        reason = what;
        ++restarts;
    }

    std::atomic<int> ticks{0}, restarts{0};
    int failures_left = 0;
    std::atomic<bool> is_idle{true};
    std::string reason;
};

template <class F> void until(F &&condition) {
    const Time end = monotonic_now() + 20s;
    while (!condition()) {
        ASSERT_LT(monotonic_now(), end);
        std::this_thread::sleep_for(1ms);
    }
}

TEST(IoThread, TicksBetweenTasksThatWait) {
    IoThread thread;
    CountingUser user;
    thread.add(user);
    std::atomic<bool> are_all_posted{false};
    std::array<int, 3> ticks_before{};
    thread.post([&] { are_all_posted.wait(false); });
    for (int &seen : ticks_before) {
        thread.post([&] {
            seen = user.ticks;
            std::this_thread::sleep_for(60ms);
        });
    }
    are_all_posted = true;
    are_all_posted.notify_all();
    thread.remove(user);
    EXPECT_LT(ticks_before[0], ticks_before[1]);
    EXPECT_LT(ticks_before[1], ticks_before[2]);
}

TEST(IoThread, JobsOfEndedCallsDoNotStopTheSpinning) {
    IoThread thread;
    CountingUser user;
    user.is_idle = false;
    thread.add(user);
    Workers &workers = Workers::of(thread.loop());
    thread.post([&] {
        const auto job = std::make_shared<Workers::Job>();
        job->work = [] {};
        job->then = [] {};
        workers.give(0, job);
        workers.await(*job);
        workers.deliver();
    });
    thread.post([&] {
        EXPECT_EQ(workers.jobs_since_rest(), 1U) << "the call is still in progress";
        user.is_idle = true;
    });
    thread.post([&] {
        EXPECT_EQ(workers.jobs_since_rest(), 0U);
        EXPECT_FALSE(workers.active());
    });
    thread.remove(user);
}

TEST(IoThread, IsSharedUpToTheLimitOfThreads) {
    const auto first = IoThread::get(2), second = IoThread::get(2);
    EXPECT_NE(first, second);
    const auto third = IoThread::get(2), fourth = IoThread::get(2);
    EXPECT_NE(third, fourth);  // each has the thread with the fewest users
    EXPECT_TRUE(third == first || third == second);
    EXPECT_TRUE(fourth == first || fourth == second);
}

TEST(IoThread, TicksItsUsersUntilTheyLeave) {
    const auto thread = std::make_shared<IoThread>();
    CountingUser staying;
    thread->add(staying);
    {
        CountingUser leaving;
        thread->add(leaving);
        until([&] { return leaving.ticks > 1 && staying.ticks > 1; });
        thread->remove(leaving);
    }
    const int before = staying.ticks;
    until([&] { return staying.ticks > before + 1; });
    thread->remove(staying);
}

TEST(IoThread, RunsWhatAUserHadPostedBeforeItLeft) {
    const auto thread = std::make_shared<IoThread>();
    for (int round = 0; round < 100; ++round) {
        CountingUser user;
        thread->add(user);
        int steps = 0;
        thread->post([&] {
            ++steps;
            asio::post(thread->loop(), [&] { ++steps; });
        });
        thread->remove(user);
        EXPECT_EQ(steps, 2);
    }
}

TEST(IoThread, LetsAllUsersStartOverAfterAnException) {
    const auto thread = std::make_shared<IoThread>();
    CountingUser first, second;
    first.failures_left = 2;
    thread->add(first);
    thread->add(second);
    thread->post([] { throw std::runtime_error("broken on purpose"); });
    until([&] { return first.restarts == 1 && second.restarts == 1; });
    EXPECT_EQ(second.reason, "broken on purpose");
    const int before = first.ticks;
    until([&] { return first.ticks > before + 1; });
    thread->remove(first);
    thread->remove(second);
}

TEST(IoThread, IsRunByACallerOnlyWhileNoUserHasACall) {
    const auto thread = std::make_shared<IoThread>();
    CountingUser waiting, calling;
    thread->add(waiting);
    thread->add(calling);
    const auto runs_here = [&] {
        thread->post([&] { thread->rest(); });
        const auto start = [] {};
        for (const Time end = monotonic_now() + 2ms; monotonic_now() < end;) {  // the thread must wake up first
            std::this_thread::sleep_for(100us);
            if (thread->run_here(IoThread::Stay::briefly, start, [] { return true; })) return true;
        }
        return false;
    };
    until(runs_here);
    waiting.is_idle = false;
    std::this_thread::sleep_for(5ms);
    for (int i = 0; i < 20; ++i)
        EXPECT_FALSE(runs_here());
    thread->remove(waiting);
    thread->remove(calling);
}

}  // namespace
}  // namespace pccl::peer
