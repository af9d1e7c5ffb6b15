// See train/methods/adaptive/rest.h.
#include "train/methods/adaptive/rest.h"

#include <algorithm>

#include "train/simd/bytes.h"

namespace pccl::train {
namespace {

constexpr std::chrono::milliseconds kRestingLook{50};
constexpr std::chrono::seconds kRestingPoll{1}, kUnserved{3};
constexpr double kShortestRestS = 2.0, kLongestRestS = 600.0;

}  // namespace

Rest::Rest(Collectives &collectives, const std::atomic<bool> &interrupted, RestTerms terms, unsigned earlier)
    : collectives_(collectives), calls_(*collectives.fetch_calls()), interrupted_(interrupted), terms_(std::move(terms)),
      patience_(1U << std::min(earlier, 6U)), since_(collectives.clock().now()) {}

/// The master admits it only to a group without members.
Result<Rest::End> Rest::await_end() {
    const std::unique_ptr<Worker> worker = collectives_.worker();
    const auto stop = [this](Worker *running) {
        stop_ = true;
        running->drop([] {}, kRestingLook);
        calls_.hold_admission(false, 0, 0);
    };
    std::unique_ptr<Worker, decltype(stop)> stopping(worker.get(), stop);
    calls_.rest();
    worker->begin([this] { watch(); });
    const Status outcome = collectives_.connect();
    stopping.reset();
    if (outcome && !end_) end_ = end_by_news().value_or(End::is_needed);
    if (outcome) PCCL_TRY(collectives_.disconnect());
    if (outcome.code() == pcclInvalidUsage && !end_) return outcome.error();
    return end_.value_or(End::cut_off);
}

void Rest::watch() {
    Clock &clock = collectives_.clock();
    while (!stop_ && !end_ && !interrupted_) {
        ask(clock.now());
        if (wire::FetchNote note; calls_.next_answer(kRestingLook.count(), note)) take_answer(note);
        end_ = end_by_news();
        if (!end_) end_ = end_by_members(clock.now());
    }
    for (; !stop_; clock.pause(kRestingLook))
        collectives_.abort();
}

/// If the members were lost, this peer can have the last copy of the model.
std::optional<Rest::End> Rest::end_by_news() {
    if (collectives_.leave_requested()) return End::must_leave;
    const RunNews news = collectives_.last_news();
    if (news.order.ends_training()) return End::run_is_over;
    if (news.runs.empty() || news.has_trainers) return std::nullopt;
    return news.is_abandoned ? End::run_is_over : End::is_needed;
}

/// Members that wait for `min_peers` do not serve.
std::optional<Rest::End> Rest::end_by_members(Clock::Time now) const {
    const double rested_s = seconds_of(now - since_);
    if (rested_s > patience_ * kLongestRestS) return End::tries_again;
    if (unserved_since_ && now - *unserved_since_ > kUnserved) return End::is_needed;
    if (rested_s < patience_ * kShortestRestS) return std::nullopt;
    const bool is_told = news_.members == 1 || news_.least_bytes_per_s > 0.0F;
    if (has_recovered_ || (terms_.is_candidate && is_told && bytes_per_s_ >= news_.least_bytes_per_s)) return End::has_recovered;
    if (terms_.gains && news_.average_s > 0.0F && !terms_.gains(news_.average_s)) return End::gains_nothing;
    return std::nullopt;
}

void Rest::ask(Clock::Time now) {
    if ((terms_.bytes == 0 && !terms_.is_candidate) || now < next_poll_) return;
    next_poll_ = now + kRestingPoll;
    std::vector<std::byte> note;
    append(note, CatchUpAsk{.piece = kEcho, .bytes_per_s = static_cast<std::uint64_t>(bytes_per_s_)});
    for (const auto &[id, link] : calls_.linked())
        calls_.ask(id, note);
    const std::vector<PeerId> members = std::exchange(members_, {});
    if (now < next_echo_ || members.empty() || (terms_.is_candidate && news_.least_bytes_per_s == 0.0F)) return;
    echo_.send(calls_, members, terms_.is_candidate ? LinkEcho::bytes_for(news_.least_bytes_per_s, round_trip_s_) : terms_.bytes,
               now);
    next_echo_ = now + std::chrono::minutes(2);
}

void Rest::take_answer(const wire::FetchNote &note) {
    const Clock::Time now = collectives_.clock().now();
    std::span<const std::byte> bytes = note.bytes();
    if (bytes.empty() && !unserved_since_) unserved_since_ = now;
    CatchUpAnswer head;
    if (!take(bytes, head) || head.piece != kEcho) return;
    unserved_since_.reset();
    news_ = head.news;
    if (bytes.empty() && !echo_.is_open()) round_trip_s_ = std::min(round_trip_s_, seconds_of(now + kRestingPoll - next_poll_));
    if (bytes.empty()) return members_.push_back(note.from);
    if (!echo_.completes(bytes)) return;
    bytes_per_s_ = echo_.bytes_per_s(now);
    has_recovered_ = seconds_of(now - echo_.sent_at()) < terms_.recovered_s;
    next_echo_ = now + std::max(4 * (now - echo_.sent_at()), (now - since_) / 8);
}

}  // namespace pccl::train
