// See train/methods/fixed/staged_difference.h.
#include "train/methods/fixed/staged_difference.h"

#include "device/copy.h"

namespace pccl::train {

Status StagedDifference::take(const Fragment &fragment, void *stream, Contribution &c) {
    staging_.reserve(layout_);
    PCCL_TRY(device::wait_for(parameters_[fragment.segments.front().parameter].data, stream));
    PCCL_TRY(staging_.take(fragment, nullptr));
    if (staging_.staged().count != 0) c.await_values = std::bind_front(&StagedDifference::subtract, this);
    return {};
}

/// This runs on the averager's thread, which replaces a contribution that is late or not finite by zeros.
void StagedDifference::subtract(Contribution &c) {
    const Fragment &staged = staging_.staged();
    const std::size_t first = staging_.values().subtract(staged, state_.parameters, c.send);
    status_ = staging_.values().wait();
    if (!status_) {
        c.late = true;
        c.not_finite = kAllFinite;
    } else if (first != staged.count) {
        c.not_finite = first;
    }
}

}  // namespace pccl::train
