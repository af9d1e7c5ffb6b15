// See copy.h.
#include "device/copy.h"

#include <algorithm>
#include <cstring>
#include <vector>

#include "device/check/first_use.h"
#include "device/cuda_place.h"

namespace pccl::device {

Result<std::unique_ptr<Queue>> make_queue(Place place) {
    PCCL_TRY(usable(place.device));
    return driver()->make_queue(place.device);
}

Status CopyQueue::open(Place place) {
    if (place.host() || queues_.contains(place.device)) return {};
    auto made = make_queue(place);
    if (!made) return made.error();
    queues_.emplace(place.device, std::move(*made));
    return {};
}

Result<std::unique_ptr<CopyQueue>> CopyQueue::make(Place first) {
    std::unique_ptr<CopyQueue> made(new CopyQueue(first.device));
    PCCL_TRY(made->open(first));
    return made;
}

Status CopyQueue::copy(void *to, const void *from, std::size_t bytes, Place place) {
    if (place.host() || place.device == first_) {
        queue().copy(to, from, bytes);
        return {};
    }
    PCCL_TRY(open(place));
    Queue &other = *queues_.at(place.device);
    queue().release_to(other.stream());
    other.copy(to, from, bytes);
    other.release_to(queue().stream());
    const Result<bool> is_sound = other.passed(0);
    return is_sound ? Status{} : is_sound.error();
}

Status copy_now(void *to, const void *from, std::size_t bytes) {
    if (bytes == 0) return {};
    const Place source = place_of(from), target = place_of(to);
    if (source.host() && target.host()) {
        std::memcpy(to, from, bytes);
        return {};
    }
    if (!source.host() && !target.host() && source != target) {  // See CopyQueue.
        std::vector<std::byte> piece(std::min(bytes, std::size_t{16} << 20U));
        for (std::size_t at = 0; at < bytes; at += piece.size()) {
            const std::size_t now = std::min(piece.size(), bytes - at);
            PCCL_TRY(copy_now(piece.data(), static_cast<const std::byte *>(from) + at, now));
            PCCL_TRY(copy_now(static_cast<std::byte *>(to) + at, piece.data(), now));
        }
        return {};
    }
    const auto queue = make_queue(source.host() ? target : source);
    if (!queue) return queue.error();
    (*queue)->copy(to, from, bytes);
    return (*queue)->drain();
}

Status wait_for(const void *address, void *stream) {
    const Place place = stream ? place_of(address) : Place{};
    if (place.host()) return await_by_cuda(address, stream);
    const auto queue = make_queue(place);
    if (!queue) return queue.error();
    (*queue)->follow(stream);
    return (*queue)->drain();
}

}  // namespace pccl::device
