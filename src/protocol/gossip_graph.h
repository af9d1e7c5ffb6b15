// The graph of neighbours that a group's members ask for. It is repaired as members join and leave, and each member receives its
// own neighbours.
//
// A graph depends on the one before it, so the master and its journal keep it, and a newcomer gets the same graph as all other
// members. Pure. The master's thread runs it.
#pragma once

#include <vector>

#include "protocol/outbox.h"
#include "protocol/record.h"
#include "topology/neighbours.h"

namespace pccl::protocol {

class GossipGraph {
public:
    GossipGraph() = default;
    explicit GossipGraph(const GraphRecord &record);
    GraphRecord record() const;

    /// Answers a request, and returns whether the graph has changed. The first request decides. A request for another graph is
    /// refused until a request of kind none deletes the graph.
    bool on_request(PeerId from, const wire::SetGraph &asked, const std::vector<PeerId> &members, Outbox &outbox);
    /// Repairs the graph. The members must have been sent the view that has changed them.
    void update(const std::vector<PeerId> &members, Outbox &outbox);
    /// Sends a member its neighbours again, if the group has ever had a graph.
    void repeat(PeerId id, Outbox &outbox) const;

private:
    wire::Neighbours neighbours_of(PeerId id, std::uint32_t call) const;

    topology::Graph graph_;
    std::uint64_t epoch_ = 0;  ///< It counts the changes of the graph.
};

}  // namespace pccl::protocol
