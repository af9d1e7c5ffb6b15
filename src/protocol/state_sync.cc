// See state_sync.h.
#include "protocol/state_sync.h"

#include <algorithm>

namespace pccl::protocol {
namespace {

/// A plan names at most this many sources for all tensors together, so that it fits into a message.
constexpr std::size_t kSourcesInPlan = wire::kMaxControlBytes / 2 / sizeof(PeerId);

}  // namespace

void StateSync::note_offer(PeerId id, bool is_tainted) {
    if (is_tainted)
        tainted_.insert(id);
    else
        tainted_.erase(id);
}

Ballot StateSync::ballot_of(PeerId id, const wire::OfferState &offer) const {
    return {id, &offer, last_members_.contains(id), tainted_.contains(id)};
}

void StateSync::begin(std::uint64_t id, Election election, const Lineage &lineage, std::size_t tensors) {
    id_ = id;
    revision_ = election.revision;
    lineage_ = lineage;
    if (election.receivers.empty()) return;
    is_pulling_ = true;
    pulls_.clear();
    unplanned_.clear();
    holders_ = std::move(election.holders);
    tensors_ = tensors;
    for (Receiver &receiver : election.receivers) {
        const PeerId peer = receiver.peer;
        if (receiver.in_place) tainted_.insert(peer);
        unplanned_[peer] = std::move(receiver);
    }
}

std::vector<StateSync::Plan> StateSync::plan_wave(Time now, const LinkBook &links) {
    std::vector<Plan> plans;
    for (const auto trust : {LinkBook::Trust::direct, LinkBook::Trust::steady, LinkBook::Trust::any}) {
        for (auto next = unplanned_.begin(); next != unplanned_.end();)
            plan_pull(now, links, (next++)->first, trust, plans);
        if (!plans.empty()) break;
    }
    return plans;
}

std::vector<StateSync::Plan> StateSync::end_pull(Time now, const LinkBook &links, PeerId id, bool can_serve) {
    const auto done = pulls_.extract(id);
    std::vector<Plan> plans;
    if (!can_serve) return plans;
    std::vector<bool> &held = holders_[id];
    held.resize(tensors_);
    for (const std::uint32_t index : done.mapped().tensors)
        held[index] = true;
    for (const auto &[other, link] : links.of(id))
        plan_pull(now, links, other, LinkBook::Trust::direct, plans);
    return plans;
}

StateSync::MissingLinks StateSync::missing_links(const LinkBook &links) const {
    MissingLinks missing;
    std::vector<std::vector<PeerId>> holders(tensors_);
    for (std::size_t i = 0; i < holders.size(); ++i)
        holders[i] = holders_of(holders_, i);
    std::map<PeerId, std::vector<PeerId>> chosen;  // It has the links of `to_open` by both of their ends.
    for (const auto &entry : unplanned_) {
        const PeerId id = entry.first;  // before version 16, Clang cannot capture a structured binding
        for (const auto &tensor : entry.second.pull) {
            const auto holds = [&](PeerId other) { return std::ranges::binary_search(holders[tensor.index], other); };
            const auto has_link = [&](LinkBook::State state) {
                return std::ranges::any_of(links.of(id),
                                           [&](const auto &end) { return end.second->state == state && holds(end.first); });
            };
            const bool is_dialing = has_link(LinkBook::State::dialing) || std::ranges::any_of(chosen[id], holds);
            missing.is_any_dialing |= is_dialing;
            if (is_dialing || has_link(LinkBook::State::up)) continue;
            std::vector<PeerId> untried = holders[tensor.index];
            std::erase_if(untried, [&](PeerId source) { return links.find(id, source) != nullptr; });
            if (untried.empty()) continue;
            const PeerId source = untried[missing.to_open.size() % untried.size()];
            missing.to_open.emplace_back(id, source);
            chosen[id].push_back(source);
            chosen[source].push_back(id);
        }
    }
    return missing;
}

void StateSync::commit(const std::vector<PeerId> &members, std::vector<wire::TensorOffer> schema) {
    for (wire::TensorOffer &tensor : schema)
        tensor.hash = {};  // or the journal would store them all at each synchronization
    history_ = {true, revision_, std::move(schema), lineage_};
    last_members_ = {members.begin(), members.end()};
    tainted_.clear();
    holders_.clear();
    is_pulling_ = false;
}

void StateSync::interrupt() {
    is_pulling_ = false;
    pulls_.clear();
}

void StateSync::lose_member(PeerId id) {
    last_members_.erase(id);
    interrupt();
}

void StateSync::restore(const GroupRecord &record) {
    revision_ = record.revision;
    history_ = {record.synced, record.revision, record.schema, record.lineage};
    last_members_ = {record.last_members.begin(), record.last_members.end()};
}

/// Adds a plan for a receiver that waits for one, if it has a link of this trust to a holder of each tensor that it lacks.
void StateSync::plan_pull(Time now, const LinkBook &links, PeerId id, LinkBook::Trust trust, std::vector<Plan> &plans) {
    const auto waiting = unplanned_.find(id);
    if (waiting == unplanned_.end()) return;
    Holders linked;
    for (const auto &[other, link] : links.of(id)) {
        const auto holder = holders_.find(other);
        if (holder != holders_.end() && links.usable(id, other, trust, now)) linked.insert(*holder);
    }
    Receiver &receiver = waiting->second;
    std::vector<std::uint32_t> indices;
    const std::size_t most = kSourcesInPlan / std::max<std::size_t>(receiver.pull.size(), 1);
    for (auto &tensor : receiver.pull) {
        tensor.sources = holders_of(linked, tensor.index);
        if (tensor.sources.empty()) return;
        if (const std::size_t all = tensor.sources.size(); all > most) {  // each receiver gets other ones
            const auto first = tensor.sources.begin() + static_cast<std::ptrdiff_t>(id.value * most % all);
            std::rotate(tensor.sources.begin(), first, tensor.sources.end());
            tensor.sources.resize(most);
        }
        indices.push_back(tensor.index);
    }
    plans.push_back({id, receiver.in_place, std::move(receiver.pull)});
    pulls_[id] = {std::move(indices), now};
    unplanned_.erase(waiting);
}

}  // namespace pccl::protocol
