// One hierarchical all-reduce at one member: the members of a site add their inputs on the way to the chunk's head, the sums
// of the sites cross once between the heads, and each head sends the final chunk to its site. The plan is in
// collective/hierarchical_plan.h. I/O thread only.
//
// A reduce-scatter or a reduce ends when the owner of each chunk has combined the sums.
//
// Between two sites, each direction carries the buffer once, where a ring carries it 2(N-1)/N times. With quantization, only the
// data between sites is quantized: the sum of each site, once, and with more than two sites the result. In a grid, each
// input is quantized too, and the result travels on as it has arrived.
//
// A member combines the inputs to a chunk when all have arrived, in one fixed order and in pieces that fit the cache. Credits
// bound the memory that inputs and sums take there. Final chunks are received directly into the receive buffer, except for
// quantized ones. In place, overwritten input is saved first. Input that has not been sent cannot be overwritten, since the final
// chunk depends on it.
//
// The arithmetic on a chunk goes through `work` (chunk_work.h), so a chunk can become final after receive() has returned.
//
// On a device, chunks travel through memory of the library, and the host does the arithmetic.
#pragma once

#include <deque>
#include <functional>
#include <map>
#include <optional>
#include <vector>

#include "collective/hierarchical_plan.h"
#include "peer/link/link_table.h"
#include "peer/ops/operation.h"

namespace pccl::peer {

class HierarchicalOp final : public Operation {
public:
    HierarchicalOp(OpId id, ReduceRequest &request, std::uint64_t spec_hash, const std::vector<PeerId> &ring, std::size_t rank,
                   const collective::HierarchicalPlan &plan, BufferPool &pool, LinkTable &links);
    ~HierarchicalOp() override { work.drop(); }

    const char *reject_reason(PeerId from, const wire::FrameHeader &header) const override;
    Intake prepare_receive(const wire::FrameHeader &header) override;
    Received receive(const wire::FrameHeader &header, std::byte *payload, const Buffer &keep) override;
    Source source(PeerId to, const wire::FrameHeader &sent) const override;
    bool produce(Link &link, OutFrame &frame) override;
    std::size_t links_on_uplink() const override { return links_on_uplink_; }
    bool finished() const override { return finals_ == finals_due_; }
    std::vector<PeerId> waits_for() const override;
    void posted_at(Link &link) override;
    bool wake_senders(Link &from) override;
    void record_finals() override;
    void suspend_for_repair() override;

private:
    struct Member {
        bool partner = false;                  ///< this member exchanges frames with it
        std::deque<OutFrame> outbox;           ///< final chunks to send to it; on a device, inputs too
        std::map<std::size_t, OutFrame> sums;  ///< by chunk: sums to send to it, once it has granted them
        std::deque<std::size_t> inputs;        ///< chunks whose plain input this member has not yet sent to it, or read for it
        std::size_t reading = 0;               ///< inputs that a device is reading for it
        std::size_t granted = 0;               ///< it accepts inputs and sums of chunks below this number
        Partner credit;
    };
    /// The state of a chunk. kSent: this member's input, or a sum with it, has been given to the links. kStoring: its final
    /// values are known, and a worker can be writing them.
    enum Mark : std::uint8_t { kFinalIn = 1, kSaved = 2, kSent = 4, kStoring = 8 };
    /// The checksums of a final chunk as it goes to this site, and as it goes packed to other sites.
    struct Checksums {
        std::uint64_t near = 0;
        std::uint64_t packed = 0;
    };
    /// Writes the plain values of a final chunk, on any thread.
    using WriteFinal = std::function<void(std::byte *final)>;
    /// A chunk that this member combines.
    struct OpenChunk {
        std::vector<Buffer> inputs;      ///< in the order of its operands. On the host, this member's own is null
        std::vector<Buffer> sums;        ///< by site
        Buffer residual, lost;           ///< on a device: the error feedback of the chunk, and the next one
        std::size_t inputs_missing = 0;  ///< and, on a device, the residual
        std::size_t sums_missing = 0;
        std::size_t unsent = 0;  ///< frames of the chunk that have not been given to the links yet
        bool complete = false;
    };

    std::size_t in_bytes(std::size_t elements) const { return request_.in_bytes(elements); }
    std::size_t crossing_bytes(std::size_t elements, bool final) const;
    bool heads(std::size_t chunk) const { return plan_.head(chunk, site_) == rank_; }
    bool receives_packed(std::size_t chunk) const { return plan_.is_grid() || (quantized() && heads(chunk)); }
    bool gathers() const { return spec().has(op::Phase::gather_from_owner); }
    /// True if the chunk becomes final at this member.
    bool is_due(std::size_t chunk) const { return gathers() || plan_.owner(chunk) == rank_; }
    std::size_t receiver(std::size_t chunk) const;
    bool sends_sum(std::size_t chunk) const { return receiver(chunk) != rank_; }
    bool packs_sum(std::size_t chunk) const { return quantized() && sends_sum(chunk) && heads(chunk); }
    op::Type sum_type(std::size_t chunk) const { return heads(chunk) ? wide_ : accumulator_; }
    std::size_t operand_of(std::size_t chunk, std::size_t rank) const;
    std::size_t contribution_bytes(std::size_t chunk, std::size_t from, std::size_t to) const;
    bool is_local(std::size_t rank) const;
    static std::uint64_t checksum_of(const std::byte *payload, std::size_t bytes, bool sampled);

    const char *sum_reject_reason(const wire::FrameHeader &header) const;
    const char *final_reject_reason(const wire::FrameHeader &header) const;

    void grant(std::size_t limit);
    void release();
    [[nodiscard]] UndoLog::Copy save_later(std::size_t chunk);
    void take_input(std::size_t chunk, std::size_t from, const Buffer &input);
    void take_final(const wire::FrameHeader &header, std::byte *payload, const Buffer &keep);
    void sum_up(std::size_t chunk);
    void add_chunk(std::size_t chunk, const OpenChunk &of, std::byte *sum) const;
    void add_inputs(std::size_t chunk, const OpenChunk &of, op::Span piece, op::Type type, std::byte *sum) const;
    void take_own_sum(std::size_t chunk, const Buffer &sum, std::uint64_t checksum);
    void send_sum(std::size_t chunk, const Buffer &sum, std::uint64_t checksum);
    void complete(std::size_t chunk);
    void combine_sums(const OpenChunk &of, op::Span span, std::byte *final) const;
    void combine_packed_sums(const OpenChunk &of, op::Span span, std::byte *final) const;
    std::size_t last_other_site() const { return site_ + 1 == plan_.sites() ? site_ - 1 : plan_.sites() - 1; }
    void combine_and_pack(const OpenChunk &of, op::Span span) const;
    void unpack_final(op::Span span, const std::byte *packed, std::byte *final) const;
    void make_final(std::size_t chunk, const Buffer &packed, WriteFinal write, std::optional<std::uint64_t> checksum = {});
    void finish(std::size_t chunk, const Buffer &held, const Buffer &packed, Checksums checksums);
    void publish(std::size_t chunk, const Buffer &held, const Buffer &packed, Checksums checksums);
    wire::FrameHeader own_header(wire::FrameKind kind, std::size_t chunk) const;
    OutFrame frame_of(wire::FrameKind kind, std::size_t chunk, const std::byte *payload, std::size_t bytes, const Buffer &keep,
                      std::size_t planes, std::uint64_t checksum) const;
    bool has_input_for(const Member &member) const { return !member.inputs.empty() && member.inputs.front() < member.granted; }
    OutFrame input_frame(std::size_t chunk, const Buffer &read) const;
    void pack_input(op::Span span, const std::byte *input, std::byte *packed) const;
    std::size_t next_input(Member &member);
    void read_ahead(std::size_t to);
    kernel::Feedback feedback(const OpenChunk &of, op::Span span, std::size_t from) const;
    void read_own(std::size_t chunk);
    void keep_residual(op::Span span) const;
    void save_residual(const OpenChunk &of, op::Span span) const;

    std::size_t rank_, site_;
    collective::HierarchicalPlan plan_;
    const std::size_t links_on_uplink_ =
        plan_.is_grid() ? static_cast<std::size_t>(std::ranges::count(plan_.partners(rank_), true)) : plan_.links_of(site_);
    BufferPool &pool_;
    LinkTable &links_;
    op::Type accumulator_;
    op::Type wide_;  ///< the type in which sums are computed: with quantization, the one that is packed

    std::vector<Member> members_;      ///< by rank
    std::vector<std::uint8_t> marks_;  ///< Mark, per chunk
    const bool was_on_device_;         ///< the call began with arithmetic on a device
    std::map<std::size_t, OpenChunk>
        open_;  ///< by chunk: from the first one that is not released to the last one that is granted
    std::size_t window_ = 1;
    std::size_t granted_ = 0;  ///< the others may send inputs and sums of chunks below this number
    std::size_t finals_ = 0;   ///< chunks that have become final here
    std::size_t finals_due_ = 0;
    bool news_ = false;  ///< there are new frames for several partners
};

}  // namespace pccl::peer
