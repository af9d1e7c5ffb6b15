// The means of a run's published losses in its last two stretches, each at least an eighth of the steps before it. Pure.
#pragma once

#include <cstdint>

namespace pccl::protocol {

class LossTrend {
public:
    struct Stretch {
        std::uint64_t first_step = 0, count = 0;
        double mean = 0;
    };

    void add(std::uint64_t step, double loss) {
        constexpr std::uint64_t kLeastCount = 4, kParts = 8;
        if (open_.count == 0) first_step_ = open_.first_step = step;
        if (open_.count >= kLeastCount && step > open_.first_step + (open_.first_step - first_step_) / kParts) {
            earlier_ = later_;
            later_ = open_;
            open_ = {.first_step = step};
        }
        open_.mean += (loss - open_.mean) / static_cast<double>(++open_.count);
    }
    bool is_known() const { return earlier_.count != 0; }
    const Stretch &earlier() const { return earlier_; }
    const Stretch &later() const { return later_; }

private:
    std::uint64_t first_step_ = 0;
    Stretch earlier_, later_, open_;
};

}  // namespace pccl::protocol
