// Notices that a C program overwrites the averages, as an optimizer does that keeps master weights and passes their 16-bit
// copies.
//
// After an outer step has moved the parameters, the next inner step moves them about as far as the last one did. With master
// weights, it starts from the values before the outer step instead. A few elements of the 16-bit tensors on the host show which.
#pragma once

#include <cstddef>
#include <vector>

#include "base/result.h"
#include "train/state/layout.h"

namespace pccl::train {

class MastersWatch {
public:
    /// Call it before each step of the trainer. Fails if the program has overwritten the last averages.
    Status before_step(const std::vector<Parameter> &parameters);
    /// Call it after each step of the trainer.
    void after_step(const std::vector<Parameter> &parameters);

private:
    std::vector<float> before_;
    std::vector<float> after_;
    /// How far the program's last step has moved the elements. It is empty if that is not known.
    std::vector<float> inner_step_;
    /// The squared distances of the inner steps' starts from the values before and after the outer steps since the last verdict.
    struct Evidence {
        std::size_t elements = 0;
        double from_before = 0;
        double from_after = 0;
    };
    Evidence evidence_;
    int lost_in_a_row_ = 0;
};

}  // namespace pccl::train
