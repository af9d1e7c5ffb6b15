// Makes the operation for a call: its algorithm and its plan. See engine.h.
#include <algorithm>

#include "base/grid.h"
#include "peer/ops/engine.h"
#include "peer/ops/exchange_op.h"
#include "peer/ops/ring_op.h"
#include "peer/ops/routed_op.h"
#include "peer/ops/sparse_op.h"

namespace pccl::peer {

/// Continues an operation after a loss, always with the ring (collective/repair_plan.h). `held` lists the final elements by rank.
std::unique_ptr<Operation> Engine::make_repair(const OpId &id, ReduceRequest &request, std::uint64_t spec_hash,
                                               const std::vector<op::FinalRanges> &held) {
    const std::size_t element_bytes = op::size_of(request.spec.type), most = collective::max_chunk_bytes(request.spec, path_);
    auto repair = collective::plan_repair(request.spec.count, held, most / element_bytes);
    const collective::RingPlan plan(repair.open, element_bytes, ring_.size(), rank_, most);
    return std::make_unique<RingOp>(id, request, spec_hash, ring_, plan, pool_, collective::bytes_in_flight(path_),
                                    std::move(repair.missing));
}

const Engine::Prepared &Engine::prepared(const ReduceRequest &request) {
    constexpr std::size_t kMostRecent = 16;
    const op::OperationSpec &spec = request.spec;
    const auto is_same = [&](const Prepared &one) { return one.spec == spec && one.makes_links == request.makes_links; };
    if (const auto found = std::ranges::find_if(recent_, is_same); found != recent_.end()) return *found;
    op::Algorithm algorithm = collective::choose_algorithm(spec, ring_.size(), full_mesh_, path_, sites_);
    bool is_grid = false;
    if (request.makes_links && algorithm == op::Algorithm::ring && spec.algorithm == op::Algorithm::automatic) {
        is_grid = !full_mesh_ && spec.quantized() && ring_.size() >= Grid::kLeastMembers;
        algorithm = is_grid ? op::Algorithm::hierarchical : collective::choose_algorithm(spec, ring_.size(), full_mesh_, path_);
    }
    Prepared made{spec, {}, {}, request.makes_links};
    if (spec.membership != 0 || spec.sharded())
        made.shard = shard_of(spec.count, ring_, self_, order_, op::has_equal_shards(spec.membership));
    if (algorithm != op::Algorithm::ring)
        made.routes = std::make_shared<collective::Routes>(make_routes(spec, algorithm, is_grid));
    if (recent_.size() == kMostRecent) recent_.erase(recent_.begin());
    return recent_.emplace_back(std::move(made));
}

collective::Routes Engine::make_routes(const op::OperationSpec &spec, op::Algorithm algorithm, bool is_grid) const {
    const std::size_t n = ring_.size();
    if (algorithm == op::Algorithm::direct) return collective::direct_routes(spec, n, rank_, collective::is_long(path_));
    if (algorithm == op::Algorithm::tree) {
        const auto root = static_cast<std::size_t>(std::ranges::find(ring_, spec.root) - ring_.begin());
        return collective::tree_routes(spec, {tree_, rank_, root}, n, rank_);
    }
    if (algorithm == op::Algorithm::hierarchical) {
        const auto plan = is_grid ? collective::HierarchicalPlan::grid(spec.count, ring_)
                                  : collective::hierarchical_plan(spec, ring_, order_, sites_, hosts_, full_mesh_);
        return collective::hierarchical_routes(spec, plan, n, rank_);
    }
    const auto blocks =
        collective::one_hop_blocks(spec, ring_, collective::OneHopPlan::kUnit, order_, collective::one_owner_bytes(n, path_));
    const collective::OneHopPlan plan(spec.collective, blocks, op::size_of(spec.type), collective::min_chunk_bytes(spec, path_));
    const std::size_t elements = plan.max_chunk_elements();
    const std::size_t chunk_bytes =
        spec.quantized() ? kernel::packed_bytes(spec.quantization, spec.type, elements) : elements * op::size_of(spec.type);
    return collective::one_hop_routes(spec, plan, n, rank_, chunk_bytes);
}

std::unique_ptr<Operation> Engine::make_operation(const OpId &id, ReduceRequest &request, std::uint64_t spec_hash) {
    const std::size_t n = ring_.size();
    if (const auto *how = repaired(id, request); how && !request.sparse && (n == 1 || !how->holdings.empty())) {
        std::vector<op::FinalRanges> held(n);
        for (const auto &holding : how->holdings) {
            const auto rank = static_cast<std::size_t>(std::ranges::find(ring_, holding.member) - ring_.begin());
            if (rank < n) held[rank] = holding.final;
        }
        return make_repair(id, request, spec_hash, held);
    }
    if (request.sparse) return std::make_unique<SparseOp>(id, request, spec_hash, ring_, rank_, full_mesh_, pool_, links_);
    const std::size_t most = collective::max_chunk_bytes(request.spec, path_);
    if (request.spec.exchanges()) {
        const collective::ExchangePlan plan(most, op::size_of(request.spec.type));
        return std::make_unique<ExchangeOp>(id, request, spec_hash, ring_, rank_, plan, pool_);
    }
    if (auto routes = prepared(request).routes)
        return std::make_unique<RoutedOp>(id, request, spec_hash, ring_, std::move(routes), pool_, links_);
    const auto blocks = collective::blocks_of(request.spec, ring_, op::kQuantBlock, order_);
    const collective::RingPlan plan(request.spec.collective, blocks, op::size_of(request.spec.type), rank_, most,
                                    std::min(most, collective::min_chunk_bytes(request.spec, path_)));
    auto op = std::make_unique<RingOp>(id, request, spec_hash, ring_, plan, pool_, collective::bytes_in_flight(path_));
    if (!collective::is_long(path_)) op->keep_in_cache(collective::window_bytes(path_, n));
    return op;
}

}  // namespace pccl::peer
