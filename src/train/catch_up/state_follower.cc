// See train/catch_up/state_follower.h.
#include "train/catch_up/state_follower.h"

#include <pccl/extend.h>

#include <algorithm>

#include "base/units.h"
#include "kernel/hash.h"
#include "train/average/stored_average.h"
#include "train/simd/bytes.h"

namespace pccl::train {
namespace {

constexpr std::chrono::milliseconds kPollInterval{20}, kNewcomerPollInterval{100}, kReportInterval{250}, kQueueTime{100};
/// A member that does not report its mark for this time gets no requests, and its pieces are requested from others.
constexpr std::chrono::seconds kSourceSilence{3};
constexpr std::chrono::seconds kRequestLost{60}, kLongStall{3};
/// A link must be far slower for this time before a refusal. A member survives an outage of 10 s, and a newcomer must too.
constexpr std::chrono::seconds kSlowBeforeRefusal{12};
/// The linked peers may all be newcomers.
constexpr std::chrono::seconds kNoMemberAnswers{10};
constexpr std::size_t kMostRequests = 256;  // to one member
/// The answers on their way take at most this part of the state's memory.
constexpr std::uint64_t kStatePerWindow = 64;
constexpr std::uint64_t kLargestWindow = std::uint64_t{128} << 20U;
/// For a peer that is refused if it is slow. With a smaller window, a long round trip would look like a slow link.
constexpr std::uint64_t kWindowBeforeRefusal = std::uint64_t{4} << 20U;

}  // namespace

StateFollower::StateFollower(wire::FetchCalls &calls, Clock &clock, std::unique_ptr<Worker> worker, StatePieces pieces,
                             const Owner &owner)
    : calls_(calls), clock_(clock), pieces_(std::move(pieces)), owner_(owner), marks_(pieces_.count(), kNoMark),
      worker_(std::move(worker)) {}

Status StateFollower::during(const std::function<Status()> &connect) {
    sources_.clear();
    requested_.clear();
    mark_ = current_at_ = kNoMark;
    phase_ = owner_.measures_first ? CatchUpAsk::measuring : CatchUpAsk::fetching;
    link_ = Link::trusted;
    echo_.cancel();
    echo_bytes_per_s_ = 0.0;
    least_bytes_per_s_.reset();
    begin_measurement();
    refusal_ = {};
    choice_ = {};
    slow_for_ = {};
    order_seed_ = 0;
    unanswered_since_.reset();
    stop_ = false;
    arrived_at_start_ = calls_.arrived_bytes();
    calls_.hold_admission(true, 0, pieces_.total_bytes());
    calls_.serve(wire::ServerKind::trainer, true);
    worker_->begin([this] { work(); });
    const auto stop = [this](Worker *worker) {
        stop_ = true;
        worker->drop([] {}, kPollInterval);
        calls_.serve(wire::ServerKind::trainer, false);
        calls_.hold_admission(false, 0, 0);
    };
    std::unique_ptr<Worker, decltype(stop)> stopping(worker_.get(), stop);
    Status outcome = connect();
    stopping.reset();
    return outcome || refusal_ ? outcome : refusal_;
}

bool StateFollower::has_server() const {
    return std::ranges::any_of(calls_.linked(), [&](const auto &entry) { return servers_.contains(entry.first); });
}

/// Unless this peer receives, it asks for its admission with its state whole. A member without a lineage has no state yet.
std::optional<JoinDecision> StateFollower::decision_on(const CatchUpAnswer &head) const {
    if (!owner_.decide || (head.kind == CatchUpAnswer::busy && head.lineage == 0)) return JoinDecision::receives;
    return owner_.decide({static_cast<std::uint32_t>(head.lineage), head.founding}, head.mark);
}

void StateFollower::work() {
    for (Clock::Time now = clock_.now(); !stop_ && !is_unserved(now) && !falls_behind(); now = clock_.now()) {
        measure_link(now);
        look_at_sources(now);
        if (phase_ != CatchUpAsk::measuring) request_pieces(now);
        wire::FetchNote note;
        if (calls_.next_answer(kPollInterval.count() / 2, note)) take_answer(note);
        serve_fellows();
        // A longer turn of this loop was a stop of the process, which says nothing about its link.
        const auto turn = std::min<Clock::Time::duration>(clock_.now() - now, kReportInterval) * (requested_.empty() ? 0 : 1);
        receiving_ += turn;
        all_receiving_ += turn;
        if (falls_behind() && is_far_slower() && (slow_for_ += receiving_) < kSlowBeforeRefusal) begin_measurement();
        report(now);
    }
    const bool gives_up = falls_behind();
    phase_ = CatchUpAsk::stopped;
    calls_.serve(wire::ServerKind::trainer, false);
    for (const auto &[id, source] : sources_)
        send(id, kNoPiece);
    if (!stop_ && gives_up) return give_up(clock_.now());
    calls_.hold_admission(false, 0, 0);
}

void StateFollower::begin_measurement() {
    pace_.emplace(pieces_.fragments() * (owner_.abort_join ? 2 : 1));  // such members lengthen their rounds first
    restart_rate();
}

void StateFollower::restart_rate() {
    behind_since_ = clock_.now();
    receiving_ = {};
    arrived_before_ = calls_.arrived_bytes();
}

/// While it has had open requests.
double StateFollower::bytes_per_s() const {
    return static_cast<double>(calls_.arrived_bytes() - arrived_before_) / std::max(seconds_of(receiving_), 1e-6);
}

/// The fellows share the members' links.
double StateFollower::sharers() const {
    const auto others =
        std::ranges::count_if(sources_, [](const auto &entry) { return entry.second.state < Source::State::busy; });
    return std::max(1.0, static_cast<double>(1 + others) / std::max(members_.news.members, 1U));
}

/// The needed rate grows with the members, so the test can come in the middle of the fetch.
void StateFollower::measure_link(Clock::Time now) {
    if (!owner_.measures_first || phase_ == CatchUpAsk::ready || !least_bytes_per_s_) return;
    if (echo_.is_open() && now - echo_.sent_at() > kSlowBeforeRefusal) end_echo(now);
    const double fetched_per_s = static_cast<double>(received_) / std::max(seconds_of(all_receiving_), 0.5);
    const bool passes = !echo_.is_open() && sharers() * std::max(echo_bytes_per_s_, fetched_per_s) >= *least_bytes_per_s_;
    if (std::exchange(phase_, passes ? CatchUpAsk::fetching : CatchUpAsk::measuring) != phase_) begin_measurement();
    if (passes || link_ == Link::too_slow || echo_.is_open() || !requested_.empty()) return;
    std::vector<PeerId> members;
    auto round_trip = Clock::Time::duration::max();
    for (const auto &[id, source] : sources_) {
        if (source.state < Source::State::busy) continue;
        members.push_back(id);
        round_trip = std::min(round_trip, source.round_trip);
    }
    if (members.empty()) return;
    std::rotate(members.begin(), members.begin() + static_cast<std::ptrdiff_t>(members_.asker % members.size()), members.end());
    echo_.send(calls_, members, LinkEcho::bytes_for(*least_bytes_per_s_ / sharers(), seconds_of(round_trip)), now);
}

/// One slow echo can be an outage.
void StateFollower::end_echo(Clock::Time now) {
    echo_.cancel();
    echo_bytes_per_s_ = std::max(echo_bytes_per_s_, echo_.bytes_per_s(now));
    if (sharers() * echo_bytes_per_s_ < least_bytes_per_s_) link_ = link_ == Link::trusted ? Link::doubted : Link::too_slow;
}

/// A fetch uses the link less well than an echo.
bool StateFollower::is_far_slower() const {
    if (!owner_.abort_join || receiving_ <= kLongStall) return false;
    const bool takes_long = static_cast<double>(pieces_.total_bytes()) > bytes_per_s() * kLongStall.count();
    return takes_long && 1.5 * sharers() * bytes_per_s() < least_bytes_per_s_;
}

bool StateFollower::falls_behind() const {
    if (link_ == Link::too_slow || phase_ == CatchUpAsk::measuring) return link_ == Link::too_slow;
    if (slow_for_.count() != 0 && receiving_ <= kLongStall) return false;  // the members must not wait for a link in doubt
    return pace_->falls_behind() || (is_far_slower() && 2.0 * bytes_per_s() < static_cast<double>(needed_per_s_));
}

void StateFollower::give_up(Clock::Time now) {
    const double seconds = std::max(std::chrono::duration<double>(now - behind_since_).count(), 1e-6);
    const double rate = static_cast<double>(calls_.arrived_bytes() - arrived_before_) / seconds;
    if (link_ == Link::too_slow || is_far_slower()) {
        refusal_ = Error{pcclInvalidUsage,
                         "this machine cannot help, and has not joined: it receives " +
                             rate_text(link_ == Link::too_slow ? echo_bytes_per_s_ : bytes_per_s()) + ", and with less than " +
                             rate_text(least_bytes_per_s_.value_or(0.0)) + " it would slow the run. Use a faster connection",
                         ErrorReason::too_slow};
        for (; !stop_; clock_.pause(kPollInterval))
            owner_.abort_join();
        return;
    }
    pcclLogWarning(("this peer cannot catch up in the background: it receives " + rate_text(rate) +
                    " in the time between the members' averages, and following them takes " +
                    rate_text(static_cast<double>(needed_per_s_)) +
                    ". If the master admits it, the members will wait while it receives the state. Longer rounds or quantization "
                    "avoid that")
                       .c_str());
    calls_.fall_behind(static_cast<std::uint64_t>(rate), needed_per_s_);
}

/// True if the members do not serve, or if none answers.
bool StateFollower::is_unserved(Clock::Time now) {
    const auto is_at_least = [&](Source::State state) {
        return std::ranges::any_of(sources_, [&](const auto &entry) { return entry.second.state >= state; });
    };
    if (sources_.empty() || is_at_least(Source::State::busy)) {
        unanswered_since_.reset();
        return false;
    }
    if (!unanswered_since_) unanswered_since_ = now;
    return is_at_least(Source::State::closed) || now - unanswered_since_.value_or(now) > kNoMemberAnswers;
}

void StateFollower::look_at_sources(Clock::Time now) {
    const auto linked = calls_.linked();
    for (auto entry = sources_.begin(); entry != sources_.end();) {
        const bool stays = linked.contains(entry->first) && linked.at(entry->first) == entry->second.link;
        if (!stays) withdraw(entry->first, entry->second);
        entry = stays ? std::next(entry) : sources_.erase(entry);
    }
    for (const auto &[id, link] : linked) {
        Source &source = sources_[id];
        source.link = link;
        const bool is_silent = now - source.polled.value_or(now) > kSourceSilence;
        if (source.state == Source::State::fellow && !source.requests.empty() && now - source.answered > 2 * patience()) {
            withdraw(id, source);
            source.shunned_until = now + 8 * patience();
        }
        if (is_silent ||
            std::ranges::any_of(source.requests, [&](const auto &sent) { return now - sent.second.sent > kRequestLost; })) {
            withdraw(id, source);
            source.state = Source::State::unknown;
            source.polled.reset();
        }
        if (source.polled || now < source.next_poll) continue;
        source.polled = now;
        source.next_poll = now + poll_interval(source);
        send(id, kNoPiece);
    }
}

/// Polls must not fill a thin link. The answers of a member to open requests have its mark too.
Clock::Time::duration StateFollower::poll_interval(const Source &source) const {
    constexpr double kBytesPerPoll = 8192.0;
    if (source.state == Source::State::open && !source.requests.empty()) return kReportInterval;
    const double rate = std::max(bytes_per_s_of(false) + bytes_per_s_of(true), 1.0);
    const double bytes =
        kBytesPerPoll + (source.state == Source::State::fellow ? 8.0 * static_cast<double>(pieces_.count()) : 0.0);
    const double seconds = received_ != 0 ? std::min(static_cast<double>(sources_.size()) * bytes / rate, 0.1) : 0.0;
    return std::max<Clock::Time::duration>(kPollInterval, duration_of(seconds));
}

/// Among many sources, about one poll is in flight. A full link delays the answers, and so gets fewer polls.
void StateFollower::end_poll(Source &source) {
    constexpr std::size_t kFewSources = 7;
    const Clock::Time now = clock_.now();
    if (!source.polled) return;
    const auto taken = now - *source.polled;
    source.polled.reset();
    source.round_trip = std::min(source.round_trip, taken);
    if (sources_.size() <= kFewSources) return;
    const double pause_s = static_cast<double>(sources_.size() - kFewSources) * seconds_of(taken + kPollInterval);
    source.next_poll =
        std::max(source.next_poll, now + duration_of(std::min(pause_s, source.state < Source::State::busy ? 4.0 : 1.0)));
}

/// Its requests go to other members. Answers that still arrive are dropped.
void StateFollower::withdraw(PeerId id, Source &source) {
    choice_.set_stock(id, {});
    for (const auto &[piece, request] : std::exchange(source.requests, {})) {
        requested_.erase(piece);
        choice_.settle(piece, state_of(piece));
    }
    source.in_flight = source.window = 0;
}

void StateFollower::send(PeerId to, std::uint64_t piece) {
    CatchUpAsk ask{.schema = pieces_.schema(),
                   .piece = piece,
                   .current_at = current_at_,
                   .phase = phase_,
                   .bytes_per_s = static_cast<std::uint64_t>(echo_bytes_per_s_)};
    if (piece != kNoPiece) {
        const std::span<const std::byte> content = pieces_.read(pieces_.at(piece), content_);
        ask.checksum = kernel::checksum(content.data(), content.size());
        ask.mark = marks_[piece];
    }
    std::vector<std::byte> note;
    append(note, ask);
    calls_.ask(to, std::move(note));
}

void StateFollower::request_pieces(Clock::Time now) {
    const bool leaves = leaves_to_fellows(now);
    for (bool sent = true; sent;) {
        sent = false;
        for (auto &[id, source] : sources_) {
            const bool has_room = source.in_flight <= std::max(source.window, pieces_.piece_bytes());
            const bool is_fellow = source.state == Source::State::fellow;
            if ((!is_fellow && source.state != Source::State::open) || source.mark != mark_ || !has_room) continue;
            if (source.requests.size() >= kMostRequests) continue;
            std::optional<std::size_t> next = is_fellow ? choice_.for_fellow(id) : choice_.for_member(true);
            if (next) shared_at_ = now;
            if (!next && !is_fellow && !leaves) next = choice_.for_member(false);
            if (!next) continue;
            const std::size_t piece = *next;
            if (source.requests.empty()) source.answered = now;
            const double share = marks_[piece] == kNoMark ? 1.0 : step_share_;
            const auto cost =
                static_cast<std::size_t>(share * static_cast<double>(pieces_.at(piece).size)) + sizeof(CatchUpAnswer);
            source.requests[piece] = {now, cost};
            source.in_flight += cost;
            requested_.insert(piece);
            send(id, piece);
            sent = true;
        }
    }
}

void StateFollower::take_answer(const wire::FetchNote &note) {
    const auto found = sources_.find(note.from);
    if (found == sources_.end()) return;
    Source &source = found->second;
    std::span<const std::byte> rest = note.bytes();
    if (rest.size() == wire::kNoMemberAnswerBytes) {  // it can found the run at any moment
        if (source.state == Source::State::fellow) {
            withdraw(note.from, source);
            source.state = Source::State::unknown;
        }
        source.next_poll = clock_.now() + kNewcomerPollInterval;
        return end_poll(source);
    }
    CatchUpAnswer head;
    const bool is_valid = take(rest, head) && head.mark != kNoMark;
    if (is_valid && head.kind == CatchUpAnswer::stock) return take_stock(note.from, source, head, rest);
    if (is_valid && head.asker == 0) {
        if (head.founding != members_.founding) head.kind = CatchUpAnswer::busy;
        return take_piece(source, head, rest);
    }
    const std::optional<JoinDecision> decision = is_valid ? decision_on(head) : JoinDecision::is_refused;
    if (source.state == Source::State::fellow) {  // it has been admitted
        withdraw(note.from, source);
        source.state = Source::State::unknown;
    }
    if (decision != JoinDecision::receives) {
        withdraw(note.from, source);
        source.state = decision ? Source::State::closed : Source::State::unknown;
        source.polled.reset();
        return;
    }
    servers_.insert(note.from);
    least_bytes_per_s_ = head.news.least_bytes_per_s;
    if (head.piece == kEcho && echo_.completes(rest)) end_echo(clock_.now());
    follow_news(head);
    if (head.averages_per_s != 0) needed_per_s_ = head.averages_per_s;
    if (head.piece == kNoPiece && source.polled) {
        end_poll(source);
        source.state = head.kind == CatchUpAnswer::busy ? Source::State::busy : Source::State::open;
        source.mark = head.mark;
        return follow_mark(head);
    }
    if (!source.requests.contains(head.piece)) return;
    if (head.kind == CatchUpAnswer::busy) source.state = Source::State::busy;
    take_piece(source, head, rest);
    if (source.requests.empty()) source.next_poll = std::min(source.next_poll, clock_.now() + poll_interval(source));
    if (head.mark > source.mark) {
        source.mark = head.mark;
        follow_mark(head);
    }
}

void StateFollower::take_piece(Source &source, const CatchUpAnswer &head, std::span<const std::byte> rest) {
    constexpr double kFading = 0.9;
    const auto request = source.requests.extract(head.piece);
    if (!request) return;
    source.in_flight -= request.mapped().cost;
    if (head.kind != CatchUpAnswer::busy) {
        const Clock::Time now = clock_.now();
        source.bytes = kFading * source.bytes + static_cast<double>(rest.size());
        source.seconds = kFading * source.seconds + seconds_of(now - std::exchange(source.answered, now));
        adapt_window(source, request.mapped());
        received_ += rest.size();
        pace_->received(rest.size());
        const bool fits = is_constant(head.piece) || head.news.drops_momentum == members_.news.drops_momentum;
        marks_[head.piece] = fits ? store(head, rest) : kNoMark;
    }
    requested_.erase(head.piece);
    choice_.settle(head.piece, state_of(head.piece));
}

/// Pieces with a momentum and those without one belong to different states.
void StateFollower::follow_news(const CatchUpAnswer &head) {
    if (mark_ != kNoMark && (head.kind == CatchUpAnswer::busy || (head.mark < mark_ && head.founding == members_.founding)))
        return;
    if (std::exchange(members_, head).news.drops_momentum == head.news.drops_momentum) return;
    std::fill_n(marks_.begin(), pieces_.first_of(pieces_.fragments()), kNoMark);
    list_missing();
}

void StateFollower::adapt_window(Source &source, const Request &request) const {
    if (clock_.now() - request.sent - kQueueTime > source.round_trip) {
        source.window -= std::min(source.window, request.cost / 2);
        return;
    }
    const std::uint64_t least = owner_.abort_join ? kWindowBeforeRefusal : 0;
    const std::uint64_t most = std::clamp(pieces_.total_bytes() / kStatePerWindow, least, kLargestWindow) / sources_.size();
    source.window = std::min<std::uint64_t>(source.window + request.cost, most);
}

/// Returns the mark that the piece has afterwards.
std::uint64_t StateFollower::store(const CatchUpAnswer &head, std::span<const std::byte> rest) {
    const StatePieces::Piece piece = pieces_.at(head.piece);
    if (owner_.safeguard) owner_.safeguard->keep();  // also for equal pieces, or the members would wait for the copy later
    if (head.kind == CatchUpAnswer::same) return head.mark;
    if (head.kind == CatchUpAnswer::step) {
        if (!owner_.rule || is_constant(head.piece)) return kNoMark;
        gradient_.resize(piece.bytes / sizeof(float));
        if (!StoredAverage::decode(rest, piece.offset / sizeof(float), gradient_)) return kNoMark;
        rest = pieces_.read(piece, content_);
        StatePieces::step(*owner_.rule, piece, content_, gradient_.data(), owner_.rule->unpack(head.factors));
        if (head.news.drops_momentum != 0) StatePieces::clear_momentum(piece, content_);
    } else if (rest.size() == piece.bytes && piece.size != piece.bytes) {
        content_.assign(piece.size / sizeof(float), 0.0F);
        std::memcpy(content_.data(), rest.data(), rest.size());
        rest = std::as_bytes(std::span(content_));
    }
    if (rest.size() != piece.size || kernel::checksum(rest.data(), rest.size()) != head.checksum) return kNoMark;
    if (first_written_.empty()) first_written_ = pieces_.name_of(piece);
    if (owner_.safeguard)
        owner_.safeguard->overwrite(is_constant(head.piece) ? piece.region - pieces_.fragments() : Safeguard::kOuter);
    if (owner_.state && !is_constant(head.piece)) owner_.state->begin_change();
    if (!pieces_.write(piece, rest)) stop_ = true;  // the synchronization will report the failure of the device
    return head.mark;
}

/// The newest mark of any member counts. Members that have an older one get no requests.
void StateFollower::follow_mark(const CatchUpAnswer &head) {
    std::uint64_t newest = 0;
    for (const auto &[id, source] : sources_)
        newest = source.state >= Source::State::busy ? std::max(newest, source.mark) : newest;
    if (newest == mark_) return;
    const bool has_change = head.mark == newest && head.changed < pieces_.fragments();
    const std::size_t begin = has_change ? pieces_.first_of(head.changed) : 0;
    const std::size_t end = pieces_.first_of(has_change ? head.changed + 1 : pieces_.fragments());
    std::uint64_t current = 0, changed = 0;
    for (std::size_t i = 0; i < marks_.size(); ++i) {
        const std::size_t size = pieces_.at(i).size;
        const bool is_changed = i >= begin && i < end;
        current += has(i) ? size : 0;
        changed += is_changed ? size : 0;
        if (!is_changed && has(i) && newest == mark_ + 1) marks_[i] = newest;
    }
    if (has_change) step_share_ = std::min(static_cast<double>(head.average_bytes) / static_cast<double>(changed), 1.0);
    if (mark_ == kNoMark || is_current()) restart_rate();
    if (mark_ != kNoMark) pace_->advanced(newest > mark_ ? newest - mark_ : 1, head.average_bytes, current, is_current());
    mark_ = newest;
    list_missing();
}

PieceChoice::State StateFollower::state_of(std::size_t piece) const {
    using State = PieceChoice::State;
    if (requested_.contains(piece)) return State::requested;
    if (has(piece)) return State::current;
    return marks_[piece] != kNoMark && marks_[piece] + pieces_.fragments() >= mark_ ? State::behind : State::missing;
}

void StateFollower::list_missing() {
    std::vector<PieceChoice::State> states;
    states.reserve(marks_.size());
    for (std::size_t i = 0; i < marks_.size(); ++i)
        states.push_back(state_of(i));
    choice_.reset(std::move(states), pieces_.first_of(pieces_.fragments()), order_seed_);
}

/// The members learn that this peer is current before the master does, so that they can postpone the admission if that changes.
void StateFollower::report(Clock::Time now) {
    if (is_current() && current_at_ != mark_) {
        if (owner_.state) owner_.state->take_survey();  // otherwise the members would wait for its hashes
        current_at_ = mark_;
        phase_ = CatchUpAsk::ready;
        for (const auto &[id, source] : sources_)
            send(id, kNoPiece);
        return calls_.hold_admission(false, pieces_.total_bytes(), pieces_.total_bytes());
    }
    if (phase_ != CatchUpAsk::fetching || now < next_report_) return;
    next_report_ = now + kReportInterval;
    std::uint64_t held = 0;
    for (std::size_t i = 0; i < marks_.size(); ++i)
        held += marks_[i] != kNoMark ? pieces_.at(i).size : 0;
    // A slow link delivers all requested pieces side by side, so none is whole for a long time.
    std::uint64_t requested = 0;
    for (const std::size_t i : requested_)
        requested += marks_[i] == kNoMark ? pieces_.at(i).size : 0;
    calls_.hold_admission(true, std::clamp(calls_.arrived_bytes() - arrived_at_start_, held, held + requested),
                          pieces_.total_bytes());
}

}  // namespace pccl::train
