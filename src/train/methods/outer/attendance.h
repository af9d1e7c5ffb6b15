// Which programs have come to the end of a round, and what this peer does when its own program is late.
//
// A program that has come to the end of a round tells the other peers. Once a quorum of them has come, the round is over: other
// programs end it at their next step. If a program makes no step within the grace period, this object makes the round without it
// (`stand_in`), so that the others do not wait.
//
// An island is late as a whole. Its processes meet at every step, and each names its Presence. The worker goes to a meeting in
// place of a program that is late. It also goes after a second without a meeting, so that no process waits there for a program
// that in turn waits for this process.
//
// Guarantee: calls of the program and rounds without it exclude each other. A program's call waits for a round that has begun
// without it. The program's thread calls everything here, except for `stand_in`, which runs on a worker.
#pragma once

#include <atomic>
#include <chrono>
#include <cstdint>
#include <deque>
#include <functional>
#include <map>
#include <memory>
#include <optional>
#include <thread>

#include "train/run/collectives.h"

namespace pccl::train {

class Attendance {
public:
    /// Rounds are counted modulo 256. A member is ahead of another one by at most its averages in flight.
    using Round = std::uint8_t;

    struct Options {
        std::uint32_t quorum = 1;
        std::chrono::milliseconds grace{0};
        std::uint64_t tag = 0;
        bool island = false;
        std::function<void()> tend{};  ///< the worker calls it repeatedly between the program's calls; or empty
        bool relays = false;  ///< with a quorum of one: in a large group, an arrival spreads along the tree of base/grid.h
    };
    /// The state of a program. That of an island is the smallest of its processes.
    enum class Presence : std::uint64_t {
        late = 1,  ///< the round must be made without it
        training,  ///< it is between two steps
        stepping,  ///< it makes a step that follows its own schedule
        called,    ///< it makes a step that can take up rounds made without it
        over,      ///< as `called`, and a quorum has come to the end of its round
    };
    /// Goes to a meeting in place of the program, and makes the present round without it if it is late. Returns the round that it
    /// is in afterwards. Empty: this peer is out of the run.
    using StandIn = std::function<std::optional<Round>(Presence)>;

    Attendance(Collectives &collectives, Options options, StandIn stand_in);
    ~Attendance() { end(); }
    Attendance(const Attendance &) = delete;
    Attendance &operator=(const Attendance &) = delete;

    /// From now on, rounds can be made without the program. Does nothing if that is so already.
    void begin(Round round);
    /// Returns when no round is made without the program, and none will be.
    void end();

    /// A call of the program begins. Waits for the end of a round that is made without it. A signal handler can make a call
    /// within another call of the same thread.
    void enter();
    /// The call ends. `round` is the one that the program is in.
    void leave(Round round);
    /// The program has come to another round within its call.
    void move_to(Round round) { round_ = round; }
    /// Replaces Options::grace. A round does not wait for a program whose `next_step` is expected after that period.
    void expect(Clock::Time next_step, Clock::Time::duration grace) {
        next_step_ = next_step;
        grace_ = grace;
    }
    /// True if a quorum of the other programs has come to the end of this round.
    bool is_over(Round round) const { return over_ == round; }
    /// Tells the other peers that this program has come to the end of the round.
    void arrive(Round round);
    /// The processes of the island have met.
    void met() { met_ = true; }

private:
    enum class User { nobody, program, stand_in };

    void send(Round round, std::uint64_t from, std::deque<std::uint64_t> &posts);
    void watch();
    void discard(std::size_t bytes);
    bool quorum_has_come(Round round);
    void stand_in(Round round, Presence presence);
    void record(std::uint64_t peer, Round round);

    Collectives &collectives_;
    const Options options_;
    const StandIn make_round_;
    std::deque<std::uint64_t> posts_;      ///< messages of arrive() without an outcome yet
    std::atomic<std::thread::id> caller_;  ///< the thread of the program's call
    unsigned nested_ = 0;                  ///< calls of that thread within its call

    std::atomic<User> user_{User::nobody};
    std::atomic<bool> stop_{false}, watching_{false}, met_{false};
    std::atomic<Round> round_{0};      ///< that the program is in
    std::atomic<bool> missed_{false};  ///< the program has made no call since a round without it: the next need not wait for it
    std::atomic<int> over_{-1};        ///< this round, if a quorum has come to its end; -1: not yet
    std::atomic<Clock::Time> next_step_{};
    std::atomic<Clock::Time::duration> grace_{options_.grace};
    std::atomic<int> spread_{-1};  ///< the last round that this peer has sent along the tree
    std::atomic<Clock::Time> spread_at_{};

    // Used by the worker only.
    std::deque<std::uint64_t> relayed_;    ///< as `posts_`
    std::map<std::uint64_t, Round> came_;  ///< by peer: the round to whose end its program has come last
    std::optional<Clock::Time> since_;     ///< when the present round was over

    const std::unique_ptr<Worker> worker_;
};

}  // namespace pccl::train
