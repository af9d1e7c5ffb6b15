// A member's side of catching up (catch_up_notes.h): a worker answers newcomers while the program trains.
//
// It keeps no copy of the state. It reads the state itself, and each average from its arrival until its memory is used again. An
// average that has arrived and is not applied yet is applied to a copy of each piece that is sent.
//
// Guarantee: the worker reads neither the state nor an average while the source is paused. No call waits for a newcomer. The
// trainer's thread calls everything, and the averager's thread calls arrived().
#pragma once

#include <atomic>
#include <deque>
#include <map>
#include <memory>
#include <mutex>

#include "base/lineage.h"
#include "train/average/stored_average.h"
#include "train/catch_up/catch_up_notes.h"
#include "train/catch_up/state_pieces.h"
#include "train/run/clock.h"
#include "train/run/worker.h"
#include "wire/fetch_calls.h"

namespace pccl::train {

class StateSource final : public wire::FetchServer {
public:
    /// `rule` NULL: an average holds the new parameters themselves. The arguments must outlive the source.
    StateSource(wire::FetchCalls &calls, wire::ServerKind kind, Clock &clock, std::unique_ptr<Worker> worker, StatePieces pieces,
                const OuterRule *rule);
    ~StateSource() override { serve(false); }
    StateSource(const StateSource &) = delete;
    StateSource &operator=(const StateSource &) = delete;

    /// A newcomer that no member serves asks for its admission at once.
    void serve(bool serves);

    /// Pauses a source while it exists. NULL: does nothing.
    class Pause {
    public:
        explicit Pause(StateSource *source);
        ~Pause();
        Pause(const Pause &) = delete;
        Pause &operator=(const Pause &) = delete;

    private:
        StateSource *source_;
    };

    /// An average will be launched, and the source pauses until it has arrived. `of_all`: it takes the memory of every
    /// fragment's.
    void launching(std::size_t fragment, bool of_all);
    /// `average` NULL: there is none to apply.
    void arrived(std::size_t fragment, const StoredAverage *average, const StepFactors &factors);
    /// The fragment's average is now part of the state. Only while paused, as the next two.
    void applied(std::size_t fragment, const StoredAverage &average, const StepFactors &factors);
    /// The fragment's average will never be applied.
    void dropped(std::size_t fragment);
    /// A synchronization has given all members the state with this mark. With `anew`, the stored averages are dropped.
    void synchronized(Lineage lineage, std::uint64_t mark, bool anew);
    /// The state has another layout. Only while paused, or while it does not serve.
    void replace(StatePieces pieces);
    void relocate(const std::string &name, void *data);

    void publish(const MembersNews &news);
    /// The bytes of the answers since the last call.
    std::uint64_t take_sent_bytes() { return sent_bytes_.exchange(0); }

    bool has_followers();
    /// The measured links of all peers that want to join, and the slowest of those that fetch or 0. Bytes per second.
    std::vector<double> candidates();
    double slowest_follower();
    /// While the program's tensors lack their values, all answers are `busy`.
    void set_filled(bool is_filled) { is_filled_ = is_filled; }
    /// True if all are current, and one of them for the first time.
    bool are_followers_ready();
    bool has_unready_follower();
    /// True if a newcomer that could be admitted is not current.
    bool awaits_follower();

private:
    /// The last average of a fragment.
    struct Step {
        const StoredAverage *average = nullptr;  ///< NULL: not available
        bool pending = false;                    ///< not applied yet
        std::uint64_t mark = 0;                  ///< the first that contains it
        StepFactors factors;
    };
    struct Follower {
        CatchUpAsk last;
        Clock::Time heard;
        std::uint64_t ready_at = kNoMark;
    };

    void work();
    std::vector<std::byte> answer(PeerId from, std::span<const std::byte> note);
    std::vector<std::byte> answer_piece(const CatchUpAsk &ask, CatchUpAnswer head);
    void count(std::size_t fragment, const StoredAverage &average, const StepFactors &factors, bool pending);
    void measure_pace(std::uint64_t average_bytes);
    void forget_absent();

    wire::FetchCalls &calls_;
    const wire::ServerKind kind_;
    Clock &clock_;
    const OuterRule *const rule_;
    std::atomic<bool> serves_{false}, is_filled_{true};
    std::atomic<std::uint64_t> sent_bytes_{0};
    std::vector<float> content_, gradient_;  ///< of the worker

    std::mutex mutex_;  ///< for the members below, and for reading the state
    StatePieces pieces_;
    unsigned pauses_ = 0, in_flight_ = 0;
    CatchUpAnswer latest_;  ///< the mark, and the change that led to it
    std::vector<Step> steps_;
    std::deque<std::pair<Clock::Time, std::uint64_t>> counted_;  ///< the times and sizes of the last averages
    std::map<PeerId, Follower> followers_;
    std::map<PeerId, std::pair<double, Clock::Time>> candidates_;  ///< the rate, and when it was named last

    const std::unique_ptr<Worker> worker_;
};

}  // namespace pccl::train
