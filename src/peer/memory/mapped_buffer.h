// Memory mapped directly from the system: the copy of an in-place operation's input, and the residuals of quantization. Any
// thread.
#pragma once

#include <cstddef>
#include <utility>

#include "base/no_memory.h"
#include "system/pages.h"

namespace pccl::peer {

/// Uses huge pages where the system has them, because each page costs a fault. The memory begins as zeros, takes no physical
/// memory until it is written, and is unmapped at the end.
class MappedBuffer {
public:
    MappedBuffer() = default;
    /// `what_for` and `advice` are for the text of NoMemory.
    MappedBuffer(std::size_t bytes, const char *what_for, const char *advice) : bytes_(bytes) {
        memory_ = sys::map_zeros(bytes, sys::Use::sparse);
        if (!memory_) throw NoMemory(bytes, what_for, advice);
    }
    MappedBuffer(MappedBuffer &&o) noexcept : memory_(std::exchange(o.memory_, nullptr)), bytes_(o.bytes_) {}
    MappedBuffer &operator=(MappedBuffer &&o) noexcept {
        std::swap(memory_, o.memory_);
        std::swap(bytes_, o.bytes_);
        return *this;
    }
    ~MappedBuffer() {
        if (memory_) sys::unmap(memory_, bytes_);
    }
    std::byte *get() const { return memory_; }
    std::size_t bytes() const { return bytes_; }

    /// The system may take the physical memory when it needs some, until the buffer is written again. The content is lost.
    void lend_pages() {
        if (memory_) sys::lend_pages(memory_, bytes_);
    }

private:
    std::byte *memory_ = nullptr;
    std::size_t bytes_ = 0;
};

}  // namespace pccl::peer
