// How a StateFollower shares pieces with other newcomers (piece_choice.h).
//
// It accepts only pieces of the state that a member has offered it. Slow or lost fellows cost it little time, because the members
// then get the requests.
#include <algorithm>

#include "kernel/hash.h"
#include "train/catch_up/state_follower.h"
#include "train/simd/bytes.h"

namespace pccl::train {

void StateFollower::serve_fellows() {
    constexpr int kMostAtOnce = 16;
    wire::FetchNote note;
    for (int i = 0; i < kMostAtOnce && calls_.next_ask(wire::ServerKind::trainer, 0, note); ++i) {
        std::vector<std::byte> content = answer_fellow(note);
        sent_ += content.size();
        calls_.answer(note.from, std::move(content));
    }
}

std::vector<std::byte> StateFollower::answer_fellow(const wire::FetchNote &note) {
    std::span<const std::byte> bytes = note.bytes();
    CatchUpAsk ask;
    if (!take(bytes, ask) || ask.schema != pieces_.schema() || mark_ == kNoMark ||
        (ask.piece != kNoPiece && ask.piece >= pieces_.count()))
        return std::vector<std::byte>(wire::kNoMemberAnswerBytes);
    CatchUpAnswer head{
        .piece = ask.piece, .mark = mark_, .lineage = members_.lineage, .founding = members_.founding, .news = members_.news};
    std::vector<std::byte> stock, out;
    std::span<const std::byte> content;
    if (ask.piece == kNoPiece) {
        head.kind = CatchUpAnswer::stock;
        content = stock = choice_.stock();
    } else if (has(ask.piece)) {
        const StatePieces::Piece piece = pieces_.at(ask.piece);
        content = pieces_.read(piece, content_);
        head.checksum = kernel::checksum(content.data(), content.size());
        head.kind = head.checksum == ask.checksum ? CatchUpAnswer::same : CatchUpAnswer::whole;
        content = head.kind == CatchUpAnswer::whole ? StatePieces::trimmed(piece, content) : content.first(0);
    }
    append(out, head);
    out.insert(out.end(), content.begin(), content.end());
    return out;
}

void StateFollower::take_stock(PeerId id, Source &source, const CatchUpAnswer &head, std::span<const std::byte> stock) {
    const Clock::Time now = clock_.now();
    end_poll(source);
    source.state = Source::State::fellow;
    source.mark = head.mark;
    if (mark_ == kNoMark) return;
    if (std::exchange(order_seed_, members_.asker) == 0) list_missing();
    const bool is_useful = head.founding == members_.founding && head.mark + 1 >= mark_ && now >= source.shunned_until;
    choice_.set_stock(id, stock.first(is_useful ? stock.size() : 0));
}

double StateFollower::bytes_per_s_of(bool fellows) const {
    double sum = 0.0;
    for (const auto &[id, source] : sources_)
        sum += (source.state == Source::State::fellow) == fellows ? source.bytes_per_s() : 0.0;
    return sum;
}

/// The time in which a fellow must deliver a piece.
Clock::Time::duration StateFollower::patience() const {
    const double rate = bytes_per_s_of(false),
                 piece_s = rate > 0.0 ? 2.0 * static_cast<double>(pieces_.piece_bytes()) / rate : 1.0;
    return duration_of(std::clamp(4.0 * piece_s, 0.5, 30.0));
}

bool StateFollower::leaves_to_fellows(Clock::Time now) const {
    const double rate = bytes_per_s_of(true);
    return now - shared_at_ < patience() && (rate == 0.0 || 3.0 * rate > bytes_per_s_of(false));
}

}  // namespace pccl::train
