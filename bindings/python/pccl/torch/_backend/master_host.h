// The process that serves the masters of process groups. It is separate, so that a group outlives the rank that formed it.
#pragma once

#include <string>

namespace pccl_torch {

/// The program of master_host_main.cc.
void set_master_program(std::string path);

/// Starts a master, which ends when its last peer has left, and returns the join string. The first call starts the process.
/// Throws.
/// `address`: this machine's address for the other ranks; "": that of the interface with the default route.
std::string host_master(const std::string &address);

/// Returns this machine's address on the way to a host; "" if there is none, or if the host is this machine's loopback.
std::string address_towards(const std::string &host);

}  // namespace pccl_torch
