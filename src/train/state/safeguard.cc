// See train/state/safeguard.h.
#include "train/state/safeguard.h"

#include <algorithm>
#include <cerrno>
#include <cstdlib>
#include <cstring>
#include <set>
#include <utility>

#include <pccl/extend.h>

#include "base/assert.h"
#include "base/fd.h"
#include "device/copy.h"
#include "system/files.h"
#include "system/pages.h"

namespace pccl::train {
namespace {

constexpr std::size_t kCopyPieceBytes = std::size_t{1} << 20U;
constexpr std::size_t kCopyAlignment = 64;
constexpr std::size_t kMostTornNames = 8;

Error copy_failure(const std::string &folder) {
    return {pcclInternalError, "a temporary file in " + folder + " cannot be written: " + std::strerror(errno)};
}

}  // namespace

void Safeguard::begin(OuterState &state, std::vector<Tensor> tensors, std::size_t small, std::function<bool()> has_source) {
    const std::lock_guard lock(mutex_);
    PCCL_ASSERT(phase_ == Phase::idle);
    phase_ = Phase::begun;
    state_ = &state;
    std::set<std::string> torn;  // by name, because a tensor that has thawed is no longer shared
    for (std::size_t i = 0; i < tensors_.size(); ++i) {
        if (written_[i]) torn.insert(tensors_[i].name);
    }
    tensors_ = std::move(tensors);
    written_.clear();
    for (const Tensor &tensor : tensors_)
        written_.push_back(torn.contains(tensor.name));
    small_ = small;
    has_source_ = std::move(has_source);
    counters_ = state.counters;
}

/// Large tensors that must be equal at all members are left out: they usually are equal, and then are not written.
std::vector<Safeguard::Part> Safeguard::parts_to_keep() const {
    std::vector<Part> parts;
    const std::size_t outer_bytes = state_->size * sizeof(float);
    if (outer_bytes <= small_ / 2 || !has_source_()) {
        parts.push_back({state_->parameters, outer_bytes});
        if (state_->momentum) parts.push_back({state_->momentum, outer_bytes});
    }
    std::size_t room = small_;
    for (std::size_t i = 0; i < tensors_.size(); ++i) {
        const Tensor &tensor = tensors_[i];
        if (written_[i] || (!tensor.may_differ && tensor.bytes > room)) continue;
        if (!tensor.may_differ) room -= tensor.bytes;
        parts.push_back({tensor.data, tensor.bytes, i});
    }
    return parts;
}

void Safeguard::keep() {
    std::unique_lock lock(mutex_);
    if (phase_ != Phase::begun) return;
    phase_ = Phase::kept;
    std::vector<Part> parts = parts_to_keep();
    std::size_t bytes = 0;
    for (Part &part : parts)
        part.offset = std::exchange(bytes, bytes + (part.bytes + kCopyAlignment - 1) / kCopyAlignment * kCopyAlignment);
    const Status copied = copy(parts, bytes);
    if (copied) kept_ = std::move(parts);
    lock.unlock();
    if (copied) return;
    pcclLogWarning(("this peer cannot keep a copy of its state while it joins: " + copied.what() +
                    ". It loses its momentum if the run ends meanwhile. Set TMPDIR to a folder with room")
                       .c_str());
}

Status Safeguard::copy(std::span<const Part> parts, std::size_t bytes) {
    if (bytes <= 2 * small_) {
        in_memory_.resize(bytes / sizeof(float));
        copies_ = reinterpret_cast<std::byte *>(in_memory_.data());
        for (const Part &part : parts)
            PCCL_TRY(device::copy_now(copies_ + part.offset, part.data, part.bytes));
        return {};
    }
    Status first;
    for (const std::string &folder : sys::temporary_folders()) {
        Status outcome = copy_to(folder, parts, bytes);
        if (outcome) return outcome;
        if (first) first = std::move(outcome);
    }
    return first;
}

/// The file is written with calls and not through its mapping, so that its pages are not part of this process.
Status Safeguard::copy_to(const std::string &folder, std::span<const Part> parts, std::size_t bytes) {
    std::string path = folder + "/pccl-";
    const FileFd file = sys::create_unique(path);
    if (!file) return copy_failure(folder);
    sys::remove(path);
    std::vector<std::byte> piece(kCopyPieceBytes);
    for (const Part &part : parts) {
        for (std::size_t at = 0; at < part.bytes; at += piece.size()) {
            const std::size_t n = std::min(piece.size(), part.bytes - at);
            PCCL_TRY(device::copy_now(piece.data(), static_cast<const std::byte *>(part.data) + at, n));
            if (!sys::write_all(file.get(), piece.data(), n, part.offset + at)) return copy_failure(folder);
        }
    }
    copies_ = sys::map_file(file.get(), bytes, false);
    if (!copies_) return copy_failure(folder);
    mapped_bytes_ = bytes;
    return {};
}

void Safeguard::overwrite(std::size_t part) {
    keep();
    const std::lock_guard lock(mutex_);
    PCCL_ASSERT(phase_ == Phase::kept);
    if (part == kOuter)
        outer_written_ = true;
    else
        written_.at(part) = true;
}

void Safeguard::expose(bool exposed) {
    if (exposed) keep();
    const std::lock_guard lock(mutex_);
    exposed_ = exposed;
}

bool Safeguard::is_mixed() const {
    const std::lock_guard lock(mutex_);
    return outer_written_ || std::ranges::count(written_, true) != 0;
}

bool Safeguard::has_copy(std::size_t owner) const { return std::ranges::find(kept_, owner, &Part::owner) != kept_.end(); }

Status Safeguard::put_back(const Part &part) const {
    for (std::size_t at = 0; at < part.bytes; at += kCopyPieceBytes) {
        const std::size_t n = std::min(kCopyPieceBytes, part.bytes - at);
        PCCL_TRY(device::copy_now(static_cast<std::byte *>(part.data) + at, copies_ + part.offset + at, n));
        if (mapped_bytes_ != 0) sys::evict_pages(copies_, mapped_bytes_);
    }
    return {};
}

Result<bool> Safeguard::restore(const std::function<Status()> &rebuild) {
    std::unique_lock lock(mutex_);
    bool undone = outer_written_;
    for (const Part &part : kept_) {
        if (!(part.owner == kOuter ? outer_written_ : written_[part.owner])) continue;
        if (const Status put = put_back(part); !put) return put.error();
        if (part.owner != kOuter) written_[part.owner] = false;
        undone = true;
    }
    if (!outer_written_) return undone;
    state_->begin_change();
    if (!has_copy(kOuter)) {
        lock.unlock();  // it logs, and a program's receiver may ask for the state
        if (const Status rebuilt = rebuild(); !rebuilt) return rebuilt.error();
        lock.lock();
    }
    state_->counters = counters_;
    outer_written_ = false;
    return true;
}

std::string Safeguard::torn() const {
    const std::lock_guard lock(mutex_);
    std::string names;
    std::size_t count = 0;
    for (std::size_t i = 0; i < written_.size(); ++i) {
        if (written_[i] && ++count <= kMostTornNames) names += (names.empty() ? "'" : ", '") + tensors_[i].name + "'";
    }
    if (count > kMostTornNames) names += " and " + std::to_string(count - kMostTornNames) + " more";
    return count == 0 ? "" : (count == 1 ? "the shared tensor " : "the shared tensors ") + names;
}

void Safeguard::accept() {
    const std::lock_guard lock(mutex_);
    outer_written_ = false;
    written_.assign(written_.size(), false);
}

void Safeguard::end() {
    const std::lock_guard lock(mutex_);
    if (mapped_bytes_ != 0) sys::unmap(copies_, std::exchange(mapped_bytes_, 0));
    in_memory_ = std::vector<float>();
    copies_ = nullptr;
    kept_.clear();
    exposed_ = false;
    phase_ = Phase::idle;
}

Status Safeguard::read(const OuterState &live, const std::function<Status(const OuterState &)> &use) const {
    const std::lock_guard lock(mutex_);
    if (!outer_written_ && !exposed_) return use(live);
    if (!has_copy(kOuter)) {
        return Error{pcclInvalidUsage, "the outer state cannot be read: this peer is receiving the run's state, and holds parts "
                                       "of two. Call again after the call that joins has returned"};
    }
    OuterState own;
    own.parameters = reinterpret_cast<float *>(copies_);
    if (live.momentum) own.momentum = reinterpret_cast<float *>(copies_ + kept_.at(1).offset);
    own.residual = live.residual;
    own.weighted = live.weighted;
    own.size = live.size;
    own.counters = counters_;
    return use(own);
}

}  // namespace pccl::train
