// See routes.h. Edges have ranks while their routes are made, and numbered() replaces those.
#include "collective/routes.h"

#include <algorithm>
#include <map>

namespace pccl::collective {
namespace {

using op::Phase;

/// `partners` marks the ranks that are partners although no chunk connects them with this member.
Routes numbered(Routes made, op::Algorithm algorithm, std::size_t rank, std::vector<bool> partners) {
    const auto for_each_edge = [&made](const auto &visit) {
        for (Route &route : made.routes) {
            for (auto *edges : {&route.inputs, &route.sum_to, &route.sums, &route.final_to})
                std::ranges::for_each(*edges, visit);
            if (route.source) visit(*route.source);
        }
    };
    for_each_edge([&](const Edge &edge) { partners[edge.partner] = true; });
    std::vector<std::size_t> places(partners.size(), Edge::kSelf);
    for (std::size_t i = 1; i < partners.size(); ++i) {
        const std::size_t other = (rank + i) % partners.size();
        if (!partners[other]) continue;
        places[other] = made.partners.size();
        made.partners.push_back({other, {}});
    }
    for_each_edge([&](Edge &edge) { edge.partner = places[edge.partner]; });
    for (std::size_t chunk = 0; chunk < made.chunks.size(); ++chunk) {
        const Route &route = made.of(chunk);
        if (!route.starts()) continue;
        for (const Edge &edge : route.sum_to.empty() ? route.final_to : route.sum_to)
            made.partners[edge.partner].starts.push_back(chunk);
    }
    made.algorithm = algorithm;
    made.rank = rank;
    return made;
}

Form packed_or(const op::OperationSpec &spec, Form form) { return spec.quantized() ? Form::packed : form; }

/// Only the data between sites are quantized, or all data in a grid.
Route adding_route(const op::OperationSpec &spec, const HierarchicalPlan &plan, std::size_t c, std::size_t rank) {
    const auto crosses = [&](std::size_t other) { return plan.is_grid() || plan.site_of(other) != plan.site_of(rank); };
    const auto sum_edge = [&](std::size_t other, std::size_t sender) {
        return Edge{other, crosses(other) ? packed_or(spec, Form::wide) : plan.combines(c, sender) ? Form::wide : Form::plain};
    };
    const auto final_edge = [&](std::size_t other) {
        return Edge{other, crosses(other) ? packed_or(spec, Form::plain) : Form::plain};
    };
    Route route;
    route.holds_final = plan.parent(c, rank) == rank;
    const bool completes = route.holds_final && plan.completes(c, plan.site_of(rank));
    if (!route.holds_final) route.sum_to = {sum_edge(plan.parent(c, rank), rank)};
    for (std::size_t site = 0; route.holds_final && site < plan.sites(); ++site) {
        if (site != plan.site_of(rank) && plan.completes(c, site)) route.sum_to = {sum_edge(plan.head(c, site), rank)};
    }
    route.form = !route.sum_to.empty() ? route.sum_to.front().form : spec.quantized() ? Form::unrounded : Form::wide;
    const bool gathers = spec.has(Phase::gather_from_owner);
    for (std::size_t site = 0; completes && site < plan.sites(); ++site) {
        const std::size_t head = plan.head(c, site);
        route.sums.push_back(head == rank ? Edge{rank, route.form} : sum_edge(head, head));
        if (gathers && head != rank && route.sum_to.empty()) route.final_to.push_back(final_edge(head));
    }
    for (const std::size_t other : plan.operands(c, rank)) {
        if (plan.combines(c, rank)) route.inputs.push_back(other == rank ? Edge{rank, Form::plain} : sum_edge(other, other));
        if (gathers && other != rank) route.final_to.push_back(final_edge(other));
    }
    if (gathers && !completes) route.source = final_edge(plan.source(c, rank));
    return route;
}

/// Quantized chunks stay packed on all paths.
Route gathering_route(const op::OperationSpec &spec, const HierarchicalPlan &plan, std::size_t c, std::size_t members,
                      std::size_t rank) {
    Route route;
    route.form = packed_or(spec, Form::plain);
    if (plan.owner(c) != rank) route.source = {plan.source(c, rank), route.form};
    for (std::size_t other = 0; other < members; ++other) {
        if (other != rank && plan.source(c, other) == rank) route.final_to.push_back({other, route.form});
    }
    return route;
}

}  // namespace

Routes direct_routes(const op::OperationSpec &spec, std::size_t members, std::size_t rank, bool long_path) {
    constexpr std::size_t kPieces = 16;
    constexpr std::size_t kMinPiece = std::size_t{4} << 10;
    constexpr std::size_t kMaxPiece = std::size_t{64} << 10;
    const std::size_t element = op::size_of(spec.type);
    const std::size_t piece =
        long_path ? std::clamp<std::size_t>(spec.count * element / kPieces, kMinPiece, kMaxPiece) / element : spec.count;
    Routes made;
    for (std::size_t first = 0; first < spec.count; first += piece)
        made.chunks.push_back({{first, std::min<std::size_t>(piece, spec.count - first)}});
    // The sum of one input is a copy. So all members add the same values, even if the result overwrites the input meanwhile.
    Route &route = made.routes.emplace_back();
    route.inputs = {{rank}};
    for (std::size_t other = 0; other < members; ++other) {
        route.sums.push_back({other});
        if (other != rank) route.sum_to.push_back({other});
    }
    return numbered(std::move(made), op::Algorithm::direct, rank, std::vector<bool>(members));
}

Routes tree_routes(const op::OperationSpec &spec, const TreePlan &plan, std::size_t members, std::size_t rank) {
    Routes made;
    made.chunks = {{{0, spec.count}}};
    Route &route = made.routes.emplace_back();
    const bool gathers = spec.has(Phase::gather_from_owner);
    std::vector<Edge> &operands = plan.parent ? route.inputs : route.sums;
    if (spec.combines()) operands.push_back({rank});
    for (const std::size_t child : plan.children) {
        if (spec.combines()) operands.push_back({child, Form::wide});
        if (gathers) route.final_to.push_back({child});
    }
    if (plan.parent && spec.combines()) {
        route.form = Form::wide;
        route.sum_to = {{*plan.parent, Form::wide}};
    }
    if (plan.parent && gathers) route.source = {*plan.parent};
    return numbered(std::move(made), op::Algorithm::tree, rank, std::vector<bool>(members));
}

Routes one_hop_routes(const op::OperationSpec &spec, const OneHopPlan &plan, std::size_t members, std::size_t rank,
                      std::size_t chunk_bytes) {
    const Form form = packed_or(spec, Form::plain);
    const bool gathers = spec.has(Phase::gather_from_owner);
    Routes made;
    std::vector<std::size_t> owners;
    for (std::size_t owner = 0; owner < members; ++owner) {
        if (plan.chunks(owner) == 0) continue;
        owners.push_back(owner);
        Route &route = made.routes.emplace_back();
        route.form = form;
        route.holds_final = owner == rank;
        if (owner != rank && spec.combines()) route.sum_to = {{owner, form}};
        if (owner != rank && gathers) route.source = {owner, form};
        for (std::size_t i = 0; owner == rank && i < members; ++i) {
            const std::size_t other = plan.contributor(owner, i);
            if (spec.combines()) route.sums.push_back({other, other == rank ? Form::plain : form});
            if (gathers && other != rank) route.final_to.push_back({other, form});
        }
    }
    for (std::size_t turn = 0, before = SIZE_MAX; std::exchange(before, made.chunks.size()) != made.chunks.size(); ++turn) {
        for (std::size_t route = 0; route < owners.size(); ++route) {
            if (turn < plan.chunks(owners[route])) made.chunks.push_back({plan.chunk(owners[route], turn), route});
        }
    }
    if (!owners.empty()) made.window = plan.window(chunk_bytes) * owners.size();
    return numbered(std::move(made), op::Algorithm::one_hop, rank, std::vector<bool>(members, spec.count == 0));
}

Routes hierarchical_routes(const op::OperationSpec &spec, const HierarchicalPlan &plan, std::size_t members, std::size_t rank) {
    Routes made;
    std::map<std::vector<std::size_t>, std::size_t> known;  // Chunks with the same owner and heads have the same route.
    for (std::size_t c = 0; c < plan.chunks(); ++c) {
        std::vector<std::size_t> heads{plan.owner(c)};
        for (std::size_t site = 0; site < plan.sites(); ++site)
            heads.push_back(plan.head(c, site));
        const auto [entry, is_new] = known.try_emplace(std::move(heads), made.routes.size());
        if (is_new)
            made.routes.push_back(spec.combines() ? adding_route(spec, plan, c, rank)
                                                  : gathering_route(spec, plan, c, members, rank));
        made.chunks.push_back({plan.chunk(c), entry->second});
    }
    const std::size_t widest = spec.quantized() ? sizeof(float) : op::size_of(op::accumulator(spec.type, spec.op));
    made.window = plan.window(plan.max_chunk_elements() * std::max(op::size_of(spec.type), widest));
    made.is_grid = plan.is_grid();
    std::vector<bool> partners(members);  // The neighbours are partners in every plan, so that different roots are noticed.
    partners[(rank + 1) % members] = partners[(rank + members - 1) % members] = spec.has_own_part();
    made = numbered(std::move(made), op::Algorithm::hierarchical, rank, std::move(partners));
    made.links_on_uplink = made.is_grid ? made.partners.size() : plan.links_of(plan.site_of(rank));
    return made;
}

}  // namespace pccl::collective
