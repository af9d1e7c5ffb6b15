// Memory that comes straight from the system, in whole pages. Null: it has refused, and errno is set. Any thread.
#pragma once

#include <cstddef>

namespace pccl::sys {

std::size_t page_bytes();

enum class Use {
    sparse,  ///< much of it can stay untouched
    whole,   ///< a fork of this process may lack it
};
/// Zeros, in huge pages where the system has them.
std::byte *map_zeros(std::size_t bytes, Use use);
/// The mapping outlasts the descriptor.
std::byte *map_file(int file, std::size_t bytes, bool writable);
void unmap(std::byte *pages, std::size_t bytes);

/// For pages of map_zeros(): returns their physical memory. They are zeros afterwards.
void clear_pages(std::byte *pages, std::size_t bytes);
/// For bytes of map_zeros(): gives them physical memory as a write would, where the system can do that without one.
void populate_pages(std::byte *first, std::size_t bytes);
/// For pages of map_zeros(): the system may take them until they are written again. The content is lost.
void lend_pages(std::byte *pages, std::size_t bytes);
/// For pages of map_file(): they no longer count as memory of this process.
void evict_pages(std::byte *pages, std::size_t bytes);
/// False if the page of this byte belongs to no mapping.
bool is_mapped(const void *byte);
/// Returns the free memory of the heap to the system, where that is possible.
void trim_heap();

}  // namespace pccl::sys
