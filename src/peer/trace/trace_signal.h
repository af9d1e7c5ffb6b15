// Counts SIGUSR1, with which an operator asks this process for traces, if PCCL_TRACE_SIGNAL=1 is set.
#pragma once

#include <cstdint>

namespace pccl::peer {

/// Handles the signal from now on if the variable is set. Repeated calls do nothing. Any thread.
void watch_trace_signal();
std::uint32_t trace_signals();

}  // namespace pccl::peer
