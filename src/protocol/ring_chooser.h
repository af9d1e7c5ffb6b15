// Chooses the ring of a group, and finds its sites and the facts about its paths.
//
// It weighs the measurements of the links, the round trips in the peers' reports, and the rates that operations have reached.
// Invariant: it has rates only of members. Pure. The master's thread runs it.
#pragma once

#include <optional>
#include <vector>

#include "protocol/done_tree.h"
#include "protocol/learned_rates.h"
#include "protocol/link_maker.h"
#include "protocol/peer_reports.h"
#include "protocol/ring_layout.h"

namespace pccl::protocol {

class RingChooser {
public:
    /// `mesh` is LinkLimits::mesh.
    RingChooser(const LinkMaker &links, const PeerReports &reports, std::size_t mesh)
        : links_(links), reports_(reports), mesh_(mesh) {}

    void learn(Time now, PeerId from, const wire::LinkRate &rate);
    bool has_rates_of(PeerId id) const { return rates_.covers({id}); }
    void forget(PeerId id) { rates_.forget(id); }

    /// Works as LinkBook::best_ring(). Before any probe, the ring already keeps the members of a host, and of a site, together.
    std::optional<std::vector<PeerId>> best_ring(Time now, const std::vector<PeerId> &ids,
                                                 std::vector<PeerId> *left_out = nullptr) const;
    /// Completes a ring with the facts about its paths.
    RingLayout layout_of(const std::vector<PeerId> &ring) const;

    /// Returns whether the rates and round trips that are known now justify another view than that of `layout`.
    bool rates_differ(Time now, const RingLayout &layout) const;
    /// Returns whether the learned rates promise a much faster ring, which is worth a trial.
    bool knows_better_ring(Time now, const std::vector<PeerId> &ring) const;
    /// Returns whether members would choose their algorithms with `ring` as they do with `layout`.
    bool is_unchanged(const RingLayout &layout, const std::vector<PeerId> &ring) const;

private:
    bool learns(const std::vector<PeerId> &ids) const;
    Places places_of(const std::vector<PeerId> &ids, bool with_learned = true) const;
    wire::PathFacts path_of(const std::vector<PeerId> &ring, const Places &places) const;
    RankLinks planned_links(const std::vector<PeerId> &ring) const;

    const LinkMaker &links_;
    const PeerReports &reports_;
    std::size_t mesh_;
    LearnedRates rates_;
};

}  // namespace pccl::protocol
