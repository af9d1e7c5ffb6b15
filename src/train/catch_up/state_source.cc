// See train/catch_up/state_source.h.
#include "train/catch_up/state_source.h"

#include <algorithm>

#include "kernel/hash.h"
#include "train/simd/bytes.h"

namespace pccl::train {
namespace {

constexpr std::uint32_t kIdleMs = 10'000;
/// A newcomer that has been silent for this time delays no admission.
constexpr std::chrono::seconds kFollowerSilence{10};
constexpr std::size_t kPaceRounds = 3;

}  // namespace

StateSource::StateSource(wire::FetchCalls &calls, wire::ServerKind kind, Clock &clock, std::unique_ptr<Worker> worker,
                         StatePieces pieces, const OuterRule *rule)
    : calls_(calls), kind_(kind), clock_(clock), rule_(rule), pieces_(std::move(pieces)), steps_(pieces_.fragments()),
      worker_(std::move(worker)) {}

void StateSource::serve(bool serves) {
    if (serves_.exchange(serves) == serves) return;
    calls_.serve(kind_, serves);
    if (serves) return worker_->begin([this] { work(); });
    worker_->drop([] {}, std::chrono::milliseconds(10));
    followers_.clear();
}

StateSource::Pause::Pause(StateSource *source) : source_(source) {
    if (!source_) return;
    const std::lock_guard lock(source_->mutex_);
    ++source_->pauses_;
}

StateSource::Pause::~Pause() {
    if (!source_) return;
    const std::lock_guard lock(source_->mutex_);
    --source_->pauses_;
}

void StateSource::launching(std::size_t fragment, bool of_all) {
    const std::lock_guard lock(mutex_);
    ++in_flight_;
    for (std::size_t i = 0; i < steps_.size(); ++i) {
        if (of_all || i == fragment) steps_[i] = {};
    }
}

void StateSource::count(std::size_t fragment, const StoredAverage &average, const StepFactors &factors, bool pending) {
    steps_[fragment] = {&average, pending, ++latest_.mark, factors};
    latest_.changed = fragment;
    latest_.average_bytes = average.bytes();
    measure_pace(average.bytes());
}

/// A newcomer cannot measure the members' pace, because on a slow path their marks arrive late and in bursts.
void StateSource::measure_pace(std::uint64_t average_bytes) {
    counted_.emplace_back(clock_.now(), average_bytes);
    if (counted_.size() > kPaceRounds * steps_.size() + 1) counted_.pop_front();
    const double seconds = std::chrono::duration<double>(counted_.back().first - counted_.front().first).count();
    double bytes = 0;
    for (std::size_t i = 1; i < counted_.size(); ++i)
        bytes += static_cast<double>(counted_[i].second);
    latest_.averages_per_s = seconds > 0 ? static_cast<std::uint64_t>(bytes / seconds) : 0;
}

void StateSource::arrived(std::size_t fragment, const StoredAverage *average, const StepFactors &factors) {
    const std::lock_guard lock(mutex_);
    --in_flight_;
    if (average) count(fragment, *average, factors, true);
}

void StateSource::applied(std::size_t fragment, const StoredAverage &average, const StepFactors &factors) {
    const std::lock_guard lock(mutex_);
    if (!std::exchange(steps_[fragment].pending, false)) count(fragment, average, factors, false);
}

void StateSource::dropped(std::size_t fragment) {
    const std::lock_guard lock(mutex_);
    if (std::exchange(steps_[fragment], {}).pending) ++latest_.mark;  // newcomers may have applied it
    latest_.changed = fragment;
}

void StateSource::synchronized(Lineage lineage, std::uint64_t mark, bool drops_averages) {
    const std::lock_guard lock(mutex_);
    if (!drops_averages && mark == latest_.mark && lineage.founding == latest_.founding) return;
    latest_ = {.mark = mark,
               .lineage = lineage.id,
               .founding = lineage.founding,
               .averages_per_s = latest_.averages_per_s,
               .news = latest_.news};
    std::ranges::fill(steps_, Step{});
}

void StateSource::replace(StatePieces pieces) {
    const std::lock_guard lock(mutex_);
    pieces_ = std::move(pieces);
    steps_.assign(pieces_.fragments(), {});
    followers_.clear();
}

void StateSource::relocate(const std::string &name, void *data) {
    const std::lock_guard lock(mutex_);
    pieces_.relocate(name, data);
}

void StateSource::publish(const MembersNews &news) {
    const std::lock_guard lock(mutex_);
    latest_.news = news;
}

void StateSource::forget_absent() {
    if (followers_.empty()) return;
    const auto linked = calls_.linked();
    std::erase_if(followers_, [&](const auto &entry) {
        return !linked.contains(entry.first) || entry.second.last.phase >= CatchUpAsk::stopped ||
               clock_.now() - entry.second.heard > kFollowerSilence;
    });
}

bool StateSource::has_followers() {
    const std::lock_guard lock(mutex_);
    forget_absent();
    return !followers_.empty();
}

std::vector<double> StateSource::candidates() {
    const std::lock_guard lock(mutex_);
    std::erase_if(candidates_, [&](const auto &entry) { return clock_.now() - entry.second.second > std::chrono::seconds(2); });
    std::vector<double> rates(candidates_.size());
    std::ranges::transform(candidates_, rates.begin(), [](const auto &entry) { return entry.second.first; });
    return rates;
}

double StateSource::slowest_follower() {
    const std::lock_guard lock(mutex_);
    std::uint64_t below = UINT64_MAX;
    for (const auto &[id, follower] : followers_)
        below = std::min(below, follower.last.bytes_per_s - 1);
    return static_cast<double>(below + 1);
}

bool StateSource::are_followers_ready() {
    const std::lock_guard lock(mutex_);
    const auto is_current = [&](const auto &entry) { return entry.second.last.current_at == latest_.mark; };
    const auto is_new = [&](const auto &entry) { return entry.second.ready_at == latest_.mark; };
    forget_absent();
    return std::ranges::all_of(followers_, is_current) && std::ranges::any_of(followers_, is_new);
}

bool StateSource::has_unready_follower() {
    const std::lock_guard lock(mutex_);
    forget_absent();
    return std::ranges::any_of(followers_, [](const auto &entry) { return entry.second.last.phase == CatchUpAsk::fetching; });
}

bool StateSource::awaits_follower() {
    const std::lock_guard lock(mutex_);
    forget_absent();
    return std::ranges::any_of(followers_, [&](const auto &entry) {
        const CatchUpAsk &last = entry.second.last;
        return last.phase == CatchUpAsk::ready && (last.current_at != latest_.mark || in_flight_ != 0);
    });
}

void StateSource::work() {
    while (serves_) {
        wire::FetchNote note;
        if (!calls_.next_ask(kind_, kIdleMs, note)) continue;
        std::vector<std::byte> content = answer(note.from, note.bytes());
        // NOLINTNEXTLINE(clang-analyzer-cplusplus.Move): each turn of the loop has a new `content`
        sent_bytes_ += content.size();
        const bool is_echo = note.size > sizeof(CatchUpAsk);
        is_echo ? calls_.answer_at_once(note.from, std::move(content)) : calls_.answer(note.from, std::move(content));
    }
}

std::vector<std::byte> StateSource::answer(PeerId from, std::span<const std::byte> note) {
    const std::lock_guard lock(mutex_);
    CatchUpAsk ask;
    if (!take(note, ask) || (ask.piece != kEcho && ask.schema != pieces_.schema())) return {};
    if (ask.piece < kEcho && ask.piece >= pieces_.count()) return {};
    if (!followers_.contains(from)) forget_absent();
    if (ask.bytes_per_s != 0) candidates_[from] = {static_cast<double>(ask.bytes_per_s), clock_.now()};
    if (ask.phase == CatchUpAsk::stopped) candidates_.erase(from);
    if (ask.phase == CatchUpAsk::measuring && latest_.news.least_bytes_per_s == 0.0F) ask.phase = CatchUpAsk::fetching;
    if (ask.piece == kNoPiece) {  // one of these is in flight at a time, so they keep their order
        Follower &follower = followers_[from];
        follower = {ask, clock_.now(), std::min(follower.ready_at, ask.current_at)};
    }
    CatchUpAnswer head = latest_;
    head.piece = ask.piece;
    head.asker = from.value;
    head.kind = pauses_ + in_flight_ != 0 || !is_filled_ ? CatchUpAnswer::busy : CatchUpAnswer::same;
    if (head.kind != CatchUpAnswer::busy && ask.piece < kEcho) return answer_piece(ask, head);
    std::vector<std::byte> out;
    append(out, head);
    out.insert(out.end(), note.begin(), note.end());
    return out;
}

/// A piece that cannot be read is reported as the same. The synchronization will send it.
std::vector<std::byte> StateSource::answer_piece(const CatchUpAsk &ask, CatchUpAnswer head) {
    const StatePieces::Piece piece = pieces_.at(ask.piece);
    const Step step = piece.region < steps_.size() ? steps_[piece.region] : Step{};
    const std::size_t first = piece.offset / sizeof(float), count = piece.bytes / sizeof(float);
    std::span<const std::byte> content = pieces_.read(piece, content_);
    if (step.pending && !content.empty()) {
        gradient_.resize(count);
        if (!step.average->copy(first, count, rule_ ? gradient_.data() : content_.data())) content = {};
        if (rule_) StatePieces::step(*rule_, piece, content_, gradient_.data(), step.factors);
    }
    if (head.news.drops_momentum != 0) StatePieces::clear_momentum(piece, content_);
    head.checksum = kernel::checksum(content.data(), content.size());
    if (rule_) head.factors = rule_->pack(step.factors);
    // Fragments take turns, so a mark this near contains the fragment's step before.
    const bool one_behind = ask.mark < step.mark && step.mark - ask.mark <= steps_.size();
    if (!content.empty() && head.checksum != ask.checksum)
        head.kind = rule_ && step.average && one_behind ? CatchUpAnswer::step : CatchUpAnswer::whole;

    content = head.kind == CatchUpAnswer::whole ? StatePieces::trimmed(piece, content) : content.first(0);
    std::vector<std::byte> out(sizeof head + content.size());
    std::memcpy(out.data(), &head, sizeof head);
    std::ranges::copy(content, out.begin() + sizeof head);
    if (head.kind == CatchUpAnswer::step && !step.average->encode(first, count, out)) out.resize(sizeof head);
    return out;
}

}  // namespace pccl::train
