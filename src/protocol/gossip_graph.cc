// See gossip_graph.h.
#include "protocol/gossip_graph.h"

#include <string>

namespace pccl::protocol {

GossipGraph::GossipGraph(const GraphRecord &record) : epoch_(record.epoch) {
    std::vector<topology::Graph::Edge> edges;
    edges.reserve(record.edges.size());
    for (const EdgeRecord &edge : record.edges)
        edges.emplace_back(edge.first, edge.second);
    graph_ = topology::Graph(record.spec, record.changes, record.members, edges);
}

GraphRecord GossipGraph::record() const {
    GraphRecord record{graph_.spec(), epoch_, graph_.changes(), graph_.members(), {}};
    for (const auto &[a, b] : graph_.edges())
        record.edges.push_back({a, b});
    return record;
}

bool GossipGraph::on_request(PeerId from, const wire::SetGraph &asked, const std::vector<PeerId> &members, Outbox &outbox) {
    const wire::GraphSpec present = graph_.spec();
    const auto refuse = [&](pcclResult_t code, const std::string &why) {
        outbox.send(from, wire::Neighbours{asked.call, code, why, present, epoch_, {}});
        return false;
    };
    if (!asked.graph.well_formed())
        return refuse(pcclInvalidArgument, "invalid graph: its kind allows no degree of " + std::to_string(asked.graph.degree));
    if (present == asked.graph) {
        outbox.send(from, neighbours_of(from, asked.call));
        return false;
    }
    if (present.kind != wire::GraphKind::none && asked.graph.kind != wire::GraphKind::none) {
        return refuse(pcclInvalidUsage, "the group has another graph: kind " + std::to_string(static_cast<int>(present.kind)) +
                                            ", degree " + std::to_string(present.degree) + ", seed " +
                                            std::to_string(present.seed));
    }
    graph_ = topology::Graph(asked.graph);
    graph_.update({members.begin(), members.end()});
    ++epoch_;
    for (const PeerId id : members)
        outbox.send(id, neighbours_of(id, id == from ? asked.call : 0));
    return true;
}

void GossipGraph::update(const std::vector<PeerId> &members, Outbox &outbox) {
    if (graph_.spec().kind == wire::GraphKind::none || !graph_.update({members.begin(), members.end()})) return;
    ++epoch_;
    for (const PeerId id : members)
        repeat(id, outbox);
}

void GossipGraph::repeat(PeerId id, Outbox &outbox) const {
    if (epoch_ > 0) outbox.send(id, neighbours_of(id, 0));
}

wire::Neighbours GossipGraph::neighbours_of(PeerId id, std::uint32_t call) const {
    return {call, pcclSuccess, "", graph_.spec(), epoch_, graph_.neighbours(id)};
}

}  // namespace pccl::protocol
