// See routed_op.h.
#include "peer/ops/routed_op.h"

#include <algorithm>

namespace pccl::peer {

using op::Algorithm;
using wire::FrameHeader;
using wire::FrameKind;

namespace {

/// After a loss, the ring computes the chunks of a hierarchical sum that are not final. The other algorithms restart.
StepRules rules_of(const collective::Routes &routes, const op::OperationSpec &spec) {
    const bool is_one_hop = routes.algorithm == Algorithm::one_hop;
    return {.keeps_finals = routes.algorithm == Algorithm::hierarchical && spec.combines(),
            .adds_on_host = !is_one_hop && spec.combines(),
            .rounds_inputs = is_one_hop,
            .tells_streams = is_one_hop || routes.is_grid};
}

/// Returns the place of a partner among the edges, or their number.
std::size_t place_among(const std::vector<collective::Edge> &edges, std::size_t partner) {
    return static_cast<std::size_t>(std::ranges::find(edges, partner, &collective::Edge::partner) - edges.begin());
}

}  // namespace

RoutedOp::RoutedOp(OpId id, ReduceRequest &request, std::uint64_t spec_hash, const std::vector<PeerId> &ring,
                   std::shared_ptr<const collective::Routes> routes, BufferPool &pool, LinkTable &links)
    : Operation(id, request, spec_hash, pool, rules_of(*routes, request.spec)), shared_routes_(std::move(routes)),
      routes_(*shared_routes_), links_(links), outboxes_(routes_.partners.size()),
      states_(request.spec.combines() ? routes_.chunks.size() : 0) {
    for (std::size_t partner = 0; partner < outboxes_.size(); ++partner) {
        add_partner(ring[routes_.partners[partner].rank]);
        outboxes_[partner].granted = routes_.window;
    }
    marks_.resize(routes_.chunks.size());
    request_.chunk_elements = 0;
    for (std::size_t chunk = 0; chunk < marks_.size(); ++chunk) {
        const Route &route = routes_.of(chunk);
        steps_due_ += (route.is_due() ? 1 : 0) + (route.inputs.size() > 1 ? 1 : 0);
        if (route.adds()) states_[chunk].holds = (route.inputs.empty() ? 0 : 1) + (route.holds_final && route.is_due() ? 1 : 0);
        request_.chunk_elements = std::max(request_.chunk_elements, routes_.chunks[chunk].span.count);
    }
    request_.world = static_cast<std::uint32_t>(ring.size());
    request_.algorithm = routes_.algorithm;
    if (routes_.algorithm == Algorithm::one_hop && ring.size() > 2 && !spec().rooted() && !is_small()) count_bytes_left();
}

void RoutedOp::count_bytes_left() {
    std::uint64_t own_bytes = 0;
    for (std::size_t chunk = 0; chunk < marks_.size(); ++chunk) {
        const Route &route = routes_.of(chunk);
        const std::size_t bytes = steps_->bytes_of(route.form, routes_.chunks[chunk].span.count);
        own_bytes += route.holds_final ? bytes * static_cast<std::size_t>(spec().phases().count()) : 0;
        for (const Edge &edge : route.holds_final ? route.final_to : route.sum_to)
            outboxes_[edge.partner].bytes_left += bytes;
    }
    spreads_ = own_bytes >= UplinkShares::kLeastBytes;
}

std::uint64_t RoutedOp::bytes_left(const Link &link) const { return outboxes_[partner_of(link.other())].bytes_left; }

/// False for other collectives than an all-reduce: their members can wait for nothing but the opening of the owner.
bool RoutedOp::owns_all() const {
    return routes_.algorithm == Algorithm::one_hop && spec().phases().count() == 2 && routes_.routes.size() == 1 &&
           routes_.routes.front().adds();
}

op::FinalRange RoutedOp::range_of(std::size_t chunk) const {
    return {routes_.chunks[chunk].span.begin, routes_.chunks[chunk].span.count, request_.world};
}

Receivers RoutedOp::receivers(const std::vector<Edge> &edges, bool packed) const {
    Receivers all;
    for (const Edge &edge : edges)
        all = (edge.form == Form::packed) == packed ? with(edge.partner, all) : all;
    return all;
}

// ---------------------------------------------------------------------------------------------------------------- receiving --

const char *RoutedOp::reject_reason(PeerId from, const FrameHeader &header) const {
    const std::size_t partner = partner_of(from);
    if (partner == outboxes_.size()) return "a frame, and it shares no chunk with this member";
    if (header.hop != routes_.partners[partner].rank) return "a chunk under another member's rank";
    if (header.kind == FrameKind::direct_chunk || header.block() != 0) return "a frame of another algorithm";
    if (!spec().has(phase_of(header.kind))) return "a frame that this collective does not have";
    if (header.kind == FrameKind::reduce_credit) {
        if (header.chunk() > marks_.size()) return "a credit for chunks that do not exist";
        return header.bytes == 0 ? nullptr : "a credit with a payload";
    }
    const std::size_t chunk = header.chunk();
    if (chunk >= marks_.size()) return "a chunk that does not exist";
    if (header.kind == FrameKind::reduce_chunk) return operand_reject_reason(partner, header);
    const std::optional<Edge> &source = routes_.of(chunk).source;
    if (!source) return "a final chunk that this member computes, or does not need";
    if (source->partner != partner) return "a final chunk that another member distributes";
    if (spec().combines() && !(marks_[chunk] & kSent)) return "a final chunk that lacks this member's contribution";
    if (marks_[chunk] & kStoring) return "a final chunk that it sent before";
    return header.bytes == steps_->bytes_of(source->form, chunk_of(chunk).span.count) ? nullptr : "a chunk of the wrong length";
}

const char *RoutedOp::operand_reject_reason(std::size_t partner, const FrameHeader &header) const {
    const std::size_t chunk = header.chunk();
    const Route &route = routes_.of(chunk);
    const bool is_input = place_among(route.inputs, partner) < route.inputs.size();
    const std::vector<Edge> &edges = is_input ? route.inputs : route.sums;
    const std::size_t place = place_among(edges, partner);
    if (place == edges.size()) return "an input to a chunk that another member combines";
    if (chunk >= granted_) return "a chunk beyond its credit";
    const Addition &addition = is_input ? states_[chunk].inputs : states_[chunk].sums;
    if (addition.arrived > 0 && (addition.operands.empty() || addition.operands[place].bytes))
        return "a chunk that it sent before";
    return header.bytes == steps_->bytes_of(edges[place].form, chunk_of(chunk).span.count) ? nullptr
                                                                                           : "a chunk of the wrong length";
}

Intake RoutedOp::prepare_receive(const FrameHeader &header) {
    if (header.kind == FrameKind::reduce_credit) return {Intake::Action::take, nullptr, nullptr, nullptr, ""};
    if (header.kind == FrameKind::reduce_chunk) return steps_->room_for_operand(header.bytes);
    const Route &route = routes_.of(header.chunk());
    return steps_->room_for_final(chunk_of(header.chunk()), route.source.value_or(Edge{}).form, onward(route));
}

bool RoutedOp::take(const Arrival &arrival) {
    const std::size_t chunk = arrival.header.chunk();
    const auto sender = std::ranges::find(routes_.partners, arrival.header.hop, &collective::Routes::Partner::rank);
    const auto partner = static_cast<std::size_t>(sender - routes_.partners.begin());
    if (arrival.header.kind == FrameKind::reduce_credit) {
        outboxes_[partner].granted = std::max(outboxes_[partner].granted, chunk);  // Credits can arrive out of order.
        return true;
    }
    const Route &route = routes_.of(chunk);
    if (route.source && arrival.header.kind == FrameKind::gather_chunk) {
        marks_[chunk] |= kStoring;
        steps_->store_and_forward(chunk_of(chunk), arrival, route.source->form, onward(route), final_sender(chunk),
                                  finisher(chunk));
    } else if (place_among(route.inputs, partner) == route.inputs.size()) {
        take_sum(chunk, partner, arrival.keep);
    } else if (collect(states_[chunk].inputs, route.inputs, partner, arrival.keep) + 1 == route.inputs.size()) {
        add_inputs(chunk);
    }
    return true;
}

/// Keeps an operand, and returns how many have arrived.
std::size_t RoutedOp::collect(Addition &addition, const std::vector<Edge> &edges, std::size_t partner, const Buffer &bytes) {
    if (addition.operands.empty()) {
        addition.operands.resize(edges.size());
        for (std::size_t place = 0; place < edges.size(); ++place)
            addition.operands[place] = {nullptr, edges[place].form, edges[place].partner == Edge::kSelf};
    }
    addition.operands[place_among(edges, partner)].bytes = bytes;
    return ++addition.arrived;
}

void RoutedOp::add_inputs(std::size_t chunk) {
    const Route &route = routes_.of(chunk);
    Operands inputs =
        route.inputs.size() > 1 ? std::exchange(states_[chunk].inputs.operands, {}) : Operands{{nullptr, Form::plain, true}};
    const Receivers to = receivers(route.sum_to, route.form == Form::packed);
    steps_->add_and_forward(chunk_of(chunk), std::move(inputs), route.form, to, [this, chunk](Payload &&made) {
        const Buffer sum = made.frame.keep;
        queue(chunk, std::move(made), FrameKind::reduce_chunk);
        if (routes_.of(chunk).inputs.size() > 1) --steps_due_;
        --states_[chunk].holds;  // The frames of the sum or the final chunk still hold the chunk.
        if (!routes_.of(chunk).sums.empty()) take_sum(chunk, Edge::kSelf, sum);
    });
}

/// A member that makes no sum of its own adds its input, which need not arrive.
void RoutedOp::take_sum(std::size_t chunk, std::size_t partner, const Buffer &sum) {
    const Route &route = routes_.of(chunk);
    Addition &sums = states_[chunk].sums;
    if (collect(sums, route.sums, partner, sum) + (route.inputs.empty() ? 1 : 0) < route.sums.size()) return;
    marks_[chunk] |= kStoring;
    steps_->finish(chunk_of(chunk), std::exchange(sums.operands, {}), onward(route), final_sender(chunk), finisher(chunk));
}

ChunkSteps::Done RoutedOp::finisher(std::size_t chunk) {
    return [this, chunk] {
        marks_[chunk] |= kFinal;
        --steps_due_;
        if (routes_.of(chunk).adds() && routes_.of(chunk).holds_final) release(chunk);
    };
}

/// Marks the partners whose frames a chunk waits for.
void RoutedOp::add_missing(std::size_t chunk, std::vector<bool> &missing) const {
    const Route &route = routes_.of(chunk);
    const auto add = [&](const Addition &addition, const std::vector<Edge> &edges) {
        bool lacks = false;
        for (std::size_t place = 0; place < edges.size() && (addition.arrived == 0 || !addition.operands.empty()); ++place) {
            if (edges[place].partner == Edge::kSelf || (addition.arrived > 0 && addition.operands[place].bytes)) continue;
            lacks = missing[edges[place].partner] = true;
        }
        return lacks;
    };
    if (route.adds() && chunk >= granted_) {  // It has no room until earlier chunks have been sent.
        for (std::size_t partner = 0; partner < outboxes_.size(); ++partner)
            missing[partner] = missing[partner] || !outboxes_[partner].finals.empty() || !outboxes_[partner].sums.empty();
        return;
    }
    const bool lacks = route.adds() && (add(states_[chunk].inputs, route.inputs) || add(states_[chunk].sums, route.sums));
    if (!lacks && route.source) missing[route.source->partner] = true;
}

/// Returns the members that the first open chunk of each route waits for.
std::vector<PeerId> RoutedOp::waits_for() const {
    std::vector<bool> missing(outboxes_.size());
    std::vector<bool> seen(routes_.routes.size());
    for (std::size_t chunk = 0; chunk < marks_.size() && !finished(); ++chunk) {
        const Route &route = routes_.of(chunk);
        const bool is_open = route.is_due() ? !(marks_[chunk] & kStoring)
                                            : route.adds() && states_[chunk].inputs.arrived + 1 < route.inputs.size();
        if (!is_open || seen[routes_.chunks[chunk].route]) continue;
        seen[routes_.chunks[chunk].route] = true;
        add_missing(chunk, missing);
    }
    std::vector<PeerId> peers;
    for (std::size_t partner = 0; partner < missing.size(); ++partner) {
        if (missing[partner]) peers.push_back(peer_of(partner));
    }
    return peers;
}

// ------------------------------------------------------------------------------------------------------------------ credits --

/// A sum of this member's input alone needs no frame.
void RoutedOp::grant(std::size_t limit) {
    while (granted_ < limit) {
        if (const std::size_t chunk = granted_++; routes_.of(chunk).inputs.size() == 1) add_inputs(chunk);
    }
}

/// A step or a frame no longer holds the chunk. A credit is sent when a quarter of the window is free, so that there are few.
void RoutedOp::release(std::size_t chunk) {
    --states_[chunk].holds;
    while (released_ < states_.size() && states_[released_].holds == 0)
        ++released_;
    const std::size_t limit = std::min(released_ + routes_.window, states_.size());
    if (limit <= granted_ || (limit < states_.size() && limit - granted_ < routes_.window / 4)) return;
    grant(limit);
    OutFrame credit;
    address(credit, FrameKind::reduce_credit, routes_.rank, 0, granted_);
    for (std::size_t partner = 0; partner < outboxes_.size(); ++partner) {
        Link *const link = links_.up(peer_of(partner));
        if (!link) continue;
        request_.tx_bytes += wire::kFrameHeaderBytes;
        link->send_urgent(credit);
    }
}

// ------------------------------------------------------------------------------------------------------------------ sending --

ChunkSteps::Send RoutedOp::final_sender(std::size_t chunk) {
    return [this, chunk](Payload &&made) { queue(chunk, std::move(made), FrameKind::gather_chunk); };
}

/// Queues a payload for all receivers of its form.
void RoutedOp::queue(std::size_t chunk, Payload &&payload, FrameKind kind) {
    const Route &route = routes_.of(chunk);
    const bool is_final = kind == FrameKind::gather_chunk;
    const std::vector<Edge> &edges = is_final ? route.final_to : route.sum_to;
    address(payload.frame, kind, routes_.rank, 0, chunk);
    // A chunk is compressed once for all receivers. A small call has no time for that allocation.
    if (edges.size() > 1 && !payload.frame.packed && !is_small()) payload.frame.packed = std::make_shared<Packed>();
    for (const Edge &edge : edges) {
        if (edge.form != payload.form) continue;
        Outbox &outbox = outboxes_[edge.partner];
        is_final ? outbox.finals.push_back(payload) : void(outbox.sums.emplace(chunk, payload));
        if (route.adds() && (!is_final || route.holds_final)) ++states_[chunk].holds;
        outbox.has_news = has_news_ = true;
    }
}

/// Starts the next chunk that goes from this member's send buffer to a partner. False: there is none, or it has no credit.
bool RoutedOp::start_next(std::size_t partner) {
    const std::vector<std::size_t> &starts = routes_.partners[partner].starts;
    std::size_t &next = outboxes_[partner].next_start;
    while (next < starts.size() && marks_[starts[next]] & kStarted)
        ++next;
    if (next == starts.size() || (spec().combines() && starts[next] >= outboxes_[partner].granted)) return false;
    const std::size_t chunk = starts[next++];
    const Route &route = routes_.of(chunk);
    const std::vector<Edge> &edges = spec().combines() ? route.sum_to : route.final_to;
    marks_[chunk] |= kStarted;
    for (const Edge &edge : edges)
        ++outboxes_[edge.partner].started;
    steps_->start(chunk_of(chunk), route.form, receivers(edges, route.form == Form::packed),
                  [this, chunk](Payload &&made) { queue(chunk, std::move(made), chunk_kind(spec().phases().first())); });
    return true;
}

bool RoutedOp::produce(Link &link, OutFrame &frame) {
    const std::size_t partner = partner_of(link.other());
    if (partner == outboxes_.size()) return false;
    Outbox &outbox = outboxes_[partner];
    const auto has_sum = [&] { return !outbox.sums.empty() && outbox.sums.begin()->first < outbox.granted; };
    // Other members wait for final chunks. But on a long path, these must fill the link while the last contributions travel.
    const bool delays_finals =
        spreads_ && link.round_trip() >= kLongPath && outbox.finals.size() < routes_.window / routes_.routes.size() / 4;
    const bool needs_frame = !has_sum() && (outbox.finals.empty() || delays_finals);
    const std::size_t lead = std::max<std::size_t>(steps_->lead(outboxes_.size()), needs_frame ? 1 : 0);
    while (outbox.started < lead && start_next(partner)) {
    }
    const bool is_final = !outbox.finals.empty() && !(delays_finals && has_sum());
    if (!is_final && !has_sum()) return false;
    Payload &next = is_final ? outbox.finals.front() : outbox.sums.begin()->second;
    const std::size_t chunk = next.frame.header.chunk();
    const bool is_short = routes_.algorithm == Algorithm::direct || routes_.algorithm == Algorithm::tree;
    if (!hand_over(link, partner, next, frame, chunk, is_short)) return false;
    is_final ? outbox.finals.pop_front() : void(outbox.sums.erase(outbox.sums.begin()));
    outbox.bytes_left -= std::min<std::uint64_t>(outbox.bytes_left, frame.header.bytes);
    const Route &route = routes_.of(chunk);
    if (!is_final) marks_[chunk] |= kSent;
    if (route.starts()) --outbox.started;
    if (route.adds() && (!is_final || route.holds_final)) release(chunk);  // This can make other links call produce().
    return true;
}

bool RoutedOp::wake_senders(Link &from) {
    // The partner may have posted the operation with this frame, or granted further chunks.
    const std::size_t sender = partner_of(from.other());
    const Outbox &own = outboxes_[sender];
    if (!own.finals.empty() || !own.sums.empty() || own.next_start < routes_.partners[sender].starts.size()) from.kick();
    if (!std::exchange(has_news_, false)) return true;
    for (std::size_t partner = 0; partner < outboxes_.size(); ++partner) {
        Outbox &outbox = outboxes_[partner];
        if (!std::exchange(outbox.has_news, false) || (outbox.finals.empty() && outbox.sums.empty())) continue;
        if (Link *const link = links_.up(peer_of(partner))) link->kick();
    }
    return true;
}

void RoutedOp::finish_local() {
    for (std::size_t chunk = 0; chunk < marks_.size() && !spec().combines(); ++chunk) {
        if (routes_.of(chunk).starts() && !(marks_[chunk] & kStarted))
            steps_->start(chunk_of(chunk), routes_.of(chunk).form, {}, [](Payload && /*unsent*/) {});
    }
}

}  // namespace pccl::peer
