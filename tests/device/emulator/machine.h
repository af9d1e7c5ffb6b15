// Runs a kernel, one warp after the other.
//
// Each lane runs alone up to its next instruction of the whole warp, and the lanes take turns in changing orders. So a missing
// __syncwarp() gives wrong values. An access that is misaligned, outside its allocation or on another device ends the process.
#pragma once

#include <cstddef>
#include <vector>

#include "kernel.h"

namespace emulator {

struct Launch {
    const Kernel *kernel = nullptr;
    std::vector<std::byte> parameters;
    unsigned blocks = 0, threads = 0;
    int device = 0;
};

void run(const Launch &launch);

}  // namespace emulator
