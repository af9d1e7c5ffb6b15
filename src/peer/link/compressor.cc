// See compressor.h.
#include "peer/link/compressor.h"

#include <algorithm>

#include "kernel/hash.h"

namespace pccl::peer {

namespace {

/// Shorter payloads are not compressed.
constexpr std::size_t kLeastBytes = 512;
/// Shorter payloads are not worth a job.
constexpr std::size_t kLeastJobBytes = 32 << 10;

}  // namespace

void Compressor::observe(Time now, LinkWork work) {
    work.saved = saved_;
    work.codec = time_in_codec();
    gate_.observe(now, work);
}

bool Compressor::pack(OutFrame &frame, Producer &producer) {
    if (frame.planes == 0 || frame.header.bytes < kLeastBytes) return true;
    const bool state = frame.header.kind == wire::FrameKind::state_chunk || frame.header.kind == wire::FrameKind::post_chunk;
    const std::size_t kind = CompressionGate::kind_of(frame.planes, state);
    if (!gate_.may_want(kind)) return true;
    if (frame.packed && frame.packed->tried) {
        if (gate_.open(kind)) use_packed(frame, &producer);
        return true;
    }
    if (!gate_.wants(kind, monotonic_now())) return true;
    const bool is_bulk = frame.header.bytes >= kLeastJobBytes && !frame.brief;
    const auto packing = std::make_shared<Packing>();
    packing->memory = packed_memory(frame.header.bytes);
    packing->frame = std::exchange(frame, {});
    packing->producer = &producer;
    packing->kind = kind;
    if (is_bulk && gate_.open(kind) && choice_.hands_over()) {  // a trial stays here: its result decides about the next chunk
        hand_over(packing);
        return false;
    }
    is_bulk ? choice_.work_here([&] { packing->compress(); }) : packing->compress();
    finish(*packing);
    frame = std::move(packing->frame);
    return true;
}

void Compressor::make_by_worker(OutFrame frame) {
    const auto packing = std::make_shared<Packing>();
    packing->frame = std::move(frame);
    hand_over(packing);
}

/// Any thread.
void Compressor::Packing::compress() {
    frame.make_now();
    if (!memory) return;
    is_compressed = true;
    took = pack_into(memory, packed, frame.payload, frame.header.bytes, frame.planes);
    // The frame then has the checksum of the packed bytes. If the program has changed its buffer since the frame was made, the
    // plain payload must be sent, so that the receiver finds the wrong checksum.
    if (packed.bytes && frame.owner && !kernel::has_checksum(frame.payload, frame.header.bytes, frame.header.checksum))
        packed.bytes.reset();
}

void Compressor::hand_over(const std::shared_ptr<Packing> &packing) {
    const auto job = std::make_shared<Workers::Job>();
    job->work = [work = packing.get()] { work->compress(); };
    job->then = [this, packing] {
        if (packing->is_dropped) return;  // this object can have ended
        choice_.note(std::exchange(packing->job, nullptr)->took);
        if (packing->is_compressed) finish(*packing);
        on_packed_();
    };
    waiting_.push_back(packing);
    packing->job = job;
    workers_.give(choice_.next(), job);
}

void Compressor::finish(Packing &packing) {
    OutFrame &frame = packing.frame;
    const std::size_t plain = frame.header.bytes;
    gate_.learn(packing.kind, plain, packing.packed.bytes ? packing.packed.length : plain, packing.took, monotonic_now());
    if (!frame.packed) frame.packed = std::make_shared<Packed>();
    if (!frame.packed->tried) *frame.packed = std::move(packing.packed);
    use_packed(frame, packing.producer);
}

void Compressor::use_packed(OutFrame &frame, Producer *producer) {
    const Packed &packed = *frame.packed;
    if (!packed.bytes) return;
    frame.make_now();
    const std::size_t saved = frame.header.bytes - packed.length;
    frame.header.planes = packed.planes;
    frame.header.bytes = packed.length;
    frame.header.checksum = packed.checksum;
    frame.payload = packed.bytes.get();
    frame.keep = packed.bytes;
    frame.owner = nullptr;
    saved_ += saved;
    if (producer) producer->sent_smaller(saved);
}

bool Compressor::take_packed(OutFrame &frame) {
    const auto done = std::ranges::find_if(waiting_, [](const auto &packing) { return !packing->job; });
    if (done == waiting_.end()) return false;
    frame = std::move((*done)->frame);
    waiting_.erase(done);
    return true;
}

void Compressor::forget(const Producer *producer) {
    for (const auto &packing : waiting_) {
        if (packing->producer == producer) packing->producer = nullptr;
    }
}

void Compressor::drop_if(const std::function<bool(const Packing &)> &unwanted) {
    waiting_.remove_if([&](const auto &packing) {
        if (!unwanted(*packing)) return false;
        if (packing->job) workers_.await(*std::exchange(packing->job, nullptr));
        return packing->is_dropped = true;
    });
}

bool Compressor::detach(const void *owner) {
    const bool was_full = is_full();
    drop_if([&](const Packing &packing) { return packing.frame.owner == owner; });
    return was_full && !is_full();
}

void Compressor::clear() {
    drop_if([](const Packing &) { return true; });
}

}  // namespace pccl::peer
