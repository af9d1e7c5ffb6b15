// See train/program/introductions.h.
#include "train/program/introductions.h"

#include <algorithm>
#include <cstring>
#include <set>
#include <vector>

#include "base/trainer_tags.h"
#include "train/run/run_membership.h"
#include "train/run/words.h"

namespace pccl::train {
namespace {

/// Each master numbers its peers from 1. A peer that joins a resumed run must not get a stream that a checkpoint has.
constexpr std::uint64_t kStreamsPerStep = 1009;
constexpr std::size_t kCardWords = sizeof(Card) / sizeof(std::uint64_t);

/// One attempt. Each member adds its card at its place in the group. The number of places must be equal at all members, so it
/// comes from the last reduction, and this one corrects it.
Status gather_cards(Collectives &collectives, const Card &own, std::vector<Card> &cards) {
    std::vector<pcclPeerId_t> ids;
    const bool knows_place = collectives.point_to_point()->members(ids) && ids.size() == cards.size();
    const auto place =
        static_cast<std::size_t>(std::ranges::count_if(ids, [&](const pcclPeerId_t &id) { return number_of(id) < own.peer; }));
    std::vector<std::uint64_t> words(cards.size() * kCardWords + 1);
    if (knows_place && place < cards.size()) std::memcpy(&words[place * kCardWords], &own, sizeof own);
    words.back() = 1;
    Status outcome = reduce_words(collectives, trainer_tags::kBarrier, words, pcclSum);
    if (outcome.code() == pcclTooFewPeers) {
        cards = {own};
        return {};
    }
    PCCL_TRY(outcome);
    std::memcpy(static_cast<void *>(cards.data()), words.data(), cards.size() * sizeof(Card));
    if (std::ranges::count(cards, 0U, &Card::peer) == 0) return {};
    cards.resize(std::clamp<std::size_t>(words.back(), 1, cards.size()));
    return Error{pcclRankConnectionLost, "a peer was lost while the members introduced themselves"};
}

}  // namespace

std::uint64_t source_of_record(std::span<const Card> cards) {
    if (cards.size() < 2) return 0;
    const auto rank = [](const Card &card) { return card.can_send != 0 ? card.role : Card::Role::follows; };
    const Card &best = *std::ranges::max_element(cards, {}, rank);
    return rank(best) == Card::Role::follows ? 0 : best.peer;
}

std::uint64_t stream_of(std::span<const Card> cards, std::uint64_t peer) {
    std::set<std::uint64_t> taken;
    for (const Card &card : cards) {
        if (card.has_used_stream == 0) continue;
        if (card.peer == peer) return card.stream;
        taken.insert(card.stream);
    }
    std::vector<Card> without;
    for (const Card &card : cards) {
        if (card.has_used_stream != 0) continue;
        if (card.role == Card::Role::follows || card.stream == Card::kNoStream || !taken.insert(card.stream).second)
            without.push_back(card);
        else if (card.peer == peer)
            return card.stream;
    }
    for (const Card &card : without) {
        std::uint64_t stream = card.peer - 1 + card.step * kStreamsPerStep;
        while (!taken.insert(stream).second)
            ++stream;
        if (card.peer == peer) return stream;
    }
    return 0;
}

Status introduce(Collectives &collectives, const std::atomic<bool> &interrupted, std::size_t members, const Card &own,
                 const ProgramHooks &program, Introduction &out) {
    out = {"", stream_of({&own, 1}, own.peer)};
    std::vector<Card> cards(members);
    const auto attempt = [&]() -> Status {
        PCCL_TRY(gather_cards(collectives, own, cards));
        out.stream = stream_of(cards, own.peer);
        const std::uint64_t source = source_of_record(cards);
        if (source == 0) return {};
        std::string record = source == own.peer && own.can_send != 0 ? program.record() : "";
        PCCL_TRY(broadcast_bytes(collectives, trainer_tags::kBarrier, source == own.peer, record));
        out.record = std::move(record);
        return {};
    };
    for (;;) {
        if (interrupted) return interruption();
        if (Status outcome = attempt(); outcome.code() != pcclRankConnectionLost) return outcome;
    }
}

}  // namespace pccl::train
