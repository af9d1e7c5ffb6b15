// Decides whether a program may print a join string. Output that is no terminal usually ends in a log that others can read.
#pragma once

#include "base/variables.h"
#include "system/process.h"

namespace pccl::tools {

inline constexpr const char *kPrintJoinString = "PCCL_PRINT_JOIN_STRING";

inline bool may_print_join_string() { return sys::is_terminal(1) || lenient_flag_variable(kPrintJoinString); }

}  // namespace pccl::tools
