// Only one thread runs the event loop: a caller gets the turn while the I/O thread rests, and the I/O thread returns for a task.
#include "peer/loop_turn.h"

#include <gtest/gtest.h>

#include <thread>

namespace pccl::peer {
namespace {

using namespace std::chrono_literals;

/// An I/O thread that rests again and again until the test ends.
class LoopTurnTest : public testing::Test {
protected:
    ~LoopTurnTest() override {
        ending_ = true;
        turn_.task_posted();
        io_.join();
    }
    LoopTurn::Hold borrow() {
        for (;;) {
            if (LoopTurn::Hold hold = turn_.borrow()) return hold;
            std::this_thread::yield();
        }
    }

    LoopTurn turn_;
    std::atomic<bool> ending_{false};
    std::atomic<int> returns_{0};
    int shared_ = 0;  ///< only the holder of the turn uses it
    std::thread io_{[this] {
        LoopTurn::Hold hold = turn_.take();
        while (!ending_) {
            turn_.rest(hold, [] { return false; });
            ++returns_;
            ++shared_;
        }
    }};
};

TEST_F(LoopTurnTest, OneThreadHoldsTheTurn) {
    std::vector<std::thread> callers;
    for (int i = 0; i < 3; ++i) {
        callers.emplace_back([this] {
            for (int n = 0; n < 300; ++n) {
                LoopTurn::Hold hold = borrow();
                ++shared_;
                turn_.give_back(std::move(hold), n % 7 == 0);
            }
        });
    }
    for (auto &caller : callers)
        caller.join();
    const LoopTurn::Hold hold = borrow();
    EXPECT_EQ(shared_, 900 + returns_);
}

TEST_F(LoopTurnTest, CallerDoesNotOvertakeATask) {
    for (int n = 0; n < 300; ++n) {
        LoopTurn::Hold hold = borrow();
        const int before = returns_;
        turn_.task_posted();
        turn_.give_back(std::move(hold), false);
        const LoopTurn::Hold next = turn_.borrow();
        if (next) {
            ASSERT_GT(returns_, before);
        }
    }
}

/// While a caller holds the turn, the rest does not end by itself. The caller then takes the turn again as fast as it can.
TEST_F(LoopTurnTest, IoThreadReturnsForATask) {
    LoopTurn::Hold hold = borrow();
    const int before = returns_;
    turn_.task_posted();
    int borrowed = 0;
    while (returns_ == before && borrowed < 1000) {
        if (hold) turn_.give_back(std::move(hold), false);
        hold = turn_.borrow();
        borrowed += hold && returns_ == before;
    }
    EXPECT_EQ(borrowed, 0);
}

/// A rest gives up the turn, which the waiting thread would take at once.
TEST(LoopTurn, BusyIoThreadDoesNotRest) {
    LoopTurn turn;
    LoopTurn::Hold hold = turn.take();
    std::atomic<bool> started{false}, taken{false};
    std::thread other([&] {
        started = true;
        const LoopTurn::Hold own = turn.take();
        taken = true;
    });
    while (!started)
        std::this_thread::yield();
    for (int n = 0; n < 1000; ++n)
        turn.rest(hold, [] { return true; });
    EXPECT_FALSE(taken);
    hold.unlock();
    other.join();
}

TEST(LoopTurn, CallerGetsNothingWhileTheIoThreadRuns) {
    LoopTurn turn;
    const LoopTurn::Hold hold = turn.take();
    std::thread([&] { EXPECT_FALSE(turn.borrow()); }).join();
}

}  // namespace
}  // namespace pccl::peer
