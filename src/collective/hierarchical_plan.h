// The plan of a hierarchical operation: which member combines which chunk, and where chunks cross between sites. Pure
// arithmetic: every member computes the same plan.
//
// The buffer is cut into chunks. Each chunk has a *head* in every site, and the members of a site are heads in turn, so that all
// carry equal shares. The inputs of a site go up a tree to the head, and each member on the way adds its own. The sums of the
// sites cross between the heads of the chunk, and the final chunk goes down the trees.
//
// The children of a head are the members of its host, and one member of each other host, whose children are the rest of that
// host. So a chunk leaves and enters a host once. If only the links of the ring exist, the tree is the site's part of the ring,
// and the two members at its ends are the heads.
//
// Between two sites, both heads send their sum and both combine the two sums (*crossing sums*): one long one-way delay. With more
// sites, all sums go to the chunk's *owner*, which is the head in one site, and the owner sends the final chunk to the other
// heads: two long one-way delays, and 2(S-1)/S of the buffer out of each of S sites instead of S-1 times the buffer. Two sites do
// the same if a sum takes more bytes than a final chunk. The sites own chunks in turn.
//
// In a *grid*, the rows of a large group stand for the sites, so a member has partners only in its row and its column. All its
// links are slow, so inputs and final chunks are quantized within a row too.
//
// The other collectives are halves of this. Their chunks have given owners: the members whose shards contain them, or the root.
// The owner is the head in its site, and the chunks of the shards are numbered in turn.
//
// A member combines its input and those of its children in the order of ranks. Sums are combined in the order of sites.
//
// A member grants those that send to it a window of chunks, which begins with the first chunk that it still holds or awaits.
// All members work through the chunks in ascending order, so all grant the first chunk that is not final, and there is always
// progress.
#pragma once

#include <algorithm>
#include <cstddef>
#include <cstdint>
#include <utility>
#include <vector>

#include "collective/algorithm.h"
#include "collective/blocks.h"
#include "op/quantization.h"
#include "op/span.h"

namespace pccl::collective {

using op::Span;

class HierarchicalPlan {
public:
    /// A multiple of the block size of every quantization.
    static constexpr std::size_t kUnit = op::kMaxScaleBlock;
    static constexpr std::size_t kMaxChunk = std::size_t{128} << 10;
    static constexpr std::size_t kMinChunk = std::size_t{8} << 10;
    /// The number of bytes that a member holds for one operation when its window is full.
    static constexpr std::size_t kMaxHeld = std::size_t{32} << 20;
    /// The number of chunks that each head of a small buffer has, so that chunks are in flight while others are combined.
    static constexpr std::size_t kPipeline = 4;

    /// The plan of an all-reduce. `sites`: at least two; without `full_mesh` two, each in one piece of the ring. `sums_cross`: a
    /// sum takes no more bytes between sites than a final chunk.
    HierarchicalPlan(std::size_t count, std::size_t element_bytes, const Sites &sites, bool sums_cross, const Hosts &hosts = {},
                     bool full_mesh = true);
    /// The plan of a collective in which each member owns one of these blocks. It needs a full mesh.
    HierarchicalPlan(const Blocks &blocks, std::size_t element_bytes, const Sites &sites, const Hosts &hosts = {});

    /// The plan of a quantized all-reduce of float32 in a grid. The members have their places in the order of joining.
    static HierarchicalPlan grid(std::size_t count, const std::vector<PeerId> &ring);

    bool is_grid() const { return is_grid_; }
    std::size_t sites() const { return members_.size(); }
    std::size_t site_of(std::size_t rank) const { return site_[rank]; }

    std::size_t chunks() const { return chunks_.size(); }
    /// Returns the elements of chunk `c`, which must be less than chunks(). It begins a multiple of kUnit after its block.
    Span chunk(std::size_t c) const { return chunks_[c].span; }
    std::size_t max_chunk_elements() const { return std::min(count_, chunk_elements_); }

    /// Returns the rank of a chunk's head in a site.
    std::size_t head(std::size_t c, std::size_t site) const { return heads_[c * sites() + site]; }
    /// Returns the next member on the way of a chunk to the head. For the head, that is its own rank.
    std::size_t parent(std::size_t c, std::size_t rank) const { return node(c, rank).parent; }
    /// Returns the ranks whose inputs a member combines, ascending: its children and itself.
    const std::vector<std::size_t> &operands(std::size_t c, std::size_t rank) const { return node(c, rank).operands; }
    /// False if the member only sends its input.
    bool combines(std::size_t c, std::size_t rank) const { return parent(c, rank) == rank || operands(c, rank).size() > 1; }

    /// True if the heads of all sites send their sums to the head in this site, which computes the final chunk.
    bool completes(std::size_t c, std::size_t site) const { return sums_cross_ || site == owner_site(c); }
    /// The site whose head sends the final chunk to the heads of sites that do not compute it.
    std::size_t owner_site(std::size_t c) const { return chunks_[c].owner_site; }
    std::size_t owner(std::size_t c) const { return head(c, owner_site(c)); }
    /// Returns the member from which a member receives the final chunk, unless it computes it.
    std::size_t source(std::size_t c, std::size_t rank) const { return parent(c, rank) == rank ? owner(c) : parent(c, rank); }

    /// Returns, by rank, the members with which a member exchanges frames.
    std::vector<bool> partners(std::size_t rank) const;
    /// Returns the number of links that carry chunks between a site and the others.
    std::size_t links_of(std::size_t site) const;
    /// Returns the number of consecutive chunks that every member grants, if an input or a sum takes at most `chunk_bytes`.
    std::size_t window(std::size_t chunk_bytes) const;

private:
    struct Chunk {
        Span span;
        std::size_t owner_site = 0;
    };
    struct Node {
        std::size_t parent = 0;
        std::vector<std::size_t> operands;
    };
    struct Tree {
        std::vector<Node> nodes;  ///< by place in the site
        std::size_t chunks = 0;   ///< that take this tree
    };

    HierarchicalPlan(const Sites &sites, const Hosts &hosts, bool full_mesh, std::size_t count, std::size_t element_bytes);
    const Node &node(std::size_t c, std::size_t rank) const { return trees_[head(c, site_[rank])].nodes[place_[rank]]; }
    void add_head(std::size_t head);
    std::size_t towards(std::size_t head, std::size_t rank) const;

    std::size_t count_;
    Sites site_;
    Hosts host_;
    bool full_mesh_;
    std::vector<std::vector<std::size_t>> members_;  ///< by site, in the order of the ring
    std::vector<std::size_t> place_;                 ///< by rank: its position in `members_`
    std::vector<Tree> trees_;                        ///< by rank of the head
    std::vector<std::size_t> heads_;                 ///< by chunk, then by site
    std::vector<Chunk> chunks_;
    std::size_t largest_ = 1;  ///< members of the largest site
    std::size_t least_window_ =
        1;  ///< contains a chunk of every tree, because a member sends credits only when it releases a chunk
    std::size_t chunk_elements_ = kUnit;
    bool sums_cross_ = false, is_grid_ = false;
};

/// `order`: of the shards.
HierarchicalPlan hierarchical_plan(const op::OperationSpec &spec, const std::vector<PeerId> &ring,
                                   const std::vector<PeerId> &order, const Sites &sites, const Hosts &hosts, bool full_mesh);

}  // namespace pccl::collective
