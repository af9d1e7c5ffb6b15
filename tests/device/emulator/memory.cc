// See memory.h.
#include "memory.h"

#include <sys/mman.h>

#include <cstring>
#include <map>
#include <mutex>

#include "stop.h"

namespace emulator {
namespace {

struct Allocations {
    std::mutex mutex;
    std::map<std::uintptr_t, Allocation> by_address;
};

Allocations &allocations() {
    static auto *const all = new Allocations;  // streams run while the process ends
    return *all;
}

/// The addresses that the host cannot touch come before the content.
std::size_t hidden_bytes(Kind kind, std::size_t bytes) {
    constexpr std::size_t kPages = 64 << 10;
    return kind == Kind::device ? (bytes / kPages + 1) * kPages : 0;
}

}  // namespace

void *allocate(Kind kind, int device, std::size_t bytes) {
    const std::size_t hidden = hidden_bytes(kind, bytes);
    void *const address = ::mmap(nullptr, hidden + bytes, PROT_NONE, MAP_PRIVATE | MAP_ANONYMOUS, -1, 0);
    if (address == MAP_FAILED) return nullptr;
    std::byte *const first = static_cast<std::byte *>(address) + hidden;
    if (::mprotect(first, bytes, PROT_READ | PROT_WRITE) != 0) return nullptr;
    if (kind == Kind::device) std::memset(first, 0xCD, bytes);
    const auto begin = reinterpret_cast<std::uintptr_t>(address);
    const std::lock_guard lock(allocations().mutex);
    allocations().by_address[begin] = {kind, device, begin, bytes, first};
    return address;
}

void release(void *address) {
    const std::lock_guard lock(allocations().mutex);
    const auto entry = allocations().by_address.extract(reinterpret_cast<std::uintptr_t>(address));
    if (!entry) stop("memory is freed that was not allocated");
    const std::size_t bytes = hidden_bytes(entry.mapped().kind, entry.mapped().bytes) + entry.mapped().bytes;
    if (::mmap(address, bytes, PROT_NONE, MAP_PRIVATE | MAP_ANONYMOUS | MAP_FIXED, -1, 0) == MAP_FAILED) stop("mmap has failed");
}

Allocation allocation_at(std::uintptr_t address) {
    const std::lock_guard lock(allocations().mutex);
    const auto after = allocations().by_address.upper_bound(address);
    if (after == allocations().by_address.begin()) return {};
    const Allocation &before = std::prev(after)->second;
    return before.holds(address, 1) ? before : Allocation{};
}

std::byte *content_of(const void *address, std::size_t bytes) {
    const auto at = reinterpret_cast<std::uintptr_t>(address);
    const Allocation found = allocation_at(at);
    if (found.kind == Kind::unknown) return static_cast<std::byte *>(const_cast<void *>(address));
    if (!found.holds(at, bytes)) stop("a copy leaves its allocation");
    return found.content(at);
}

std::size_t allocated_bytes(Kind kind) {
    const std::lock_guard lock(allocations().mutex);
    std::size_t bytes = 0;
    for (const auto &[address, allocation] : allocations().by_address)
        bytes += allocation.kind == kind ? allocation.bytes : 0;
    return bytes;
}

}  // namespace emulator
