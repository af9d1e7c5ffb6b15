// Chooses the bytes of a write that the next record carries. Any thread.
#pragma once

#include <algorithm>
#include <cstddef>
#include <span>

#include "net/io_parts.h"
#include "net/stream_security.h"

namespace pccl::tls {

/// Returns bytes from the front of the parts, which are not all empty. A large part begins a record of its own, so that the
/// receiver can open it in its place. Small parts are copied together into `joined`, which has RecordSealer::kMaxPlain bytes.
inline std::span<const std::byte> next_record(IoParts &parts, std::span<std::byte> joined) {
    constexpr std::size_t kOwnRecord = std::size_t{8} << 10;
    const iovec first = parts.left().front();
    std::size_t bytes = std::min(first.iov_len, RecordSealer::kMaxPlain);
    for (const iovec &part : parts.left().subspan(1)) {
        if (std::max(first.iov_len, part.iov_len) >= kOwnRecord) break;
        bytes = std::min(bytes + part.iov_len, RecordSealer::kMaxPlain);
    }
    if (bytes <= first.iov_len) return {static_cast<const std::byte *>(first.iov_base), bytes};
    return joined.first(parts.copy_to(joined.first(bytes)));
}

}  // namespace pccl::tls
