// One collective operation at one member, with any algorithm: takes received frames, and produces the frames to send. It says
// which chunk goes where, and leaves the chunks themselves to its steps (chunk_steps.h). I/O thread only.
//
// The engine creates an operation when its call is posted, feeds it the frames of its partners and ends it when the group has
// committed or failed it. The links pull frames from it (Producer).
#pragma once

#include <algorithm>
#include <cstdint>
#include <memory>
#include <utility>
#include <vector>

#include "peer/link/link.h"
#include "peer/ops/chunk_steps.h"

namespace pccl::peer {

/// The result of receiving a chunk.
enum class Received {
    part,
    last,     ///< this member now holds the whole result
    damaged,  ///< the checksum is wrong. Only for chunks whose Intake has `taker_checks`. The chunk counts as not received
};

/// The phase that a chunk of this kind belongs to. Kinds other than gather_chunk belong to the reduction.
constexpr op::Phase phase_of(wire::FrameKind kind) {
    return kind == wire::FrameKind::gather_chunk ? op::Phase::gather_from_owner : op::Phase::reduce_to_owner;
}
constexpr wire::FrameKind chunk_kind(op::Phase phase) {
    return phase == op::Phase::gather_from_owner ? wire::FrameKind::gather_chunk : wire::FrameKind::reduce_chunk;
}

/// The limit of an encoded OperationSpec.
inline constexpr std::size_t kMaxOpeningBytes = 64;
wire::Bytes encode(const op::OperationSpec &spec);

/// The hash by which members notice that their specifications differ.
std::uint64_t hash_of(const op::OperationSpec &spec);

class Operation : public Producer {
public:
    /// `request` outlives the operation. `spec_hash` goes with every chunk, so chunks of members whose specs differ are never
    /// combined.
    Operation(OpId id, ReduceRequest &request, std::uint64_t spec_hash, BufferPool &pool, StepRules rules);
    ~Operation() override;

    OpId id() const { return id_; }
    const op::OperationSpec &spec() const { return request_.spec; }
    ReduceRequest &request() { return request_; }
    const ReduceRequest &request() const { return request_; }
    /// The specification that this member announces to a partner, and the one that it expects from it. In an exchange they differ
    /// from pair to pair.
    virtual op::OperationSpec told_to(PeerId /*partner*/) const { return spec(); }
    virtual op::OperationSpec expected_of(PeerId /*partner*/) const { return spec(); }
    /// Their hashes, which go with every chunk to and from the partner.
    virtual std::uint64_t spec_hash_to(PeerId /*partner*/) const { return spec_hash_; }
    virtual std::uint64_t spec_hash_from(PeerId /*partner*/) const { return spec_hash_; }

    /// The members with which this one exchanges frames.
    std::vector<PeerId> partners() const;
    /// The link leads to a partner. Chunks for a partner whose link is unknown are prepared for plain TCP.
    void use_link(Link &link);
    /// The other side of the link has posted the operation, so frames to it need no eager credit.
    void posted_at(Link &link);

    /// The engine has accepted the call, so the buffers have the right sizes and no other operation uses them.
    virtual void begin() {}
    /// Returns why this chunk from `from` is invalid now, or null if it is valid.
    virtual const char *reject_reason(PeerId from, const wire::FrameHeader &header) const = 0;
    /// Returns where the payload of a valid chunk goes.
    virtual Intake prepare_receive(const wire::FrameHeader &header) = 0;
    /// The payload of a valid chunk has arrived.
    Received receive(const Arrival &arrival);
    /// Returns the memory that the payload of the chunk with this header came from when it was sent to `to`.
    Source source(PeerId to, const wire::FrameHeader &header) const;
    virtual bool finished() const = 0;
    /// This member alone combines the contributions of all others.
    virtual bool owns_all() const { return false; }
    /// The members whose frames are missing here. Empty once finished.
    virtual std::vector<PeerId> waits_for() const = 0;
    /// Writes the final ranges of the receive buffer, and the number of contributors to each, to the request.
    virtual void record_finals();
    /// The operation will continue in another epoch and has been detached from all links. In place, elements that are not final
    /// get their input back. Without StepRules::keeps_finals no element is final, and the operation restarts.
    void suspend_for_repair();
    /// Restores the whole input, so that the call can be repeated in the next epoch, as in a fixed group.
    void start_over();
    /// The operation is committed and sends nothing more. Writes the elements of the receive buffer that depend on no other
    /// member.
    virtual void finish_local() {}
    /// After a chunk from `from`: wakes the links that have new frames to send. False: only the link to the successor can have
    /// some.
    virtual bool wake_senders(Link & /*from*/) { return false; }

    const std::shared_ptr<ChunkSteps> &steps() const { return steps_; }

    void sent_smaller(std::size_t bytes) override {
        request_.tx_bytes -= bytes;
        request_.tx_saved += bytes;
    }

    bool brief() const override {
        return std::max({request_.bytes(), request_.send.bytes(), request_.recv.bytes()}) < WorkerChoice::kLargeCall;
    }

    bool is_small() const override { return request_.is_small(); }

    bool attended() const override { return request_.attended; }

    bool falls_asleep() override {
        dozes = dozes || !stirred;
        return !stirred;
    }

    bool is_silent(PeerId member) const { return std::ranges::find(silent, member) != silent.end(); }

    bool stirred = false;          ///< the engine's last event concerned it, so it can have new frames at any moment
    bool dozes = false;            ///< at some link
    bool reported = false;         ///< the host knows that it has finished or failed
    std::vector<PeerId> silent;    ///< members whose call must be known before this member may report that it has finished
    std::vector<PeerId> asked;     ///< members whose chunks have another hash, and whose openings were requested
    bool finals_recorded = false;  ///< record_finals() has run
    std::string broken;            ///< why it must fail: a member has sent content that is invalid. Empty: none has
    bool spoiled = false;          ///< it failed because of its device, or because the program changed or freed a buffer

protected:
    /// The state of a chunk.
    enum Mark : std::uint8_t {
        kStarted = 1,  ///< The chunk has begun here, or this member has begun to add its operands.
        kSent = 2,     ///< This member's input, or a sum with it, has been given to a link.
        kStoring = 4,  ///< All that the final values need has arrived, and a device or a worker can be writing them.
        kFinal = 8,    ///< The final values are in the receive buffer.
    };
    static constexpr std::size_t kNoChunk = SIZE_MAX;

    /// Takes the payload of a valid chunk. False: it is damaged, and counts as not received.
    virtual bool take(const Arrival &arrival) = 0;
    /// Returns the elements of a chunk and the number of their contributors, if final chunks stay after a loss.
    virtual op::FinalRange range_of(std::size_t /*chunk*/) const { return {}; }

    void add_partner(PeerId peer) { partners_.push_back({peer}); }
    /// Returns the place of a member among the partners, or their number if it is none of them.
    std::size_t partner_of(PeerId peer) const {
        return static_cast<std::size_t>(std::ranges::find(partners_, peer, &Partner::peer) - partners_.begin());
    }
    PeerId peer_of(std::size_t partner) const { return partners_[partner].peer; }
    /// Returns these receivers and one more.
    Receivers with(std::size_t partner, Receivers others = {}) const {
        return {others.count + 1, others.local && partners_[partner].local, others.guarded && partners_[partner].guarded};
    }

    /// Writes the address of a frame into its header.
    void address(OutFrame &frame, wire::FrameKind kind, std::size_t hop, std::size_t index, std::size_t aux) const;
    /// Moves the frame of a payload into `frame`. False: it must wait, because the partner has not posted the operation and the
    /// link has no eager credit. `keeps`: the payload's memory is kept, so that the frame can be sent again.
    [[nodiscard]] bool hand_over(Link &link, std::size_t partner, Payload &payload, OutFrame &frame, std::size_t chunk,
                                 bool keeps = false);

    const OpId id_;
    ReduceRequest &request_;
    const std::uint64_t spec_hash_;
    const bool keeps_finals_;
    const std::shared_ptr<ChunkSteps> steps_;
    std::vector<std::uint8_t> marks_;  ///< These are Marks, by chunk.

private:
    struct Partner {
        PeerId peer;
        bool local = false;
        bool guarded = false;
        bool posted = false;
        std::size_t eager_bytes = 0;  ///< This credit of the link returns when the partner has posted the operation.
    };
    struct SentFrame {
        PeerId to;
        wire::FrameKind kind{};
        std::uint16_t hop = 0;
        std::uint32_t index = 0;
        std::uint32_t aux = 0;
        std::uint32_t bytes = 0;
        std::size_t chunk = kNoChunk;
        Source source;
        Buffer keep;
    };

    std::vector<Partner> partners_;
    std::vector<SentFrame> sent_;
};

}  // namespace pccl::peer
