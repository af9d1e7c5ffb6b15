// See chunk_steps.h.
#include "peer/ops/chunk_steps.h"

#include "kernel/hash.h"
#include "peer/ops/device_steps.h"
#include "peer/ops/host_steps.h"

namespace pccl::peer {

std::shared_ptr<ChunkSteps> ChunkSteps::make(ReduceRequest &request, BufferPool &pool, const void *owner, StepRules rules) {
    if (request.has_device_steps()) return std::make_shared<DeviceSteps>(request, pool, owner, rules);
    return std::make_shared<HostSteps>(request, pool, owner, rules);
}

ChunkSteps::ChunkSteps(ReduceRequest &request, BufferPool &pool, const void *owner, StepRules rules)
    : request_(request), pool_(pool), owner_(owner), rules_(rules),
      finals_stay_(rules.keeps_finals && request.keeps_finals_in_place()), sums_(request) {}

std::uint64_t ChunkSteps::checksum(const std::byte *bytes, std::size_t size, bool sampled) {
    return sampled ? kernel::sampled_checksum(bytes, size) : kernel::checksum(bytes, size);
}

Payload ChunkSteps::payload(op::Span span, Form form, const std::byte *bytes, const Buffer &keep, std::uint64_t checksum,
                            Source::Memory memory) const {
    Payload made;
    made.frame.header.bytes = static_cast<std::uint32_t>(bytes_of(form, span.count));
    made.frame.header.checksum = checksum;
    made.frame.payload = bytes;
    made.frame.keep = keep;
    made.frame.owner = keep ? nullptr : owner_;
    made.frame.planes = static_cast<std::uint8_t>(form == Form::packed ? 1 : bytes_of(form, 1));
    made.form = form;
    made.memory = keep ? Source::Memory::library : memory;
    return made;
}

Payload ChunkSteps::as_made(std::span<const std::byte> bytes, const Buffer &keep) const {
    Payload made =
        payload({}, Form::plain, bytes.data(), keep, kernel::checksum(bytes.data(), bytes.size()), Source::Memory::library);
    made.frame.header.bytes = static_cast<std::uint32_t>(bytes.size());
    made.frame.planes = 1;
    return made;
}

}  // namespace pccl::peer
