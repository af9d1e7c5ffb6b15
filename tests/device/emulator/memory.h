// The memory of the emulated devices. Its addresses are reserved and inaccessible, so the host faults on them. Addresses are not
// used again, so a use after a free is noticed too. Any thread.
#pragma once

#include <cstddef>
#include <cstdint>

namespace emulator {

enum class Kind { unknown, device, pinned, managed };

struct Allocation {
    Kind kind = Kind::unknown;
    int device = 0;
    std::uintptr_t begin = 0;
    std::size_t bytes = 0;
    std::byte *first = nullptr;  ///< where its content is

    bool holds(std::uintptr_t address, std::size_t count) const { return address >= begin && address + count <= begin + bytes; }
    std::byte *content(std::uintptr_t address) const { return first + (address - begin); }
};

/// Null: the host has no memory. New memory of a device holds garbage.
void *allocate(Kind kind, int device, std::size_t bytes);
void release(void *address);
/// Kind::unknown for the program's own memory.
Allocation allocation_at(std::uintptr_t address);
/// Where the content of any memory is. The range must not leave its allocation.
std::byte *content_of(const void *address, std::size_t bytes);
/// Returns the total size of the allocations of this kind.
std::size_t allocated_bytes(Kind kind);

}  // namespace emulator
