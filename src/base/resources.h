// The cores and the memory that this process may use, and a loop that uses those cores. Any thread.
#pragma once

#include <cstddef>
#include <cstdint>
#include <functional>
#include <optional>
#include <string>

namespace pccl {

/// The cores in the affinity mask of the process, limited by the quotas of its control groups. At least 1.
/// `root` precedes /proc and /sys in paths.
std::size_t usable_cores(const std::string &root = "");

/// The bytes that the process can still fill without being ended: the system's available memory and swap, limited by its control
/// groups. Empty: the system does not report it.
std::optional<std::uint64_t> available_memory(const std::string &root = "");

/// Calls `body` once for each number below `count`, on several threads if each gets at least `least` numbers. Returns when all
/// calls have returned. `body` must not throw.
void for_each_in_parallel(std::size_t count, std::size_t least, const std::function<void(std::size_t)> &body);

}  // namespace pccl
