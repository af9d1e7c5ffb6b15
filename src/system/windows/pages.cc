// See pages.h.
#include "system/pages.h"

#include <cerrno>
#include <cstring>

#include "system/native.h"

namespace pccl::sys {

std::size_t page_bytes() {
    SYSTEM_INFO system;
    ::GetSystemInfo(&system);
    return system.dwPageSize;
}

std::byte *map_zeros(std::size_t bytes, Use /*use*/) {
    errno = ENOMEM;
    return static_cast<std::byte *>(::VirtualAlloc(nullptr, bytes, MEM_RESERVE | MEM_COMMIT, PAGE_READWRITE));
}

/// Maps the whole file, because `bytes` can reach beyond its end in the last page.
std::byte *map_file(int file, std::size_t /*bytes*/, bool writable) {
    const HANDLE mapping =
        ::CreateFileMappingW(uv_get_osfhandle(file), nullptr, writable ? PAGE_READWRITE : PAGE_READONLY, 0, 0, nullptr);
    void *const pages = mapping ? ::MapViewOfFile(mapping, writable ? FILE_MAP_WRITE : FILE_MAP_READ, 0, 0, 0) : nullptr;
    if (!pages) errno = errno_of(uv_translate_sys_error(::GetLastError()));
    if (mapping) ::CloseHandle(mapping);
    return static_cast<std::byte *>(pages);
}

void unmap(std::byte *pages, std::size_t /*bytes*/) {
    if (!::UnmapViewOfFile(pages)) ::VirtualFree(pages, 0, MEM_RELEASE);
}

/// Pages that were decommitted might not be committed again.
void clear_pages(std::byte *pages, std::size_t bytes) {
    std::memset(pages, 0, bytes);
    evict_pages(pages, bytes);
}

void populate_pages(std::byte * /*first*/, std::size_t /*bytes*/) {}
void lend_pages(std::byte *pages, std::size_t bytes) { ::VirtualAlloc(pages, bytes, MEM_RESET, PAGE_READWRITE); }
void evict_pages(std::byte *pages, std::size_t bytes) { ::VirtualUnlock(pages, bytes); }

bool is_mapped(const void *byte) {
    MEMORY_BASIC_INFORMATION region;
    return ::VirtualQuery(byte, &region, sizeof region) != 0 && region.State == MEM_COMMIT;
}

}  // namespace pccl::sys
