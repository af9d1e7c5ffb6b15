// See pages.h.
#include "system/pages.h"

#include <cerrno>
#include <cstdint>
#include <cstring>

#include <sys/mman.h>
#include <unistd.h>

namespace pccl::sys {

std::size_t page_bytes() { return static_cast<std::size_t>(::sysconf(_SC_PAGESIZE)); }

std::byte *map_zeros(std::size_t bytes, Use use) {
    const int flags = MAP_PRIVATE | MAP_ANONYMOUS | (use == Use::sparse ? MAP_NORESERVE : 0);
    void *const pages = ::mmap(nullptr, bytes, PROT_READ | PROT_WRITE, flags, -1, 0);
    if (pages == MAP_FAILED) return nullptr;
#ifdef __linux__
    ::madvise(pages, bytes, MADV_HUGEPAGE);
    if (use == Use::whole) ::madvise(pages, bytes, MADV_DONTFORK);  // a forked loader of data would keep every page that changes
#endif
    return static_cast<std::byte *>(pages);
}

std::byte *map_file(int file, std::size_t bytes, bool writable) {
    void *const pages = ::mmap(nullptr, bytes, PROT_READ | (writable ? PROT_WRITE : 0), MAP_SHARED, file, 0);
    return pages == MAP_FAILED ? nullptr : static_cast<std::byte *>(pages);
}

void unmap(std::byte *pages, std::size_t bytes) { ::munmap(pages, bytes); }

void clear_pages(std::byte *pages, std::size_t bytes) {
#ifdef __linux__  // elsewhere, this advice keeps the content
    ::madvise(pages, bytes, MADV_DONTNEED);
#else
    if (::mmap(pages, bytes, PROT_READ | PROT_WRITE, MAP_PRIVATE | MAP_ANONYMOUS | MAP_FIXED, -1, 0) == MAP_FAILED)
        std::memset(pages, 0, bytes);
#endif
}

void populate_pages([[maybe_unused]] std::byte *first, [[maybe_unused]] std::size_t bytes) {
#ifdef __linux__
    constexpr int kPopulateWrite = 23;  // The headers of an old system lack MADV_POPULATE_WRITE, and its kernel refuses it.
    const std::size_t before = reinterpret_cast<std::uintptr_t>(first) % page_bytes();
    ::madvise(first - before, bytes + before, kPopulateWrite);
#endif
}

void lend_pages(std::byte *pages, std::size_t bytes) { ::madvise(pages, bytes, MADV_FREE); }
void evict_pages(std::byte *pages, std::size_t bytes) { ::madvise(pages, bytes, MADV_DONTNEED); }

bool is_mapped(const void *byte) {
    char *const page = static_cast<char *>(const_cast<void *>(byte)) - reinterpret_cast<std::uintptr_t>(byte) % page_bytes();
    return ::msync(page, 1, MS_ASYNC) == 0 || errno != ENOMEM;
}

}  // namespace pccl::sys
