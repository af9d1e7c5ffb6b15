// See copy.h.
#include "device/copy.h"

#include <cstring>

#include "device/check/first_use.h"
#include "device/cuda_place.h"

namespace pccl::device {

Result<std::unique_ptr<Queue>> make_queue(Place place, AuditsWait where) { return make_checked_queue(place.device, where); }

Status copy_now(void *to, const void *from, std::size_t bytes) {
    if (bytes == 0) return {};
    const Place source = place_of(from), target = place_of(to);
    if (source.host() && target.host()) {
        std::memcpy(to, from, bytes);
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
    (*queue)->wait_for(stream);
    return (*queue)->drain();
}

}  // namespace pccl::device
