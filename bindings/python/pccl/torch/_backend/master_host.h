// The process that serves the masters of process groups. It is separate, so that a group outlives the rank that formed it.
#pragma once

#include <string>
#include <vector>

namespace pccl_torch {

/// The command of _group_masters.py. This file starts it itself, because a group forms without the GIL.
void set_master_command(std::vector<std::string> command);

/// Starts a master, which ends when its last peer has left, and returns the join string. The first call starts the process.
/// Throws.
/// All ranks reach `store_host`; "": it is unknown.
std::string host_master(const std::string &store_host);

}  // namespace pccl_torch
