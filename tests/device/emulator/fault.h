// Faults of a GPU. EMULATOR_FAULT is one of:
//   wrong    a kernel leaves out its last team
//   fails    a kernel fails when its stream reaches it. As in CUDA, all further work of the process then fails too
//   asserts  as fails, with the error of an assertion
//   hangs    it never ends
//   no_wait  a stream does not wait for an event
// EMULATOR_FAULTY_GPU limits the fault to one GPU, EMULATOR_FAULTY_KERNEL to kernels whose names contain that text, and
// EMULATOR_FAULT_ABOVE to launches of more teams.
#pragma once

#include <atomic>
#include <cstdint>
#include <cstdlib>
#include <string_view>

#include "stop.h"

namespace emulator {

/// Whether a kernel of this process has failed.
inline std::atomic<bool> has_failed{false};
inline std::atomic<bool> has_asserted{false};

inline std::string_view fault_of(int device) {
    const char *const fault = std::getenv("EMULATOR_FAULT");
    return fault && setting("EMULATOR_FAULTY_GPU", device) == device ? fault : "";
}

inline std::string_view fault_of(int device, std::string_view kernel, std::uint64_t teams) {
    const char *const faulty = std::getenv("EMULATOR_FAULTY_KERNEL");
    if (faulty && kernel.find(faulty) == std::string_view::npos) return "";
    return teams > static_cast<std::uint64_t>(setting("EMULATOR_FAULT_ABOVE", 0)) ? fault_of(device) : "";
}

}  // namespace emulator
