// Error feedback: the quantization errors of one member's contributions to the operations with one tag, to add to the next
// contribution.
//
// A residual is in units of the sum, so it stays valid when the number of members changes. An operation reads the residual and
// writes the next one into separate memory, which replaces it when the operation is committed. An operation that fails leaves the
// residual as it was. Operations with one tag run one after another, so no two use a residual at the same time.
#pragma once

#include <memory>
#include <mutex>
#include <unordered_map>

#include "base/ids.h"
#include "base/log.h"
#include "device/device.h"
#include "kernel/quantize.h"
#include "peer/memory/mapped_buffer.h"

namespace pccl::peer {

/// Memory of the host or of a device, or memory that the caller owns.
class ResidualMemory {
public:
    ResidualMemory() = default;
    ResidualMemory(MappedBuffer host) : host_(std::move(host)) {}
    ResidualMemory(device::Memory device) : device_(std::move(device)) {}
    explicit ResidualMemory(void *callers) : callers_(static_cast<std::byte *>(callers)) {}
    std::byte *get() const { return callers_ ? callers_ : device_ ? device_.get() : host_.get(); }

private:
    std::byte *callers_ = nullptr;
    MappedBuffer host_;
    device::Memory device_;
};

class Residual {
public:
    /// On a device, the first operation allocates the memory (DeviceWork).
    Residual(std::size_t count, op::Type operand, device::Place place)
        : count_(count), operand_(operand), place_(place), now_(place.host() ? allocate() : ResidualMemory()) {}
    /// For one operation, which only reads this memory of the caller.
    Residual(std::size_t count, op::Type operand, const void *callers)
        : count_(count), operand_(operand), now_(const_cast<void *>(callers)) {}

    std::size_t bytes() const { return count_ * element_bytes(); }
    std::size_t element_bytes() const { return op::size_of(kernel::compute_type(operand_)); }
    bool fits(std::size_t count, op::Type operand, device::Place place) const {
        return count == count_ && kernel::compute_type(operand) == kernel::compute_type(operand_) && place == place_;
    }
    const std::byte *now() const { return now_.get(); }
    /// Memory of the host for the next residual.
    ResidualMemory allocate() const {
        return MappedBuffer(bytes(), "the residual of error feedback",
                            "free memory and call again, or clear options->error_feedback");
    }
    /// Memory of a device is kept for the next operation: the I/O thread, which calls this, must not wait for a device to free
    /// it.
    void replace(ResidualMemory next) {
        std::swap(now_, next);
        if (!place_.host()) spare_ = std::move(next);
    }
    /// On a device: the memory of the residual before the present one. Empty: there is none.
    ResidualMemory take_spare() { return std::exchange(spare_, {}); }

private:
    std::size_t count_;
    op::Type operand_;
    device::Place place_;
    ResidualMemory now_;  ///< zeros at first
    ResidualMemory spare_;
};

/// The residuals of a communicator. Any thread.
class Residuals {
public:
    /// Returns the residual of the tag: a new one of zeros if the tag has none, or if it is for another count, type or device.
    std::shared_ptr<Residual> of(Tag tag, std::size_t count, op::Type operand, device::Place place) {
        const std::lock_guard lock(mutex_);
        auto &residual = residuals_[tag];
        if (residual && residual->fits(count, operand, place)) return residual;
        if (residual) {
            PCCL_LOG_WARN(
                "the operation with tag %llu has another count, type or device than the last: its error-feedback residual "
                "is reset to zero",
                static_cast<unsigned long long>(tag.value));
        }
        residual = std::make_shared<Residual>(count, operand, place);
        return residual;
    }
    /// Drops the residuals of another run. 0: this peer is in none.
    void enter(std::uint64_t run) {
        const std::lock_guard lock(mutex_);
        if (run != 0 && std::exchange(run_, run) != run) residuals_.clear();
    }
    void drop(Tag tag) {
        const std::lock_guard lock(mutex_);
        residuals_.erase(tag);
    }

private:
    std::mutex mutex_;
    std::uint64_t run_ = 0;
    std::unordered_map<Tag, std::shared_ptr<Residual>> residuals_;
};

}  // namespace pccl::peer
