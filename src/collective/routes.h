// What one member does with each chunk of an operation whose chunks travel up a tree and down again. Pure: the routes of all
// members fit together. The direct, tree, one-hop and hierarchical algorithms differ only in their routes.
#pragma once

#include <cstdint>
#include <optional>
#include <vector>

#include "collective/hierarchical_plan.h"
#include "collective/one_hop_plan.h"
#include "collective/tree_plan.h"

namespace pccl::collective {

/// The form of a chunk's elements.
enum class Form : std::uint8_t {
    plain,      ///< They have the type of the buffers.
    wide,       ///< They have the type in which sums are accumulated.
    unrounded,  ///< They have the type from which sums are quantized. Such a chunk never travels.
    packed,     ///< They are quantized.
};

struct Edge {
    static constexpr std::size_t kSelf = SIZE_MAX;
    std::size_t partner = kSelf;  ///< This is an index into Routes::partners.
    Form form = Form::plain;
};

/// A member can add twice: first its site's inputs, and then the sums of all sites. Operands are added in the order of their
/// list.
struct Route {
    std::vector<Edge> inputs;    ///< These make the member's sum. If there are none, its input takes the place of the sum.
    Form form = Form::plain;     ///< The sum has this form.
    std::vector<Edge> sum_to;    ///< The sum goes to these partners.
    std::vector<Edge> sums;      ///< These make the final chunk. If there are none, the member does not compute it.
    std::optional<Edge> source;  ///< The final chunk comes from this partner.
    std::vector<Edge> final_to;  ///< The final chunk goes to these partners.
    bool holds_final = false;    ///< The member grants further chunks only when it has sent the final chunk.

    bool adds() const { return !inputs.empty() || !sums.empty(); }
    /// True if the chunk begins at this member, as it is in the send buffer.
    bool starts() const { return !adds() && (!sum_to.empty() || !source); }
    /// True if the chunk becomes final at this member because of frames that it receives.
    bool is_due() const { return source || !sums.empty(); }
};

struct Routes {
    struct Chunk {
        Span span;
        std::size_t route = 0;
    };
    struct Partner {
        std::size_t rank = 0;
        std::vector<std::size_t> starts;  ///< These chunks begin at this member and go to the partner.
    };

    op::Algorithm algorithm{};
    bool is_grid = false;
    std::size_t rank = 0;
    std::vector<Partner> partners;  ///< They are in the order of the ring, which begins behind this member.
    std::vector<Route> routes;
    std::vector<Chunk> chunks;  ///< All members number them equally.
    /// A member accepts operands to this many chunks, from the first one that it still holds. That bounds its memory.
    std::size_t window = SIZE_MAX / 2;
    std::size_t links_on_uplink = 1;

    const Route &of(std::size_t chunk) const { return routes[chunks[chunk].route]; }
};

/// Every member sends its whole input to all others, and adds all inputs in the order of the ring. A connection of a long path
/// starts slowly, so the input then travels in pieces that the lanes of a link carry in parallel.
Routes direct_routes(const op::OperationSpec &spec, std::size_t members, std::size_t rank, bool long_path);
/// The buffer is one chunk. A member adds the sums of its children to its input, in the order of their ranks.
Routes tree_routes(const op::OperationSpec &spec, const TreePlan &plan, std::size_t members, std::size_t rank);
/// `chunk_bytes` is the length of the largest chunk on the wire.
Routes one_hop_routes(const op::OperationSpec &spec, const OneHopPlan &plan, std::size_t members, std::size_t rank,
                      std::size_t chunk_bytes);
Routes hierarchical_routes(const op::OperationSpec &spec, const HierarchicalPlan &plan, std::size_t members, std::size_t rank);

}  // namespace pccl::collective
