// See train/methods/outer/attendance.h.
#include "train/methods/outer/attendance.h"

#include <algorithm>
#include <array>
#include <new>
#include <utility>
#include <vector>

#include "base/grid.h"

namespace pccl::train {
namespace {

constexpr std::size_t kMostCalledDirectly = 24;  // members, which the master links all

/// Time between two looks at whether the worker must end.
constexpr std::chrono::milliseconds kLook{25};
constexpr std::chrono::milliseconds kPause{1};
constexpr std::chrono::seconds kBetweenMeetings{1};

bool is_before(Attendance::Round a, Attendance::Round b) { return static_cast<std::int8_t>(a - b) < 0; }

/// The content of the message for each round. The library reads it until the message has arrived, which can be after the end of
/// the trainer.
constexpr std::array<Attendance::Round, 256> kMessages = [] {
    std::array<Attendance::Round, 256> all{};
    for (std::size_t i = 0; i < all.size(); ++i)
        all[i] = static_cast<Attendance::Round>(i);
    return all;
}();

}  // namespace

Attendance::Attendance(Collectives &collectives, Options options, StandIn stand_in)
    : collectives_(collectives), options_(std::move(options)), make_round_(std::move(stand_in)), worker_(collectives.worker()) {}

void Attendance::begin(Round round) {
    if (watching_) return;
    end();  // a worker that ended with the last membership
    round_ = round;
    stop_ = false;
    watching_ = true;
    worker_->begin([this] { watch(); });
}

void Attendance::end() {
    stop_ = true;
    if (worker_->pending() != 0) worker_->drop([this] { collectives_.abort(); }, 4 * kLook);
    watching_ = false;
    came_.clear();
    since_.reset();
    over_ = -1;
}

void Attendance::enter() {
    if (caller_ == std::this_thread::get_id()) {
        ++nested_;
        return;
    }
    for (User nobody = User::nobody; !user_.compare_exchange_strong(nobody, User::program); nobody = User::nobody)
        collectives_.clock().pause(kPause);
    caller_ = std::this_thread::get_id();
    missed_ = false;
}

void Attendance::leave(Round round) {
    if (nested_ != 0) {
        --nested_;
        return;
    }
    caller_ = std::thread::id();
    round_ = round;
    user_ = User::nobody;
}

void Attendance::arrive(Round round) { send(round, collectives_.self(), posts_); }

/// A lost member can take an arrival with it, so a later repetition passes again.
void Attendance::send(Round round, std::uint64_t from, std::deque<std::uint64_t> &posts) {
    PointToPoint &mail = *collectives_.point_to_point();
    std::erase_if(posts, [&](std::uint64_t post) { return mail.await_post(post, 0).code() != pcclTimeout; });
    std::vector<pcclPeerId_t> members, receivers;
    if (!mail.members(members)) return;  // out of the run: the average will fail
    if (options_.relays) std::ranges::sort(members, {}, number_of);
    const auto rank = static_cast<std::size_t>(std::ranges::find(members, collectives_.self(), number_of) - members.begin());
    if (options_.relays && members.size() > kMostCalledDirectly && rank < members.size()) {
        const Clock::Time now = collectives_.clock().now();
        if (spread_.exchange(round) == round && now - spread_at_.load() < std::chrono::seconds(1)) return;
        spread_at_ = now;
        for (const std::size_t neighbour : Grid(members.size()).neighbours(rank))
            receivers.push_back(members[neighbour]);
    } else if (from == collectives_.self()) {
        receivers = members;
    }
    for (const pcclPeerId_t &member : receivers) {
        std::uint64_t post = 0;
        if (number_of(member) != from && mail.post(member, options_.tag, &kMessages[round], sizeof(Round), PCCL_FOREVER, post))
            posts.push_back(post);
    }
}

/// Ends when this peer is out of the run.
void Attendance::watch() {
    Clock::Time met_at = collectives_.clock().now();
    while (!stop_) {
        Round round = 0;
        pcclMessageInfo_t info{};
        const Status received = collectives_.point_to_point()->receive(options_.tag, &round, sizeof round, kLook.count(), info);
        const pcclResult_t code = received.code();
        if (code == pcclMasterConnectionFailed || code == pcclInvalidUsage) break;
        if (received && options_.relays && collectives_.world() > kMostCalledDirectly)
            send(round, number_of(info.from), relayed_);
        if (received)
            record(number_of(info.from), round);
        else if (code == pcclInvalidArgument)
            discard(info.bytes);
        else if (code != pcclTimeout)
            collectives_.clock().pause(kLook);  // a call was aborted
        round = round_;
        if (over_ != round) since_.reset();
        over_ = quorum_has_come(round) ? round : -1;
        const Clock::Time now = collectives_.clock().now();
        if (!since_) since_ = now;
        if (met_.exchange(false)) met_at = now;
        if (User nobody = User::nobody; options_.tend && user_.compare_exchange_strong(nobody, User::stand_in)) {
            if (!stop_) options_.tend();
            user_ = User::nobody;
        }
        const Clock::Time expected = next_step_;
        if (is_over(round) && ((missed_ && now > expected) || std::max(now, expected) - *since_ >= grace_.load()))
            stand_in(round, Presence::late);
        else if (options_.island && now - met_at >= kBetweenMeetings)
            stand_in(round, Presence::training);
    }
    watching_ = false;
}

/// No trainer sends a message of this size. It would hide those after it.
void Attendance::discard(std::size_t bytes) {
    const std::unique_ptr<std::byte[]> message(new (std::nothrow) std::byte[bytes]);
    if (!message) return collectives_.clock().pause(kLook);
    pcclMessageInfo_t info{};
    static_cast<void>(collectives_.point_to_point()->receive(options_.tag, message.get(), bytes, 0, info));
}

/// Messages can overtake each other.
void Attendance::record(std::uint64_t peer, Round round) {
    Round &last = came_.try_emplace(peer, round).first->second;
    if (is_before(last, round)) last = round;
}

bool Attendance::quorum_has_come(Round round) {
    std::erase_if(came_, [&](const auto &entry) { return is_before(entry.second, round); });
    const std::uint32_t members = collectives_.world();
    return members >= 2 && came_.size() >= std::clamp(options_.quorum, 1U, members - 1);
}

void Attendance::stand_in(Round round, Presence presence) {
    User nobody = User::nobody;
    if (!user_.compare_exchange_strong(nobody, User::stand_in)) return;  // the program is in a call
    if (round == round_ && !stop_) {
        const auto next = make_round_(presence);
        if (next)
            round_ = *next;
        else
            stop_ = true;
        if (next != round) missed_ = true;
    }
    user_ = User::nobody;
}

}  // namespace pccl::train
