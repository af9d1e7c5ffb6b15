// What the master tells trainers unasked (RunNews).
//
// Guarantee: a member whose last news were quiet can answer its own questions about newcomers with "no" while the master is
// silent. No member gets a "yes" until all have confirmed the end of the quiet, and have stated how many answers they have.
#include <algorithm>

#include "protocol/master.h"

namespace pccl::protocol {

/// The part that is equal for all members of the group.
RunNews Master::news_of(GroupId id) const {
    const KnownRun *const run = memory_.latest(id);
    if (!run || run->finishers == 0) return {};
    return {.lineage = run->record.lineage, .finishers = run->finishers, .final_step = run->final_step};
}

/// For a peer that does not train: the facts with which a trainer decides its join.
RunNews Master::news_for_joining(const Peer &peer, bool has_trainers) const {
    RunNews news = news_of(peer.group);
    news.order = peer.order;
    news.runs = memory_.entries_of(peer.group);
    news.has_trainers = has_trainers;
    news.is_abandoned = !has_trainers && abandoned_.contains(peer.group);
    const KnownRun *const run = memory_.latest(peer.group);
    if (!run || run->rollback == Rollback::allowed || has_trainers) return news;
    const bool is_stopped = run->record.state == RunState::running && run->finished_at && news.is_abandoned;
    if (run->record.state != RunState::finished && !is_stopped) return news;
    news.over_ms =
        run->finished_at ? 1 + static_cast<std::uint64_t>((now_ - *run->finished_at).count() / 1000) : RunNews::kLongAgo;
    return news;
}

void Master::tell(Peer &peer, const RunNews &news) {
    if (news == peer.news) return;
    if (peer.news.is_quiet && !news.is_quiet) ++peer.unseen_news;
    peer.news = news;
    outbox_.send(peer.id, wire::News{news});
}

void Master::tell_news() {
    std::set<GroupId> unserved, trained;
    bool is_quiet = !questions_.has_yes() && !newcomer_ready_;
    for (const auto &[id, peer] : peers_) {
        is_quiet &= peer.member || peer.catch_up.holds;
        if (!peer.member && !peer.catch_up.rests) unserved.insert(peer.group);
        if (peer.heir) trained.insert(peer.group);
    }
    const bool is_alone = member_count() == 1;
    for (auto &[id, peer] : peers_) {
        RunNews news = peer.heir ? news_of(peer.group) : news_for_joining(peer, trained.contains(peer.group));
        if (news.runs == peer.news.runs && news.over_ms != 0 && peer.news.over_ms != 0) news.over_ms = peer.news.over_ms;
        news.order = peer.order;
        news.receipts = peer.receipts;
        news.is_quiet = peer.heir && is_quiet;
        news.must_serve = peer.heir && unserved.erase(peer.group) != 0;
        news.has_ready = peer.heir && newcomer_ready_ && groups_.at(peer.group).layout.ring.size() == 1;
        news.is_alone = news.must_serve && is_alone;
        tell(peer, news);
    }
}

bool Master::may_answer_yes() const {
    return std::ranges::none_of(peers_,
                                [](const auto &entry) { return entry.second.news.is_quiet || entry.second.unseen_news != 0; });
}

void Master::on(Peer &peer, const wire::NewsSeen &seen) {
    if (peer.unseen_news == 0) return;
    --peer.unseen_news;
    if (seen.generation == generation_) questions_.restore(peer.group, seen.answered, std::nullopt);
}

}  // namespace pccl::protocol
