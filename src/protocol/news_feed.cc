// See news_feed.h.
#include "protocol/news_feed.h"

#include <algorithm>
#include <set>

namespace pccl::protocol {

void NewsFeed::publish(Time now, const std::vector<Reader> &peers, bool is_newcomer_ready, bool has_yes) {
    std::set<GroupId> unserved;
    std::set<GroupId> trained;
    bool is_quiet = !has_yes && !is_newcomer_ready;
    for (const Reader &peer : peers) {
        is_quiet &= peer.is_member || peer.catch_up.holds;
        if (!peer.is_member && !peer.catch_up.rests) unserved.insert(peer.group);
        if (lineages_.is_heir(peer.id)) trained.insert(peer.group);
    }
    const bool is_alone = std::ranges::count_if(peers, &Reader::is_member) == 1;
    for (const Reader &peer : peers) {
        const bool is_heir = lineages_.is_heir(peer.id);
        const Sent &last = sent_[peer.id];
        RunNews news =
            is_heir ? lineages_.news_of(peer.group) : lineages_.news_for_joining(now, peer.group, trained.contains(peer.group));
        if (news.runs == last.news.runs && news.over_ms != 0 && last.news.over_ms != 0) news.over_ms = last.news.over_ms;
        news.order = peer.order;
        news.receipts = last.receipts;
        news.is_quiet = is_heir && is_quiet;
        news.must_serve = is_heir && unserved.erase(peer.group) != 0;
        news.has_ready = is_heir && is_newcomer_ready && peer.is_alone_in_group;
        news.is_alone = news.must_serve && is_alone;
        send(peer.id, news);
    }
}

void NewsFeed::send_for_admission(Time now, PeerId id, GroupId group, const RunOrder &order) {
    if (lineages_.memory().runs().empty()) return;
    RunNews news = lineages_.news_for_joining(now, group, lineages_.has_heirs(group));
    news.order = order;
    send(id, news);
}

void NewsFeed::send_further_step(PeerId id, std::uint64_t inner_step) {
    RunNews news = sent_[id].news;
    news.further_step = inner_step;
    send(id, news);
}

bool NewsFeed::on_seen(PeerId id) {
    Sent &last = sent_[id];
    if (last.unseen == 0) return false;
    --last.unseen;
    return true;
}

bool NewsFeed::may_answer_yes() const {
    return std::ranges::none_of(sent_, [](const auto &entry) { return entry.second.news.is_quiet || entry.second.unseen != 0; });
}

void NewsFeed::send(PeerId id, const RunNews &news) {
    Sent &last = sent_[id];
    if (news == last.news) return;
    if (last.news.is_quiet && !news.is_quiet) ++last.unseen;
    last.news = news;
    outbox_.send(id, wire::News{news});
}

}  // namespace pccl::protocol
