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

/// Serves the pieces of this member's state, and their averages, to newcomers that catch up.
class StateSource final : public wire::FetchServer {
public:
    /// If `rule` is NULL, an average holds the new parameters themselves. The arguments must outlive the source.
    StateSource(wire::FetchCalls &calls, wire::ServerKind kind, Clock &clock, std::unique_ptr<Worker> worker, StatePieces pieces,
                const OuterRule *rule);
    ~StateSource() override { serve(false); }
    StateSource(const StateSource &) = delete;
    StateSource &operator=(const StateSource &) = delete;

    /// Starts or stops answering newcomers. A newcomer that no member serves asks for its admission at once.
    void serve(bool serves);

    /// Keeps a source from reading the state while this object exists. It does nothing if the source is NULL.
    class Pause {
    public:
        explicit Pause(StateSource *source);
        ~Pause();
        Pause(const Pause &) = delete;
        Pause &operator=(const Pause &) = delete;

    private:
        StateSource *source_;
    };

    /// Pauses the source until the average that is about to be launched has arrived. `of_all` means that this average reuses the
    /// memory of all fragments' averages.
    void launching(std::size_t fragment, bool of_all);
    /// Ends the pause that launching() has begun. `average` is NULL if there is no average to apply.
    void arrived(std::size_t fragment, const StoredAverage *average, const StepFactors &factors);
    /// Records that the fragment's average is now part of the state. Call it only while the source is paused.
    void applied(std::size_t fragment, const StoredAverage &average, const StepFactors &factors);
    /// Records that the fragment's average will never be applied. Call it only while the source is paused.
    void dropped(std::size_t fragment);
    /// Records that a synchronization has given all members the state with this mark. If `drops_averages` is true, it also drops
    /// the stored averages. Call it only while the source is paused.
    void synchronized(Lineage lineage, std::uint64_t mark, bool drops_averages);
    /// Switches to a state with another layout. Call it only while the source is paused or does not serve.
    void replace(StatePieces pieces);
    void relocate(const std::string &name, void *data);

    void publish(const MembersNews &news);
    /// Returns the bytes that the source has sent in answers since the last call.
    std::uint64_t take_sent_bytes() { return sent_bytes_.exchange(0); }

    bool has_followers();
    /// Returns the measured bandwidths, in bytes per second, of all peers that want to join.
    std::vector<double> candidates();
    /// Returns the lowest measured bandwidth, in bytes per second, of the newcomers that fetch, or 0 if none is known.
    double slowest_follower();
    /// Sets whether the program's tensors have their values. While they do not, all answers are `busy`.
    void set_filled(bool is_filled) { is_filled_ = is_filled; }
    /// Returns whether all newcomers that fetch are up to date, and one of them for the first time.
    bool are_followers_ready();
    bool has_unready_follower();
    /// Returns whether a newcomer that could be admitted is not up to date at the moment.
    bool awaits_follower();

private:
    /// The last average of a fragment.
    struct Step {
        /// The average, or NULL if it is not available.
        const StoredAverage *average = nullptr;
        /// Whether the average has arrived and is not applied yet.
        bool pending = false;
        /// The first mark whose state contains the average.
        std::uint64_t mark = 0;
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
    std::atomic<bool> serves_{false};
    std::atomic<bool> is_filled_{true};
    std::atomic<std::uint64_t> sent_bytes_{0};
    /// The thread that answers newcomers copies the requested piece of the state into this buffer.
    std::vector<float> content_;
    /// The thread that answers newcomers copies the averaged pseudo-gradient of the requested piece into this buffer, in order
    /// to apply the outer step to its copy of that piece.
    std::vector<float> gradient_;

    /// Guards the fields below, and the reading of the state.
    std::mutex mutex_;
    StatePieces pieces_;
    unsigned pauses_ = 0;
    unsigned in_flight_ = 0;
    /// The template for answers. It has the present mark, and the change that led to it.
    CatchUpAnswer latest_;
    std::vector<Step> steps_;
    /// The arrival time and the size of each of the last averages.
    std::deque<std::pair<Clock::Time, std::uint64_t>> counted_;
    std::map<PeerId, Follower> followers_;
    /// For each peer that wants to join, its bandwidth and the time at which it last reported that.
    std::map<PeerId, std::pair<double, Clock::Time>> candidates_;

    const std::unique_ptr<Worker> worker_;
};

}  // namespace pccl::train
