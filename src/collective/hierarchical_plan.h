// The plan of a hierarchical operation: which member combines which chunk, and where chunks cross between sites. Pure
// arithmetic: every member computes the same plan.
//
// The buffer is cut into chunks. Each chunk has a *head* in every site, and the members of a site are heads in turn, so that all
// carry equal shares. The members of a site send their inputs to the head, which combines them into the sum of the site. The sums
// cross between the heads of the chunk, and each head distributes the final chunk in its site.
//
// Between two sites, both heads send their sum and both combine the two sums (*crossing sums*): one long one-way delay. With more
// sites, all sums go to the chunk's *owner*, which is the head in one site, and the owner sends the final chunk to the other
// heads: two long one-way delays, and 2(S-1)/S of the buffer out of each of S sites instead of S-1 times the buffer. Two sites do
// the same if a sum takes more bytes than a final chunk. The sites own chunks in turn.
//
// The other collectives are halves of this. Their chunks have given owners: the members whose shards contain them, or the root.
// The owner is the head in its site, and the chunks of the shards are numbered in turn.
//
// Inputs are combined in the order of ranks inside a site, and sums in the order of sites.
//
// A head grants the members that send to it a window of chunks, which begins with the first of its chunks that it still holds.
// All members work through the chunks in ascending order, so the heads of the first chunk that is not final grant it, and there
// is always progress.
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
    /// The largest number of bytes that a head holds for one operation, unless a single chunk takes more.
    static constexpr std::size_t kMaxHeld = std::size_t{32} << 20;
    /// The number of chunks that each head of a small buffer has, so that chunks are in flight while others are combined.
    static constexpr std::size_t kPipeline = 4;

    /// The plan of an all-reduce. `sites`: at least two. `sums_cross`: a sum takes no more bytes between sites than a final
    /// chunk.
    HierarchicalPlan(std::size_t count, std::size_t element_bytes, const Sites &sites, bool sums_cross)
        : HierarchicalPlan(sites, count, element_bytes) {
        sums_cross_ = sums_cross && members_.size() == 2;
        for (std::size_t first = 0; first < count; first += chunk_elements_) {
            const std::size_t c = chunks();
            chunks_.push_back({{first, std::min(chunk_elements_, count - first)}, c / largest_ % members_.size()});
            for (const auto &site : members_)
                add_head(site[c % site.size()]);
        }
    }

    /// The plan of a collective in which each member owns one of these blocks.
    HierarchicalPlan(const Blocks &blocks, std::size_t element_bytes, const Sites &sites)
        : HierarchicalPlan(sites, blocks.count(), element_bytes) {
        std::vector<std::size_t> turn(members_.size());
        for (std::size_t at = 0; at < count_; at += chunk_elements_) {
            for (std::size_t owner = 0; owner < sites.size(); ++owner) {
                const Span block = blocks.of(owner);
                if (at >= block.count) continue;
                chunks_.push_back({{block.begin + at, std::min(chunk_elements_, block.count - at)}, sites[owner]});
                for (std::size_t site = 0; site < members_.size(); ++site)
                    add_head(site == sites[owner] ? owner : members_[site][turn[site]++ % members_[site].size()]);
            }
        }
    }

    std::size_t sites() const { return members_.size(); }
    std::size_t site_of(std::size_t rank) const { return site_[rank]; }
    /// The ranks of a site's members in ascending order, and the position of a member in that list.
    const std::vector<std::size_t> &members_of(std::size_t site) const { return members_[site]; }
    std::size_t place_of(std::size_t rank) const { return place_[rank]; }

    std::size_t chunks() const { return chunks_.size(); }
    /// Returns the elements of chunk `c`, which must be less than chunks(). It begins a multiple of kUnit after its block.
    Span chunk(std::size_t c) const { return chunks_[c].span; }
    std::size_t max_chunk_elements() const { return std::min(count_, chunk_elements_); }

    /// Returns the rank of a chunk's head in a site.
    std::size_t head(std::size_t c, std::size_t site) const { return heads_[c * sites() + site]; }
    /// Returns the n-th chunk of a head, or chunks() if it has fewer. And how many chunks below `limit` a head has.
    std::size_t nth_chunk(std::size_t rank, std::size_t n) const {
        return n < headed_[rank].size() ? headed_[rank][n] : chunks();
    }
    std::size_t chunks_below(std::size_t rank, std::size_t limit) const {
        return static_cast<std::size_t>(std::ranges::lower_bound(headed_[rank], limit) - headed_[rank].begin());
    }

    /// True if the heads of all sites send their sums to the head in this site, which computes the final chunk.
    bool completes(std::size_t c, std::size_t site) const { return sums_cross_ || site == owner_site(c); }
    /// The site whose head sends the final chunk to the heads of sites that do not compute it.
    std::size_t owner_site(std::size_t c) const { return chunks_[c].owner_site; }
    std::size_t owner(std::size_t c) const { return head(c, owner_site(c)); }

    /// Returns, by rank, the members with which a member exchanges frames.
    std::vector<bool> partners(std::size_t rank) const {
        std::vector<bool> partners(site_.size(), false);
        const std::size_t mine = site_[rank];
        for (std::size_t c = 0; c < chunks(); ++c) {
            const std::size_t head = this->head(c, mine);
            partners[head] = true;
            if (head != rank) continue;
            for (const std::size_t other : members_[mine])
                partners[other] = true;
            for (std::size_t site = 0; site < sites(); ++site) {
                if (completes(c, site) || completes(c, mine)) partners[this->head(c, site)] = true;
            }
        }
        partners[rank] = false;
        return partners;
    }

    /// Returns how many of its chunks a head may hold, if an input or a sum takes at most `chunk_bytes`.
    std::size_t window(std::size_t chunk_bytes) const {
        return std::max<std::size_t>(1, kMaxHeld / ((largest_ + sites()) * std::max<std::size_t>(1, chunk_bytes)));
    }

private:
    struct Chunk {
        Span span;
        std::size_t owner_site = 0;
    };

    /// A plan without chunks.
    HierarchicalPlan(const Sites &sites, std::size_t count, std::size_t element_bytes)
        : count_(count), site_(sites), place_(sites.size()), members_(1 + *std::ranges::max_element(sites)),
          headed_(sites.size()) {
        for (std::size_t rank = 0; rank < sites.size(); ++rank) {
            place_[rank] = members_[sites[rank]].size();
            members_[sites[rank]].push_back(rank);
        }
        for (const auto &site : members_)
            largest_ = std::max(largest_, site.size());
        const std::size_t wanted = std::clamp(count / (kPipeline * largest_) * element_bytes, kMinChunk, kMaxChunk);
        chunk_elements_ = std::max<std::size_t>(1, wanted / (kUnit * element_bytes)) * kUnit;
    }
    /// Sets the head of the last chunk in the next site.
    void add_head(std::size_t rank) {
        heads_.push_back(rank);
        headed_[rank].push_back(chunks() - 1);
    }

    std::size_t count_;
    std::vector<std::uint32_t> site_;                ///< by rank
    std::vector<std::size_t> place_;                 ///< by rank
    std::vector<std::vector<std::size_t>> members_;  ///< by site
    std::vector<std::vector<std::size_t>> headed_;   ///< by rank: the chunks whose head it is, ascending
    std::vector<std::size_t> heads_;                 ///< by chunk, then by site
    std::vector<Chunk> chunks_;
    std::size_t largest_ = 1;  ///< members of the largest site
    std::size_t chunk_elements_ = kUnit;
    bool sums_cross_ = false;
};

/// `order`: of the shards.
inline HierarchicalPlan hierarchical_plan(const op::OperationSpec &spec, const std::vector<PeerId> &ring,
                                          const std::vector<PeerId> &order, const Sites &sites) {
    if (!spec.has_own_part()) return {spec.count, op::size_of(spec.type), sites, sums_cross(spec)};
    return {blocks_of(spec, ring, HierarchicalPlan::kUnit, order), op::size_of(spec.type), sites};
}

}  // namespace pccl::collective
