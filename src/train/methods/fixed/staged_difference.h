// Takes a fragment's pseudo-gradient from a GPU while the program trains, as far as the staging buffer holds it.
//
// Guarantee: the bits of Arithmetic::subtract(). The thread that feeds the schedule calls everything.
#pragma once

#include "train/average/averager.h"
#include "train/compute/staging.h"

namespace pccl::train {

/// Copies parameters within the GPU, and lets the averager's thread subtract that copy from the outer parameters.
class StagedDifference {
public:
    /// The arguments must outlive this object. The outer state must be in host memory before the first take().
    StagedDifference(const std::vector<Parameter> &parameters, const Layout &layout, const OuterState &state)
        : parameters_(parameters), layout_(layout), state_(state), staging_(parameters, {}, kPartsOfModel) {}

    std::size_t wanted_bytes() const { return staging_.wanted_bytes(layout_); }
    void lend(std::span<std::byte> memory) { staging_.lend(memory); }

    /// Copies the fragment's first elements after the work on `stream`, which can be null. The average of `c` will write their
    /// part of the pseudo-gradient. No earlier average may be pending.
    Status take(const Fragment &fragment, void *stream, Contribution &c);
    /// Returns the other elements of the last take(), which the caller must subtract.
    const Fragment &rest() const { return staging_.rest(); }
    /// Returns the first error of the GPU on the averager's thread, which has left out the contribution. Call it
    /// when the average of the last take() has ended.
    const Status &status() const { return status_; }

private:
    static constexpr std::size_t kPartsOfModel = 4;

    void subtract(Contribution &c);

    const std::vector<Parameter> &parameters_;
    const Layout &layout_;
    const OuterState &state_;
    Staging staging_;
    Status status_;
};

}  // namespace pccl::train
