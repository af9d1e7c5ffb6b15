// A newcomer's side of catching up (catch_up_notes.h): a worker fetches pieces from all linked members while this peer connects.
//
// The master holds the admission back until the newcomer has been current once. The hold also ends if no member serves, or if the
// newcomer cannot keep up (catch_up_pace.h). Each member has about 0.1 s of requests beyond its round trip, so that little is on
// the wire when its next average begins.
//
// Pieces are written in place: after the first one, the state is a mixture until a synchronization has succeeded. One thread owns
// the follower; the worker runs only inside during().
#pragma once

#include <atomic>
#include <functional>
#include <map>
#include <memory>
#include <optional>
#include <set>

#include "base/join_rule.h"
#include "train/catch_up/catch_up_notes.h"
#include "train/catch_up/catch_up_pace.h"
#include "train/catch_up/link_echo.h"
#include "train/catch_up/piece_choice.h"
#include "train/catch_up/state_pieces.h"
#include "train/run/clock.h"
#include "train/run/worker.h"
#include "train/state/safeguard.h"
#include "wire/fetch_calls.h"

namespace pccl::train {

/// Fetches the members' state in the background while this newcomer waits for its admission, and keeps it up to date.
class StateFollower {
public:
    /// The parts of a trainer that the follower uses. The pointers must outlive the follower, and are NULL if there are no
    /// fragments.
    struct Owner {
        const OuterRule *rule = nullptr;
        /// The outer state. The follower keeps its survey (the cached hashes of its chunks) up to date.
        const OuterState *state = nullptr;
        Safeguard *safeguard = nullptr;
        /// Returns whether the state of members with this run id and mark may replace this peer's, or nullopt if that is not
        /// known yet. If the function is empty, any state may.
        std::function<std::optional<JoinDecision>(Lineage, std::uint64_t)> decide{};
        /// Aborts the attempt to join. If it is set, a peer whose link is too slow to help does not join.
        std::function<void()> abort_join{};
        /// Whether an echo must test the link before the members pause their averages for this peer. It needs `abort_join`.
        bool measures_first = false;
    };

    StateFollower(wire::FetchCalls &calls, Clock &clock, std::unique_ptr<Worker> worker, StatePieces pieces, const Owner &owner);

    /// Fetches while `connect` runs, and returns its outcome. Pieces of an earlier call are kept.
    Status during(const std::function<Status()> &connect);

    /// Returns the name of the first region that the follower has overwritten, or "" if there is none.
    const std::string &first_written() const { return first_written_; }
    /// Returns whether a member that has served this follower is still linked.
    bool has_server() const;
    std::uint64_t received_bytes() const { return received_; }
    std::uint64_t sent_bytes() const { return sent_; }

private:
    struct Request {
        Clock::Time sent;
        /// The expected size of the answer in bytes.
        std::size_t cost = 0;
    };
    /// A linked peer from which pieces can be requested: a member, or another newcomer (a *fellow*).
    struct Source {
        enum class State : std::uint8_t { unknown, fellow, closed, busy, open } state = State::unknown;
        std::uint32_t link = 0;
        std::uint64_t mark = 0;
        /// The time at which this peer was asked for its mark. It is empty once the answer has come.
        std::optional<Clock::Time> polled;
        Clock::Time next_poll;
        Clock::Time::duration round_trip = Clock::Time::duration::max();
        std::map<std::size_t, Request> requests;
        /// The sum of the costs of the open requests.
        std::size_t in_flight = 0;
        /// The sum of costs up to which further requests are sent.
        std::size_t window = 0;
        /// The time at which its last piece came, or at which the first of its open requests was sent.
        Clock::Time answered;
        /// The decaying sum of the sizes of its recent pieces.
        double bytes = 0.0;
        /// The decaying sum of the times that those pieces have taken.
        double seconds = 0.0;
        /// Another newcomer that has failed to deliver gets no requests until this time.
        Clock::Time shunned_until;

        double bytes_per_s() const { return seconds > 0.0 ? bytes / seconds : 0.0; }
    };

    void work();
    void begin_measurement();
    void restart_rate();
    double bytes_per_s() const;
    double sharers() const;
    void measure_link(Clock::Time now);
    void end_echo(Clock::Time now);
    bool is_far_slower() const;
    bool falls_behind() const;
    void give_up(Clock::Time now);
    void look_at_sources(Clock::Time now);
    std::optional<JoinDecision> decision_on(const CatchUpAnswer &head) const;
    void withdraw(PeerId id, Source &source);
    Clock::Time::duration poll_interval(const Source &source) const;
    void end_poll(Source &source);
    void send(PeerId to, std::uint64_t piece);
    void request_pieces(Clock::Time now);
    void take_answer(const wire::FetchNote &note);
    void take_piece(Source &source, const CatchUpAnswer &head, std::span<const std::byte> rest);
    void follow_news(const CatchUpAnswer &head);
    void follow_mark(const CatchUpAnswer &head);
    void list_missing();
    void adapt_window(Source &source, const Request &request) const;
    std::uint64_t store(const CatchUpAnswer &head, std::span<const std::byte> rest);
    bool is_constant(std::size_t piece) const { return piece >= pieces_.first_of(pieces_.fragments()); }
    bool has(std::size_t piece) const { return marks_[piece] != kNoMark && (is_constant(piece) || marks_[piece] == mark_); }
    bool is_current() const { return mark_ != kNoMark && choice_.is_complete(); }
    PieceChoice::State state_of(std::size_t piece) const;
    bool is_unserved(Clock::Time now);
    void report(Clock::Time now);

    // These functions exchange pieces with other newcomers. They are defined in state_fellows.cc.
    void serve_fellows();
    std::vector<std::byte> answer_fellow(const wire::FetchNote &note);
    void take_stock(PeerId id, Source &source, const CatchUpAnswer &head, std::span<const std::byte> stock);
    double bytes_per_s_of(bool fellows) const;
    /// Returns the time within which another newcomer must deliver a piece.
    Clock::Time::duration patience() const;
    bool leaves_to_fellows(Clock::Time now) const;

    wire::FetchCalls &calls_;
    Clock &clock_;
    const StatePieces pieces_;
    const Owner owner_;
    std::atomic<bool> stop_{false};

    /// For each piece, the mark (version) of this peer's content, or kNoMark.
    std::vector<std::uint64_t> marks_;
    std::string first_written_;
    std::set<PeerId> servers_;
    std::uint64_t received_ = 0;
    std::uint64_t sent_ = 0;
    /// The total time during which requests were open.
    Clock::Time::duration all_receiving_{};

    // The following fields describe one attempt to connect.
    std::map<PeerId, Source> sources_;
    PieceChoice choice_;
    /// The last answer of a member that serves this peer.
    CatchUpAnswer members_;
    /// The seed for the order of the requests. It is 0 until this peer has met another newcomer.
    std::uint64_t order_seed_ = 0;
    /// The time of the last request, not counting those to a member for a piece that other newcomers have.
    Clock::Time shared_at_;
    std::set<std::size_t> requested_;
    /// The highest version number ("mark") of the state among the members that serve it. Only those that have it are asked.
    std::uint64_t mark_ = kNoMark;
    /// The last mark at which this peer had all pieces.
    std::uint64_t current_at_ = kNoMark;
    /// The size of a piece's part of an average, divided by the size of the piece.
    double step_share_ = 1.0;
    CatchUpAsk::Phase phase_ = CatchUpAsk::fetching;
    std::optional<CatchUpPace> pace_;
    Status refusal_;
    enum class Link : std::uint8_t { trusted, doubted, too_slow } link_ = Link::trusted;
    LinkEcho echo_;
    double echo_bytes_per_s_ = 0.0;
    /// The value of MembersNews::least_bytes_per_s, once a member has answered.
    std::optional<double> least_bytes_per_s_;
    /// The total duration of the measurements that have found this peer's link far too slow.
    Clock::Time::duration slow_for_{};
    /// The time during which requests were open since `behind_since_`.
    Clock::Time::duration receiving_{};
    /// The start of the present measurement of the bandwidth. It restarts at the first new mark after this peer was up to date.
    Clock::Time behind_since_;
    /// The value of FetchCalls::arrived_bytes() at `behind_since_`.
    std::uint64_t arrived_before_ = 0;
    /// The bandwidth needed to follow the members' averages: the last CatchUpAnswer::averages_per_s.
    std::uint64_t needed_per_s_ = 0;
    std::optional<Clock::Time> unanswered_since_;
    Clock::Time next_report_;
    std::uint64_t arrived_at_start_ = 0;
    std::vector<float> content_;
    std::vector<float> gradient_;

    const std::unique_ptr<Worker> worker_;
};

}  // namespace pccl::train
