// Parameters for tests that need no training.
#pragma once

#include <string>
#include <vector>

#include "train/state/layout.h"

namespace pccl::train {

/// Parameters p0, p1, ... with these numbers of elements. Later calls use the same memory.
inline std::vector<Parameter> some_parameters(const std::vector<std::size_t> &counts) {
    static std::vector<float> memory(100'000);
    std::vector<Parameter> out;
    std::size_t at = 0;
    for (std::size_t i = 0; i < counts.size(); ++i) {
        std::string name = "p";
        name += std::to_string(i);
        out.push_back({name, memory.data() + at, counts[i], pcclFloat});
        at += counts[i];
    }
    return out;
}

}  // namespace pccl::train
