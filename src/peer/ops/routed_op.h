// One direct, tree, one-hop or hierarchical operation at one member. collective/routes.h says which chunk goes where. I/O thread
// only.
//
// A member adds the operands of a chunk when all of them have arrived, in one fixed order. Credits bound the memory that they
// take meanwhile: a sender sends only the chunks that it was granted. All members work through the chunks in ascending order, so
// all grant the first chunk that is not final, and there is always progress. In place, input that has not been sent cannot be
// overwritten, since the final chunk depends on it.
//
// Own chunks of an all-gather or a broadcast are written to the receive buffer when they are started. They count as received from
// the beginning, because every other member depends on their being sent.
#pragma once

#include <list>
#include <map>
#include <memory>
#include <vector>

#include "collective/routes.h"
#include "peer/link/link_table.h"
#include "peer/ops/operation.h"

namespace pccl::peer {

class RoutedOp final : public Operation {
public:
    RoutedOp(OpId id, ReduceRequest &request, std::uint64_t spec_hash, const std::vector<PeerId> &ring,
             std::shared_ptr<const collective::Routes> routes, BufferPool &pool, LinkTable &links);

    void begin() override { grant(std::min(routes_.window, states_.size())); }
    const char *reject_reason(PeerId from, const wire::FrameHeader &header) const override;
    Intake prepare_receive(const wire::FrameHeader &header) override;
    bool produce(Link &link, OutFrame &frame) override;
    bool finished() const override { return steps_due_ == 0; }
    std::vector<PeerId> waits_for() const override;
    bool wake_senders(Link &from) override;
    void finish_local() override;
    bool owns_all() const override;
    bool spreads() const override { return spreads_; }
    std::uint64_t bytes_left(const Link &link) const override;
    std::size_t links_on_uplink() const override { return routes_.links_on_uplink; }

private:
    using Edge = collective::Edge;
    using Route = collective::Route;

    /// The frames for one partner.
    struct Outbox {
        std::list<Payload> finals;
        std::map<std::size_t, Payload> sums;  ///< These are inputs and sums, by chunk. They wait for the partner's credit.
        std::size_t granted = 0;              ///< The partner accepts inputs and sums of chunks below this number.
        std::size_t next_start = 0;           ///< The chunks before this entry of Routes::Partner::starts have been started.
        std::size_t started = 0;              ///< This many chunks have been started, and not yet given to the link.
        std::uint64_t bytes_left = 0;         ///< It is counted only if the operation spreads.
        bool has_news = false;                ///< Its link must be woken.
    };
    /// The operands of one addition. They are empty until the first one arrives, and after the last one.
    struct Addition {
        Operands operands;
        std::size_t arrived = 0;
    };
    struct State {
        Addition inputs;
        Addition sums;
        std::size_t holds = 0;  ///< The chunk takes a place in the window until this many steps and frames are done.
    };

    bool take(const Arrival &arrival) override;
    op::FinalRange range_of(std::size_t chunk) const override;

    Chunk chunk_of(std::size_t number) const { return {routes_.chunks[number].span, number}; }
    Receivers receivers(const std::vector<Edge> &edges, bool packed) const;
    Onward onward(const Route &route) const { return {receivers(route.final_to, false), receivers(route.final_to, true)}; }
    const char *operand_reject_reason(std::size_t partner, const wire::FrameHeader &header) const;
    void count_bytes_left();

    static std::size_t collect(Addition &addition, const std::vector<Edge> &edges, std::size_t partner, const Buffer &bytes);
    void add_inputs(std::size_t chunk);
    void take_sum(std::size_t chunk, std::size_t partner, const Buffer &sum);
    void queue(std::size_t chunk, Payload &&payload, wire::FrameKind kind);
    ChunkSteps::Send final_sender(std::size_t chunk);
    ChunkSteps::Done finisher(std::size_t chunk);
    void grant(std::size_t limit);
    void release(std::size_t chunk);
    bool start_next(std::size_t partner);
    void add_missing(std::size_t chunk, std::vector<bool> &missing) const;

    const std::shared_ptr<const collective::Routes> shared_routes_;
    const collective::Routes &routes_;
    LinkTable &links_;
    std::vector<Outbox> outboxes_;  ///< by partner
    std::vector<State> states_;     ///< by chunk; empty if nothing is added
    std::size_t steps_due_ = 0;     ///< This many final chunks and additions of arrived inputs are not done yet.
    std::size_t released_ = 0;      ///< The chunks below this number take no place in the window.
    std::size_t granted_ = 0;       ///< The others may send inputs and sums of chunks below this number.
    bool spreads_ = false;
    bool has_news_ = false;  ///< An outbox has news.
};

}  // namespace pccl::peer
