// See train/state/memory.h.
#include "train/state/memory.h"

#include <algorithm>
#include <cerrno>
#include <cstdint>
#include <cstdlib>
#include <cstring>
#include <utility>

#include "base/arguments.h"
#include "base/threads.h"
#include "device/allocation.h"
#include "system/files.h"
#include "system/pages.h"
#include "system/paths.h"
#include "system/process.h"

namespace pccl::train {
namespace {

constexpr std::size_t kAlignment = 64;

std::string megabytes(std::size_t bytes) { return std::to_string((bytes + (1U << 20U) - 1) >> 20U) + " MiB"; }

/// Removes the name of a file that another trainer has mapped, which keeps its content. If the file were emptied instead, that
/// trainer's next access would kill the process.
void unlink_if_mapped(const std::string &path) {
    const FileFd file = sys::open_file(path, sys::Open::update);
    std::error_code ignored;
    if (file && !sys::lock(file.get(), sys::Lock::exclusive) && errno == EAGAIN)
        sys::remove(std::filesystem::canonical(sys::to_path(path), ignored).string());
}

}  // namespace

Memory::~Memory() {
    if (toucher_ && is_lost()) {
        static_cast<void>(toucher_.release());  // NOLINT(*-unused-return-value): only the parent has its thread
    } else if (toucher_) {
        toucher_->must_stop = true;
        toucher_->thread.join();
    }
    if (mapped_bytes_ != 0 && !is_lost()) sys::unmap(data_, mapped_bytes_);
}

Memory &Memory::operator=(Memory &&other) noexcept {
    std::swap(toucher_, other.toucher_);
    std::swap(data_, other.data_);
    std::swap(on_device_, other.on_device_);
    std::swap(file_, other.file_);
    std::swap(taken_, other.taken_);
    std::swap(mapped_bytes_, other.mapped_bytes_);
    std::swap(anonymous_, other.anonymous_);
    std::swap(owner_, other.owner_);
    return *this;
}

bool Memory::is_lost() const { return anonymous_ && sys::process_id() != owner_; }

Status Memory::allocate(std::size_t bytes) {
    data_ = sys::map_zeros(bytes, sys::Use::whole);
    if (!data_)
        return Error{pcclInternalError, "the outer state of " + megabytes(bytes) +
                                            " could not be allocated: out of memory. Set `state_file` to keep it in a file"};
    mapped_bytes_ = bytes;
    anonymous_ = true;
    owner_ = sys::process_id();
    return {};
}

void Memory::release(float *first, std::size_t count) {
    const auto page = sys::page_bytes();
    const auto offset = static_cast<std::size_t>(reinterpret_cast<std::byte *>(first) - data_);
    const std::size_t begin = (offset + page - 1) / page * page, end = (offset + count * sizeof(float)) / page * page;
    if (anonymous_ && begin < end) sys::clear_pages(data_ + begin, end - begin);
}

void Memory::touch_in_background(std::vector<std::span<float>> buffers) {
    static constexpr std::size_t kPiece = std::size_t{16} << 20U;
    std::erase_if(buffers, [](std::span<float> buffer) { return buffer.size_bytes() < kPiece; });
    if (!anonymous_ || buffers.empty()) return;
    auto toucher = std::make_unique<Toucher>();
    toucher->thread = start_without_signals([&must_stop = toucher->must_stop, buffers = std::move(buffers)] {
        for (const std::span<float> buffer : buffers) {
            const std::span<std::byte> bytes = std::as_writable_bytes(buffer);
            for (std::size_t at = 0; at < bytes.size() && !must_stop; at += kPiece)
                sys::populate_pages(&bytes[at], std::min(kPiece, bytes.size() - at));
        }
    });
    toucher_ = std::move(toucher);
}

Status Memory::allocate_on(device::Place device, std::size_t bytes) {
    std::string why;
    device::Driver *const driver = device::driver(&why);
    if (!driver) return invalid("`outer_state_device` is pcclDeviceCuda, which cannot be used: " + why);
    auto memory = device::allocate(device.device, bytes);
    if (!memory) {
        return Error{memory.error().code, "the outer state of " + megabytes(bytes) + " could not be allocated on the device: " +
                                              memory.error().what + ". Set `outer_state_device` to pcclDeviceCpu"};
    }
    on_device_ = std::move(*memory);
    data_ = on_device_.get();
    return {};
}

Status Memory::use(void *buffer, std::size_t buffer_bytes, std::size_t bytes) {
    if (reinterpret_cast<std::uintptr_t>(buffer) % kAlignment != 0)
        return invalid("`state_buffer` is not aligned to 64 bytes. Use an aligned allocation");
    if (buffer_bytes < bytes) {
        return invalid("`state_buffer` has " + std::to_string(buffer_bytes) + " bytes and needs " + std::to_string(bytes) +
                       " (pcclTrainerStateBytes)");
    }
    data_ = static_cast<std::byte *>(buffer);
    std::memset(data_, 0, bytes);
    return {};
}

Status Memory::map(const std::string &path, std::size_t bytes) {
    const auto failed = [&](const char *what) {
        return invalid("state_file " + path + ": " + what + ": " + std::strerror(errno));
    };
    unlink_if_mapped(path);
    FileFd file = sys::open_file(path, sys::Open::empty_private);
    if (!file) return failed("cannot be opened");
    sys::lock(file.get(), sys::Lock::exclusive);
    // The file is allocated completely now. If the disk became full later, a store to memory would kill the process.
    if (!sys::reserve(file.get(), bytes)) return failed(("cannot be extended to " + megabytes(bytes)).c_str());
    data_ = sys::map_file(file.get(), bytes, true);
    if (!data_) return failed("cannot be mapped");
    file_ = std::move(file);
    mapped_bytes_ = bytes;
    return {};
}

float *Memory::take(std::size_t count) {
    auto *out = reinterpret_cast<float *>(data_ + taken_);
    taken_ += count * sizeof(float);
    return out;
}

}  // namespace pccl::train
