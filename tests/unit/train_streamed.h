// Lets a test's collectives, which need whole buffers, carry out an operation whose input is streamed.
#pragma once

#include <vector>

#include "train/run/collectives.h"

namespace pccl::train {

/// Returns the operation with its input in `input`.
inline CollectiveOp with_whole_input(CollectiveOp op, std::vector<float> &input) {
    if (!op.streams || !op.streams->makes_input()) return op;
    input.resize(op.descriptor.count);
    op.streams->read({0, input.size()}, input.data());
    op.send = input.data();
    return op;
}

}  // namespace pccl::train
