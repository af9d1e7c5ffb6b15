// See link_book.h.
#include "protocol/link_book.h"

#include <algorithm>
#include <cmath>

#include "base/assert.h"

namespace pccl::protocol {
namespace {

/// Each side dials once.
constexpr int kMaxTries = 2;
constexpr int kMaxBreaks = 8;
/// A link with this many recent breaks is not steady. A path can let connections be made and drop the data sent over them; every
/// such break costs an operation its timeout.
constexpr int kUnsteadyBreaks = 2;
constexpr Duration kFirstTrial = std::chrono::seconds(10), kLastTrial = std::chrono::minutes(5);
/// For the search of a ring. A relay is shared, so a ring should have as few relayed links as it can.
constexpr double kRelayedMbit = 1e-3;

}  // namespace

LinkBook::Link &LinkBook::link(PeerId a, PeerId b) {
    const auto [entry, is_new] = links_.try_emplace(std::minmax(a, b));
    if (is_new) {
        entry->second.attempt = closed_attempts_;
        ends_[a][b] = ends_[b][a] = &entry->second;
    }
    return entry->second;
}

LinkBook::Attempt LinkBook::open(PeerId a, PeerId b, PeerId dialler) {
    Link &entry = link(a, b);
    entry.state = State::dialing;
    entry.dialler = dialler;
    entry.first_up = entry.second_up = false;
    entry.round_trip_us = 0;
    entry.search = {};
    entry.trial.open = false;
    ++entry.attempt;
    ++entry.tries;
    return {a, b, dialler, entry.attempt};
}

LinkBook::Change LinkBook::report(Time now, PeerId from, const wire::LinkReport &report, bool is_last_try,
                                  const PathMemory::Relays &relays) {
    const auto found = links_.find(std::minmax(from, report.other));
    if (found == links_.end() || found->second.attempt != report.attempt) return {};
    Link &entry = found->second;
    const bool was_up = entry.state == State::up;
    if (entry.state == State::down) return {};  // one side has closed this attempt, so it cannot come up any more
    if (report.up) {
        const bool first_report = !entry.first_up && !entry.second_up;
        (from < report.other ? entry.first_up : entry.second_up) = true;
        entry.round_trip_us = std::max(entry.round_trip_us, report.round_trip_us);
        entry.least_round_trip_us =
            first_report ? report.round_trip_us : std::min(entry.least_round_trip_us, report.round_trip_us);
        if (!was_up && entry.first_up && entry.second_up) {
            entry.state = State::up;
            entry.tries = 0;
            entry.why.clear();
            entry.records = report.records;
            const bool was_relayed = std::exchange(entry.way, report.way) == wire::Way::relayed;
            if (was_relayed != entry.relayed()) entry.mbit_forth = entry.mbit_back = 0;
            if (!entry.relayed()) entry.search = {};
            entry.paths.came_up(now);
            entry.trial.next = std::max(now + std::max(entry.trial.interval, kFirstTrial), entry.paths.no_trial_before());
        }
        return {Change::Kind::up, was_up, {}};
    }
    if (was_up) {
        if (now - entry.broke_at > kForgiveAfter) entry.breaks = 0;
        ++entry.breaks;
        entry.broke_at = now;
    }
    Change change{Change::Kind::failed, was_up, {}};
    const bool relayed = was_up ? entry.relayed() : report.way == wire::Way::relayed;
    const bool has_other_path =
        entry.paths.learn(now, {report.fault, relayed, entry.search.relay, was_up ? entry.breaks : 0, report.why}, relays);
    entry.why = entry.paths.results();
    if (has_other_path) entry.tries = std::min(entry.tries, kMaxTries - 1);
    if (entry.tries < kMaxTries && entry.breaks < kMaxBreaks && (has_other_path || !is_last_try || entry.breaks > 0)) {
        // A link that had been up can be dialled from this side. One that never was is dialled from the other side: a firewall
        // may reject only one direction.
        const PeerId other_side = entry.dialler == from ? report.other : from;
        change.retry = open(from, report.other, was_up ? entry.dialler : other_side);
    } else {
        entry.state = State::down;
        entry.down_since = now;
    }
    return change;
}

LinkBook::Search *LinkBook::search(PeerId a, PeerId b, std::uint32_t attempt) {
    const auto found = links_.find(std::minmax(a, b));
    if (found == links_.end()) return nullptr;
    Link &entry = found->second;
    if (wire::is_trial(attempt)) return entry.trial.open && entry.trial.number == attempt ? &entry.trial.search : nullptr;
    return entry.state == State::dialing && entry.attempt == attempt ? &entry.search : nullptr;
}

std::vector<LinkBook::Attempt> LinkBook::begin_trials(Time now) {
    std::vector<Attempt> trials;
    for (auto &[ids, entry] : links_) {
        if (!entry.relayed() || now < entry.trial.next) continue;
        const Duration interval = std::clamp(2 * entry.trial.interval, 2 * kFirstTrial, kLastTrial);
        entry.trial = {(entry.trial.number + 1) | wire::kTrial, true, {}, now + interval, interval};
        trials.push_back({ids.first, ids.second, entry.dialler, entry.trial.number});
    }
    return trials;
}

bool LinkBook::end_trial(PeerId a, PeerId b, std::uint32_t attempt) {
    if (!search(a, b, attempt)) return false;
    link(a, b).trial.open = false;
    link(a, b).paths.trial_passed();
    return true;
}

std::vector<LinkBook::Attempt> LinkBook::retry_down(Time now, Duration long_enough) {
    std::vector<Attempt> attempts;
    for (auto &[ids, entry] : links_) {
        if (entry.state != State::down || now - entry.down_since < long_enough) continue;
        entry.tries = 0;
        entry.paths.start_over();
        entry.breaks = std::min(entry.breaks, kMaxBreaks - 1);  // allows one more break
        attempts.push_back(open(ids.first, ids.second, entry.dialler));
    }
    return attempts;
}

std::optional<LinkBook::Attempt> LinkBook::reopen(PeerId a, PeerId b, Time freeze_began, std::set<Pair> &retried) {
    const auto found = links_.find(std::minmax(a, b));
    if (found == links_.end() || found->second.state != State::down || found->second.breaks >= kMaxBreaks) return std::nullopt;
    if (!retried.insert(found->first).second) return std::nullopt;
    Link &entry = found->second;
    if (entry.down_since >= freeze_began) return std::nullopt;  // it was tried during this freeze
    entry.tries = 0;
    entry.paths.start_over();
    return open(a, b, entry.dialler);
}

std::vector<LinkBook::Attempt> LinkBook::reopen_all(const std::vector<PeerId> &ids, Time freeze_began, std::set<Pair> &retried) {
    std::vector<Attempt> attempts;
    for (const PeerId id : ids) {
        for (const auto &[other, link] : of(id)) {
            if (other < id || !std::ranges::binary_search(ids, other)) continue;
            if (const auto attempt = reopen(id, other, freeze_began, retried)) attempts.push_back(*attempt);
        }
    }
    return attempts;
}

std::vector<LinkBook::Pair> LinkBook::close(const std::function<bool(const Pair &, const Link &)> &unused) {
    std::vector<Pair> closed;
    for (auto it = links_.begin(); it != links_.end();) {
        const auto current = it++;
        const auto [a, b] = current->first;
        if (!unused(current->first, current->second)) continue;
        closed_attempts_ = std::max(closed_attempts_, current->second.attempt);
        ends_[a].erase(b);
        ends_[b].erase(a);
        closed.emplace_back(a, b);
        links_.erase(current);
    }
    return closed;
}

std::vector<PeerId> LinkBook::remove(PeerId id) {
    std::vector<PeerId> others;
    for (const auto &[other, link] : ends_[id]) {
        others.push_back(other);
        ends_[other].erase(id);
        links_.erase(std::minmax(id, other));
    }
    ends_.erase(id);
    return others;
}

void LinkBook::restore(PeerId a, PeerId b, const wire::KnownLink &forth, const wire::KnownLink &back) {
    Link &entry = link(a, b);
    entry.attempt = std::max(forth.attempt, back.attempt);
    closed_attempts_ = std::max(closed_attempts_, entry.attempt);
    entry.dialler = a;
    if (!forth.up || !back.up || forth.attempt != back.attempt) return;
    entry.state = State::up;
    entry.first_up = entry.second_up = true;
    entry.way = forth.way;
    entry.records = forth.records;
    entry.round_trip_us = std::max(forth.round_trip_us, back.round_trip_us);
    entry.least_round_trip_us = std::min(forth.round_trip_us, back.round_trip_us);
}

void LinkBook::restore_bandwidth(PeerId first, PeerId second, double mbit_forth, double mbit_back) {
    Link &entry = link(first, second);
    entry.mbit_forth = mbit_forth;
    entry.mbit_back = mbit_back;
}

std::vector<MeasuredLink> LinkBook::measured(const std::vector<PeerId> &ids) const {
    std::map<PeerId, std::size_t> positions;
    for (std::size_t i = 0; i < ids.size(); ++i)
        positions[ids[i]] = i;
    std::vector<MeasuredLink> all;
    for (const auto &[id, position] : positions) {
        for (const auto &[other, link] : of(id)) {
            const auto found = id < other && link->state == State::up ? positions.find(other) : positions.end();
            if (found == positions.end()) continue;
            all.push_back({position, found->second, link->least_round_trip_us, std::min(link->mbit_forth, link->mbit_back)});
        }
    }
    return all;
}

double LinkBook::bandwidth(PeerId from, PeerId to) const {
    const Link *entry = find(from, to);
    return !entry ? 0 : from < to ? entry->mbit_forth : entry->mbit_back;
}

void LinkBook::set_bandwidth(PeerId from, PeerId to, double mbit_per_s) {
    const auto found = links_.find(std::minmax(from, to));
    if (found == links_.end() || !std::isfinite(mbit_per_s) || mbit_per_s <= 0) return;
    (from < to ? found->second.mbit_forth : found->second.mbit_back) = mbit_per_s;
}

const LinkBook::Link *LinkBook::find(PeerId a, PeerId b) const {
    const auto found = links_.find(std::minmax(a, b));
    return found == links_.end() ? nullptr : &found->second;
}

bool LinkBook::is_up(PeerId a, PeerId b) const {
    const Link *entry = find(a, b);
    return entry && entry->state == State::up;
}

bool LinkBook::steady(const Link &link, Time now) {
    return link.state == State::up && (link.breaks < kUnsteadyBreaks || now - link.broke_at > kForgiveAfter);
}

bool LinkBook::usable(PeerId a, PeerId b, Trust trust, Time now) const {
    const Link *entry = find(a, b);
    return entry && usable(*entry, trust, now);
}

bool LinkBook::settled(PeerId a, PeerId b) const {
    const Link *entry = find(a, b);
    return !entry || entry->state != State::dialing;
}

bool LinkBook::all_settled(const std::vector<PeerId> &ids) const {
    return std::ranges::all_of(ids, [&](PeerId id) {
        return std::ranges::none_of(of(id), [&](const auto &end) {
            return end.second->state == State::dialing && std::ranges::binary_search(ids, end.first);
        });
    });
}

std::vector<PeerId> LinkBook::linked_to(PeerId id) const {
    std::vector<PeerId> others;
    for (const auto &[other, link] : of(id)) {
        if (link->state == State::up) others.push_back(other);
    }
    return others;
}

bool LinkBook::full_mesh(const std::vector<PeerId> &ids) const {
    if (ids.size() > mesh_) return false;
    for (std::size_t i = 0; i < ids.size(); ++i) {
        for (std::size_t j = i + 1; j < ids.size(); ++j) {
            if (!is_up(ids[i], ids[j]) || (ids.size() > 3 && find(ids[i], ids[j])->relayed())) return false;
        }
    }
    return true;
}

topology::Matrix LinkBook::matrix(const std::vector<PeerId> &ids, const Estimate &estimate, Trust trust, Time now) const {
    topology::Matrix matrix(ids.size());
    std::vector<topology::Path *> relayed;
    for (std::size_t i = 0; i < ids.size(); ++i) {
        for (std::size_t j = 0; j < ids.size(); ++j) {
            if (i == j) continue;
            matrix.at(i, j).reachable = usable(ids[i], ids[j], trust, now);
            const double mbit = bandwidth(ids[i], ids[j]);
            matrix.at(i, j).mbit_per_s = mbit > 0 ? mbit : estimate(i, j);
            if (matrix.at(i, j).reachable && find(ids[i], ids[j])->relayed()) relayed.push_back(&matrix.at(i, j));
        }
    }
    if (relayed.empty()) return matrix;
    for (std::size_t i = 0; i < ids.size() * ids.size(); ++i) {  // or the unknown ones could count as slow as the relayed ones
        double &mbit = matrix.at(i / ids.size(), i % ids.size()).mbit_per_s;
        mbit = std::max(mbit, 1.0);
    }
    for (topology::Path *const path : relayed)
        path->mbit_per_s = kRelayedMbit;
    return matrix;
}

topology::SparseLinks LinkBook::sparse(const std::vector<PeerId> &ids, const Estimate &estimate, Trust trust, Time now) const {
    topology::SparseLinks all(ids.size());
    for (std::size_t i = 0; i < ids.size(); ++i) {
        for (const auto &[other, link] : of(ids[i])) {
            const auto at = std::ranges::lower_bound(ids, other);
            if (at == ids.end() || *at != other || !usable(*link, trust, now)) continue;
            const auto j = static_cast<std::size_t>(at - ids.begin());
            const double mbit = ids[i] < other ? link->mbit_forth : link->mbit_back;
            all[i].push_back({j, link->relayed() ? kRelayedMbit : mbit > 0 ? mbit : estimate(i, j)});
        }
    }
    return all;
}

/// Tries the most trusted links first. A search is repeated only if it can have more links than the one before.
LinkBook::Order LinkBook::ring_of(const std::vector<PeerId> &ids, const Estimate &estimate, Solver solve, Time now,
                                  std::vector<std::size_t> &left_out) const {
    const auto with = [&](Trust trust) {
        if (ids.size() > mesh_) {
            auto order = topology::sparse_ring(sparse(ids, estimate, trust, now), left_out);
            if (order || ids.size() > topology::kExactLimit) return order;
        }
        return solve(matrix(ids, estimate, trust, now));
    };
    const auto adds_links = [&](Trust stricter, Trust trust) {
        const auto is_added = [&](const auto &entry) {
            return usable(entry.second, trust, now) && !usable(entry.second, stricter, now);
        };
        return std::ranges::any_of(links_, is_added);
    };
    auto order = with(Trust::direct);
    if (!order && adds_links(Trust::direct, Trust::steady)) order = with(Trust::steady);
    if (!order && adds_links(Trust::steady, Trust::any)) order = with(Trust::any);
    return order;
}

bool LinkBook::has_ring(const std::vector<PeerId> &ids, Time now) const {
    const Estimate unknown = [](std::size_t, std::size_t) { return 0.0; };
    std::vector<std::size_t> left_out;
    return ring_of(ids, unknown, topology::any_ring, now, left_out).has_value();
}

std::optional<std::vector<PeerId>> LinkBook::best_ring(const std::vector<PeerId> &ids, Time now, std::vector<PeerId> *left_out,
                                                       const Places &places) const {
    const auto rates = places == Places{} ? std::array<double, 3>{} : typical_rates(places, measured(ids));
    return best_ring_by([&](std::size_t a, std::size_t b) { return rates[places.distance(a, b)]; }, ids, now, left_out);
}

std::optional<std::vector<PeerId>> LinkBook::best_ring_by(const Estimate &estimate, const std::vector<PeerId> &ids, Time now,
                                                          std::vector<PeerId> *left_out) const {
    const auto peers = [&](const std::vector<std::size_t> &indices) {
        std::vector<PeerId> all;
        for (const std::size_t i : indices)
            all.push_back(ids[i]);
        return all;
    };
    std::vector<std::size_t> left;
    if (const auto order = ring_of(ids, estimate, topology::best_ring, now, left)) return peers(*order);
    if (left_out) *left_out = peers(left);
    return std::nullopt;
}

wire::PathFacts LinkBook::path_facts(const std::vector<PeerId> &ring, const Places &places) const {
    wire::PathFacts facts;
    std::vector<PeerId> ids = ring;
    std::ranges::sort(ids);
    for (const PeerId id : ids) {
        for (const auto &[other, link] : of(id)) {
            if (link->state == State::up && std::ranges::binary_search(ids, other))
                facts.round_trip_us = std::max(facts.round_trip_us, link->round_trip_us);
        }
    }
    double slowest = 0, inside = 0;
    for (std::size_t i = 0; ring.size() > 1 && i < ring.size(); ++i) {
        const double mbit = bandwidth(ring[i], ring[(i + 1) % ring.size()]);
        if (mbit <= 0) return facts;  // one link of the ring was not measured
        slowest = i == 0 ? mbit : std::min(slowest, mbit);
        if (!places.sites.empty() && places.distance(i, (i + 1) % ring.size()) != Places::far)
            inside = inside == 0 ? mbit : std::min(inside, mbit);
    }
    facts.mbit_per_s = static_cast<std::uint32_t>(std::clamp(slowest, 0.0, 4e9));
    facts.inside_mbit_per_s = static_cast<std::uint32_t>(std::clamp(inside, 0.0, 4e9));
    return facts;
}

void LinkBook::check_invariants() const {
    for (const auto &[ids, entry] : links_) {
        PCCL_ASSERT(ids.first < ids.second);
        PCCL_ASSERT(entry.tries <= kMaxTries && entry.breaks <= kMaxBreaks);
        const bool both_up = entry.first_up && entry.second_up;
        if (entry.state == State::up) PCCL_ASSERT(both_up && entry.tries == 0 && entry.why.empty());
        if (entry.state == State::dialing) PCCL_ASSERT(!both_up);
    }
}

}  // namespace pccl::protocol
