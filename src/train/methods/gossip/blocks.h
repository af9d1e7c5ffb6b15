// Reads the program's parameters in small blocks, so that gossip needs no second copy of the model.
#pragma once

#include <algorithm>
#include <cstddef>
#include <functional>

#include "train/state/parameter_access.h"

namespace pccl::train {

/// The most elements in a block.
constexpr std::size_t kScratch = 4096;

/// Calls `visitor` with each block of a fragment, until it returns false.
inline void visit_blocks(ParameterAccess &access, const Fragment &fragment, const std::function<bool(const Range &)> &visitor) {
    access.visit(fragment, Access::read, [&](const Range &range) {
        for (std::size_t i = 0; i < range.count; i += kScratch) {
            void *const elements = static_cast<std::byte *>(range.elements) + i * parameter_bytes(range.parameter.type);
            if (!visitor(Range{range.parameter, range.flat + i, std::min(kScratch, range.count - i), elements})) return false;
        }
        return true;
    });
}

}  // namespace pccl::train
