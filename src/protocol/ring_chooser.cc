// See ring_chooser.h.
#include "protocol/ring_chooser.h"

#include <algorithm>
#include <map>

namespace pccl::protocol {
namespace {

/// Members with a shorter round trip are near each other, as in collective/algorithm.cc.
constexpr std::uint32_t kNearUs = 1000;
/// Inside a site, paths count as much faster than its uplink (collective/algorithm.cc) unless they are known to be below this.
constexpr double kMuchFaster = 4;

double inside_factor(const wire::PathFacts &path) {
    if (path.mbit_per_s == 0 || path.inside_mbit_per_s == 0) return kMuchFaster;
    return std::min(kMuchFaster, static_cast<double>(path.inside_mbit_per_s) / path.mbit_per_s);
}

}  // namespace

void RingChooser::learn(Time now, PeerId from, const wire::LinkRate &rate) {
    rates_.report(now, from, rate.to, rate.kbit_per_s / 1000.0, rate.is_limit);
}

std::optional<std::vector<PeerId>> RingChooser::best_ring(Time now, const std::vector<PeerId> &ids,
                                                          std::vector<PeerId> *left_out) const {
    const Places places = places_of(ids);
    if (auto learned = learns(ids) ? rates_.best_ring(ids, places, links_.book(), now) : std::nullopt) return learned;
    auto ring = links_.book().best_ring(ids, now, left_out, places);
    // The search is not exhaustive, and newcomers were found to fit without regard to places.
    return ring || places == Places{} ? ring : links_.book().best_ring(ids, now, left_out);
}

RingLayout RingChooser::layout_of(const std::vector<PeerId> &ring) const {
    RingLayout layout;
    layout.ring = ring;
    layout.full_mesh = links_.book().full_mesh(ring);
    layout.places = places_of(ring);
    layout.path = path_of(ring, layout.places);
    const bool is_near = layout.path.round_trip_us < kNearUs;
    layout.tree = make_done_tree(ring.size(), layout.full_mesh, is_near, layout.full_mesh ? RankLinks{} : planned_links(ring));
    if (!layout.full_mesh || layout.places.sites.empty()) layout.places.hosts.clear();  // no algorithm would use them
    const auto host_of = [this](PeerId id) { return links_.end_of(id).location.reach.host; };
    const auto is_beside_first = [&](PeerId id) { return host_of(id) != 0 && host_of(id) == host_of(ring.front()); };
    if (layout.full_mesh && layout.places.sites.empty() && std::ranges::all_of(ring, is_beside_first))
        layout.places.hosts.assign(ring.size(), 0);
    return layout;
}

bool RingChooser::rates_differ(Time now, const RingLayout &layout) const {
    const auto is_present = [this](PeerId id) { return links_.contains(id); };
    if (!learns(layout.ring) && (layout.places.sites.empty() || !std::ranges::all_of(layout.ring, is_present))) return false;
    const Places places = places_of(layout.ring);
    if (places.sites != layout.places.sites) return true;
    if (learns(layout.ring) && rates_.knows_better_ring(layout.ring, places, links_.book(), now)) return true;
    const double ratio = inside_factor(path_of(layout.ring, places)) / inside_factor(layout.path);
    return ratio >= 2 || ratio <= 0.5;
}

bool RingChooser::knows_better_ring(Time now, const std::vector<PeerId> &ring) const {
    return rates_.knows_better_ring(ring, places_of(ring), links_.book(), now);
}

/// With sites, the choice of an algorithm depends on the measurements even if the ring stays.
bool RingChooser::is_unchanged(const RingLayout &layout, const std::vector<PeerId> &ring) const {
    const Places places = places_of(ring);
    const bool has_same_rates = places.sites.empty() || path_of(ring, places) == layout.path;
    return ring == layout.ring && places.sites == layout.places.sites && has_same_rates;
}

bool RingChooser::learns(const std::vector<PeerId> &ids) const {
    return ids.size() > 2 && ids.size() <= mesh_ && rates_.covers(ids);
}

Places RingChooser::places_of(const std::vector<PeerId> &ids, bool with_learned) const {
    std::vector<Whereabouts> members;
    members.reserve(ids.size());
    for (const PeerId id : ids)
        members.push_back({links_.end_of(id).location.host(), links_.end_of(id).site});
    auto links = links_.book().measured(ids);
    // A link that is made while a newcomer fetches has a long first round trip, which would make up sites.
    for (MeasuredLink &link : links) {
        const auto reported = [&](std::size_t from, std::size_t to) {
            const auto &paths = reports_.of(ids[from]).paths;
            const auto path = std::ranges::find(paths, ids[to], &wire::PathReport::other);
            return path == paths.end() || path->round_trip_us == 0 ? UINT32_MAX : path->round_trip_us;
        };
        if (links_.book().find(ids[link.first], ids[link.second])->relayed()) continue;
        link.round_trip_us = std::min({link.round_trip_us, reported(link.first, link.second), reported(link.second, link.first)});
    }
    if (with_learned && learns(ids)) rates_.fill_in(ids, links);
    Places places = find_places(members, std::move(links));
    // The list would only make the views longer.
    if (places.is_scattered() && ids.size() > mesh_) places.sites.clear();
    return places;
}

/// Probes come first. Learned rates are only lower bounds, so they replace the assumed ones only where the choice of the
/// algorithm depends on them.
wire::PathFacts RingChooser::path_of(const std::vector<PeerId> &ring, const Places &places) const {
    const wire::PathFacts probed = links_.book().path_facts(ring, places);
    wire::PathFacts learned = probed;
    if (probed.mbit_per_s > 0 || places.sites.empty() || !learns(ring) || !rates_.describe(ring, places, learned)) return probed;
    return inside_factor(learned) < kMuchFaster || places.sites != places_of(ring, false).sites ? learned : probed;
}

/// Returns the links that can carry Done in a group without a full mesh.
RankLinks RingChooser::planned_links(const std::vector<PeerId> &ring) const {
    std::map<PeerId, std::size_t> ranks;
    for (std::size_t rank = 0; rank < ring.size(); ++rank)
        ranks[ring[rank]] = rank;
    const auto add_rank = [&](PeerId id, std::vector<std::size_t> &to) {
        if (const auto found = ranks.find(id); found != ranks.end()) to.push_back(found->second);
    };
    const LinkPlan &plan = links_.plan_of(links_.end_of(ring.front()).group);
    RankLinks links;
    for (const PeerId id : ring) {
        auto &others = links.of.emplace_back();
        for (const PeerId other : links_.book().linked_to(id)) {
            // Links that are not planned can be closed when they are not used.
            if (plan.contains(id, other) && !links_.book().find(id, other)->relayed()) add_rank(other, others);
        }
        std::ranges::sort(others);
    }
    if (ring.size() > mesh_) {
        for (const PeerId id : plan.top())
            add_rank(id, links.roots);
    }
    return links;
}

}  // namespace pccl::protocol
