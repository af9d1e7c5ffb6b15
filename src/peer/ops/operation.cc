// See operation.h.
#include "peer/ops/operation.h"

#include "collective/repair_plan.h"
#include "kernel/hash.h"

namespace pccl::peer {

wire::Bytes encode(const op::OperationSpec &spec) {
    wire::Bytes bytes;
    bytes.reserve(kMaxOpeningBytes);
    wire::Writer write(bytes);
    write(spec);
    return bytes;
}

std::uint64_t hash_of(const op::OperationSpec &spec) {
    struct Known {
        op::OperationSpec spec;
        std::uint64_t hash = 0;
    };
    thread_local std::array<Known, 8> recent;  // programs repeat a few calls
    for (const Known &known : recent) {
        if (known.hash != 0 && known.spec == spec) return known.hash;
    }
    const wire::Bytes bytes = encode(spec);
    std::shift_right(recent.begin(), recent.end(), 1);
    recent.front() = {spec, kernel::checksum(bytes.data(), bytes.size())};
    return recent.front().hash;
}

Operation::Operation(OpId id, ReduceRequest &request, std::uint64_t spec_hash, BufferPool &pool, StepRules rules)
    : id_(id), request_(request), spec_hash_(spec_hash), keeps_finals_(rules.keeps_finals),
      steps_(ChunkSteps::make(request, pool, this, rules)) {}

Operation::~Operation() { steps_->cancel(); }

std::vector<PeerId> Operation::partners() const {
    std::vector<PeerId> peers(partners_.size());
    std::ranges::transform(partners_, peers.begin(), &Partner::peer);
    return peers;
}

void Operation::use_link(Link &link) {
    Partner &partner = partners_.at(partner_of(link.other()));
    partner.local = link.local();
    partner.guarded = link.guarded();
    link.add_producer(this);
}

void Operation::posted_at(Link &link) {
    const auto partner = std::ranges::find(partners_, link.other(), &Partner::peer);
    if (partner != partners_.end() && !std::exchange(partner->posted, true)) link.eager_credit().give_back(partner->eager_bytes);
}

Received Operation::receive(const Arrival &arrival) {
    request_.rx_bytes += wire::kFrameHeaderBytes + arrival.header.bytes;
    return !take(arrival) ? Received::damaged : finished() ? Received::last : Received::part;
}

void Operation::address(OutFrame &frame, wire::FrameKind kind, std::size_t hop, std::size_t index, std::size_t aux) const {
    frame.header.kind = kind;
    frame.header.hop = static_cast<std::uint16_t>(hop);
    frame.header.epoch = id_.epoch.value;
    frame.header.tag = id_.tag.value;
    frame.header.seq = id_.seq;
    frame.header.index = static_cast<std::uint32_t>(index);
    frame.header.aux = static_cast<std::uint32_t>(aux);
    frame.header.offset = spec_hash_;
}

bool Operation::hand_over(Link &link, std::size_t partner, Payload &payload, OutFrame &frame, std::size_t chunk, bool keeps) {
    Partner &to = partners_[partner];
    const wire::FrameHeader &header = payload.frame.header;
    if (!to.posted) {
        if (!link.eager_credit().take(header.bytes, link.eager_budget())) return false;
        to.eager_bytes += header.bytes;
    }
    Source source{payload.memory, payload.frame.payload};
    if (payload.frame.keep && !keeps) source = {payload.stored ? Source::Memory::recvbuff : Source::Memory::gone, payload.stored};
    if (sent_.empty()) sent_.reserve(partners_.size());
    sent_.push_back({to.peer, header.kind, header.hop, header.index, header.aux, header.bytes, chunk, source,
                     keeps ? payload.frame.keep : nullptr});
    request_.tx_bytes += wire::kFrameHeaderBytes + header.bytes;
    frame = std::move(payload.frame);
    return true;
}

Source Operation::source(PeerId to, const wire::FrameHeader &header) const {
    const auto sent = std::ranges::find_if(sent_, [&](const SentFrame &frame) {
        return frame.to == to && frame.kind == header.kind && frame.hop == header.hop && frame.index == header.index &&
               frame.aux == header.aux && frame.bytes == header.bytes;
    });
    if (sent == sent_.end()) return {};
    // A final chunk can have overwritten the memory of a contribution. It shows that the contribution has been received.
    const bool is_outdated = header.kind == wire::FrameKind::reduce_chunk && sent->source.is_callers() &&
                             (marks_[sent->chunk] & (kStoring | kFinal)) != 0;
    return is_outdated ? Source{} : sent->source;
}

void Operation::record_finals() {
    if (!keeps_finals_) {
        if (finished()) request_.finals = {{0, spec().count, request_.world}};
        return;
    }
    op::FinalRanges finals = std::move(request_.finals);
    for (std::size_t chunk = 0; chunk < marks_.size(); ++chunk) {
        if (marks_[chunk] & kFinal) finals.push_back(range_of(chunk));
    }
    request_.finals = collective::joined(std::move(finals));
}

void Operation::suspend_for_repair() {
    if (!keeps_finals_) return start_over();
    steps_->drain();  // No chunk becomes final after it was recorded.
    record_finals();
    steps_->put_back([this](std::size_t chunk) { return (marks_[chunk] & kFinal) != 0; });
}

void Operation::start_over() {
    steps_->drain();
    steps_->put_back([](std::size_t /*chunk*/) { return false; });
    request_.finals.clear();
}

}  // namespace pccl::peer
