// One collective operation at one member, with any algorithm: takes received frames, combines them and produces the frames to
// send. I/O thread only.
//
// The engine creates an operation when its call is posted, feeds it the frames of its partners and ends it when the group has
// committed or failed it. The links pull frames from it (Producer).
#pragma once

#include <algorithm>
#include <cstdint>
#include <functional>
#include <memory>
#include <set>
#include <utility>
#include <vector>

#include "peer/link/link.h"
#include "peer/memory/buffer_pool.h"
#include "peer/ops/chunk_work.h"
#include "peer/ops/request.h"

namespace pccl::peer {

class DeviceSteps;

/// The result of receiving a chunk.
enum class Received {
    part,
    last,     ///< this member now holds the whole result
    damaged,  ///< the checksum is wrong. Only for chunks whose Intake has `taker_checks`. The chunk counts as not received
};

/// The memory that the payload of a sent frame came from.
struct Source {
    enum class Memory {
        none,      ///< this frame was not sent
        gone,      ///< memory of the library that has been reused
        library,   ///< memory of the library: the program does not write to it
        sendbuff,  ///< the caller's send buffer
        recvbuff,  ///< the caller's receive buffer
    } memory = Memory::none;
    const std::byte *bytes = nullptr;
};

/// The phase that a chunk of this kind belongs to. Kinds other than gather_chunk belong to the reduction.
constexpr op::Phase phase_of(wire::FrameKind kind) {
    return kind == wire::FrameKind::gather_chunk ? op::Phase::gather_from_owner : op::Phase::reduce_to_owner;
}
constexpr wire::FrameKind chunk_kind(op::Phase phase) {
    return phase == op::Phase::gather_from_owner ? wire::FrameKind::gather_chunk : wire::FrameKind::reduce_chunk;
}

/// A member that an operation sends frames to. Until it has posted the operation, frames to it need the link's eager credit.
class Partner {
public:
    /// Returns true if a frame of this size may be sent now, and takes the credit that it needs.
    [[nodiscard]] bool admit(Link &link, std::size_t bytes) {
        if (posted_) return true;
        if (!link.eager_credit().take(bytes, link.eager_budget())) return false;
        eager_bytes_ += bytes;
        return true;
    }
    /// The partner has posted the operation: its credit returns to the link.
    void posted(Link &link) {
        if (std::exchange(posted_, true)) return;
        link.eager_credit().give_back(std::exchange(eager_bytes_, 0));
    }

private:
    bool posted_ = false;
    std::size_t eager_bytes_ = 0;
};

/// The limit of an encoded OperationSpec.
inline constexpr std::size_t kMaxOpeningBytes = 64;
wire::Bytes encode(const op::OperationSpec &spec);

/// The hash by which members notice that their specifications differ.
std::uint64_t hash_of(const op::OperationSpec &spec);

/// Computes ((c0 op c1) op c2) ... from the inputs of all members, and finishes it. `final` must not be one of them.
void combine_in_order(const op::OperationSpec &spec, const std::vector<const std::byte *> &inputs, std::size_t count,
                      std::byte *final, BufferPool &pool);

class Operation : public Producer {
public:
    /// `request` outlives the operation. `spec_hash` goes with every chunk, so chunks of members whose specs differ are never
    /// combined.
    Operation(OpId id, ReduceRequest &request, std::uint64_t spec_hash, std::vector<PeerId> ring)
        : id_(id), request_(request), spec_hash_(spec_hash), ring_(std::move(ring)) {}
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

    /// The engine has accepted the call, so the buffers have the right sizes and no other operation uses them.
    virtual void begin() {}
    /// Returns why this chunk from `from` is invalid now, or null if it is valid.
    virtual const char *reject_reason(PeerId from, const wire::FrameHeader &header) const = 0;
    /// Returns where the payload of a valid chunk goes.
    virtual Intake prepare_receive(const wire::FrameHeader &header) = 0;
    /// The payload of a valid chunk has arrived.
    virtual Received receive(const wire::FrameHeader &header, std::byte *payload, const Buffer &keep) = 0;
    /// Returns the memory that the payload of the chunk with this header came from when it was sent to `to`.
    virtual Source source(PeerId to, const wire::FrameHeader &sent) const = 0;
    virtual bool finished() const = 0;
    /// This member alone combines the contributions of all others.
    virtual bool owns_all() const { return false; }
    /// The members whose frames are missing here. Empty once finished.
    virtual std::vector<PeerId> waits_for() const = 0;
    /// Writes the final ranges of the receive buffer, and the number of contributors to each, to the request.
    virtual void record_finals() {
        if (finished()) request_.finals = {{0, spec().count, request_.world}};
    }
    /// The operation will continue in another epoch and has been detached from all links. In place, elements that are not final
    /// get their input back. This default keeps no final element: the operation restarts.
    virtual void suspend_for_repair();
    /// Restores the whole input, so that the call can be repeated in the next epoch, as in a fixed group.
    void start_over();
    /// The operation is committed and sends nothing more. Writes the elements of the receive buffer that depend on no other
    /// member.
    virtual void finish_local() {}
    /// The other side of the link has posted the operation, so frames to it need no credit.
    virtual void posted_at(Link &link) = 0;
    /// After a chunk from `from`: wakes the links that have new frames to send. False: only the link to the successor can have
    /// some.
    virtual bool wake_senders(Link & /*from*/) { return false; }

    /// Null: the buffers are in host memory. Otherwise the operation continues after receive() when a device has done its steps.
    const std::shared_ptr<DeviceSteps> &device() const { return device_; }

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

    ChunkWork work;
    bool stirred = false;           ///< the engine's last event concerned it, so it can have new frames at any moment
    bool dozes = false;             ///< at some link
    bool samples = false;           ///< all its chunks get sampled checksums
    bool samples_partials = false;  ///< its contributions and partial results do
    bool reported = false;          ///< the host knows that it has finished or failed
    std::vector<PeerId> silent;     ///< members whose call must be known before this member may report that it has finished
    std::vector<PeerId> asked;      ///< members whose chunks have another hash, and whose openings were requested
    bool finals_recorded = false;   ///< record_finals() has run
    std::string broken;             ///< why it must fail: a member has sent content that is invalid. Empty: none has
    bool spoiled = false;           ///< it failed because the program changed or freed one of its buffers
    PackedPtr arrived_packed;       ///< the compressed form of the chunk given to receive(); null if it was sent plain

protected:
    wire::FrameHeader header(wire::FrameKind kind) const {
        wire::FrameHeader header;
        header.kind = kind;
        header.epoch = id_.epoch.value;
        header.tag = id_.tag.value;
        header.seq = id_.seq;
        header.offset = spec_hash_;
        return header;
    }

    /// The rank of a member, or the number of members if `peer` is none.
    std::size_t rank_of(PeerId peer) const { return static_cast<std::size_t>(std::ranges::find(ring_, peer) - ring_.begin()); }

    /// The byte planes that compression splits a payload of this type into: the size of an element, or 1 for quantized payloads.
    std::uint8_t planes(op::Type type) const { return static_cast<std::uint8_t>(quantized() ? 1 : op::size_of(type)); }

    std::uint64_t checksum(const std::byte *payload, std::size_t bytes) const {
        return samples ? kernel::sampled_checksum(payload, bytes) : kernel::checksum(payload, bytes);
    }

    std::uint64_t checksum(const std::byte *payload, std::size_t bytes, wire::FrameKind kind) const {
        const bool sampled = samples_partials && kind == wire::FrameKind::reduce_chunk;
        return sampled ? kernel::sampled_checksum(payload, bytes) : checksum(payload, bytes);
    }

    bool quantized() const { return spec().quantized(); }

    /// Returns this member's input of a span in host memory. `held` gets the memory if the input is not in the send buffer.
    const std::byte *input_of(op::Span span, Buffer &held, BufferPool &pool) const;
    /// With streams: makes one step of a ring on a quantized chunk, in pieces, so that no plain form of the chunk exists.
    void round_streamed(op::Rounding step, op::Span span, std::byte *packed) const;
    /// The receive buffer has the plain result of a span.
    void note_result(op::Span span) const {
        if (request_.streams) request_.streams->arrived(span);
    }
    /// Takes a quantized final chunk. Returns a copy that lasts as long as the operation; null if none is kept.
    const std::byte *store_packed(op::Span span, const std::byte *packed) const;
    /// Gives `ready` a copy of the whole input in host memory: at once, or when a device has read it.
    void copy_input(BufferPool &pool, const std::function<void(const Buffer &)> &ready);
    /// Sets the payload of a frame to this member's input of the span, plain or quantized. It has `bytes` bytes.
    void fill_from_own(OutFrame &frame, op::Span span, std::size_t bytes, BufferPool &pool) const;
    /// As fill_from_own(), but if workers have the operation, the payload is written when the frame's `make` is called.
    void plan_from_own(OutFrame &frame, op::Span span, std::size_t bytes, BufferPool &pool) const;
    /// In a collective that only gathers: writes this member's own chunk to the receive buffer, with the values that the others
    /// receive. `frame` comes from fill_from_own().
    void store_own_chunk(const OutFrame &frame, op::Span span);
    /// Writes a received final chunk, plain or quantized, to the receive buffer, unless it was received there.
    void store_received(op::Span span, const std::byte *payload);

    /// The buffers are in the memory of a device if the request has one. `saves`: see DeviceSteps.
    void use_device(BufferPool &pool, bool saves);

    void place_own(OutFrame &frame, op::Span span, std::size_t bytes, BufferPool &pool) const;
    std::uint64_t make_own(op::Span span, std::byte *room, std::size_t bytes, wire::FrameKind kind) const;

    OpId id_;
    ReduceRequest &request_;
    std::uint64_t spec_hash_;
    const std::vector<PeerId> ring_;  ///< the members by rank
    std::shared_ptr<DeviceSteps> device_;
};

}  // namespace pccl::peer
