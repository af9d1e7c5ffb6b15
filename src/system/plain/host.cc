// A host without shared memory between peers. Its peers use TCP.
#include <algorithm>
#include <cerrno>
#include <cstring>
#include <thread>

#include "system/careful_copy.h"
#include "system/libraries.h"
#include "system/local_socket.h"
#include "system/mapped.h"
#include "system/native.h"
#include "system/pages.h"
#include "system/process.h"
#include "system/shared_memory.h"
#include "system/sockets.h"

namespace pccl {

namespace {

Fd not_available() {
    errno = ENOSYS;
    return Fd();
}

}  // namespace

Fd listen_locally(std::string_view /*name*/) { return not_available(); }
Fd connect_locally(std::string_view /*name*/) { return not_available(); }
std::optional<int> process_of_same_user(int /*socket*/) { return std::nullopt; }
Fd sys::make_shared_memory(std::size_t /*bytes*/, std::initializer_list<Region> /*provided*/) { return not_available(); }
bool sys::is_shared_memory(int /*memory*/, std::size_t /*bytes*/) { return false; }
std::byte *sys::map_regions(int /*memory*/, std::initializer_list<Region> /*regions*/) { return nullptr; }
bool sys::send_descriptor(int /*socket*/, int /*descriptor*/) { return false; }
Fd sys::receive_descriptor(int /*socket*/) { return not_available(); }

/// Finds freed buffers, and not protected ones.
bool can_read_ends(std::span<const iovec> parts, std::size_t most) {
    return std::ranges::all_of(parts, [&most](const iovec &part) {
        const std::size_t bytes = std::min(part.iov_len, most);
        most -= bytes;
        return bytes == 0 || (sys::is_mapped(part.iov_base) && sys::is_mapped(static_cast<char *>(part.iov_base) + bytes - 1));
    });
}
bool can_write_ends(std::span<const iovec> parts, std::size_t most) { return can_read_ends(parts, most); }
bool can_read(std::span<const iovec> parts, std::size_t most) { return can_read_ends(parts, most); }
bool can_write(std::span<const iovec> parts, std::size_t most) { return can_read_ends(parts, most); }

bool copy_carefully(std::byte *to, const std::byte *from, std::size_t bytes) {
    const iovec part{const_cast<std::byte *>(from), bytes};
    if (!can_read({&part, 1}, bytes)) return false;
    std::memcpy(to, from, bytes);
    return true;
}

/// The driver still tells its addresses from the host's, so that they are refused.
void *sys::cuda_function([[maybe_unused]] const char *name) {
#ifdef _WIN32
    // Wine searches the disk for a module that is not loaded, which would slow every call.
    static const bool is_installed = ::SearchPathW(nullptr, L"nvcuda.dll", nullptr, 0, nullptr, nullptr) != 0;
    if (!is_installed) return nullptr;
    if (const HMODULE cuda = ::GetModuleHandleW(L"nvcuda.dll")) return reinterpret_cast<void *>(::GetProcAddress(cuda, name));
#endif
    return nullptr;
}

std::string sys::network_identity() { return host_name(); }
std::size_t sys::allowed_cores() { return std::thread::hardware_concurrency(); }
void sys::unbind_thread() {}
void sys::trim_heap() {}

}  // namespace pccl
