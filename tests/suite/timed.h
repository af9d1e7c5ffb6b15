// A stalled machine must not change the result of CI. So a test consults the clock only in the pass of the tests with the label
// `timed`, which `make soak` and `make test-slow` run one at a time, with PCCL_TEST_TIMED set.
#pragma once

#include <cstdlib>

namespace pccl {

/// Whether this test can set an upper limit for a time, and can delay a fault by a time.
inline bool is_timed() { return std::getenv("PCCL_TEST_TIMED") != nullptr; }

}  // namespace pccl
