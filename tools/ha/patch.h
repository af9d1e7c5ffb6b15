// The difference between two contents of a file. A patch is the new size (u64), and then runs: an offset (u64), a length (u32)
// and that many bytes. Numbers are little-endian. Pure.
#pragma once

#include <cstddef>
#include <cstdint>
#include <string>
#include <string_view>
#include <vector>

namespace pccl::tools {

/// Patches of at most `most` bytes each that turn `from` into `to`, one after the other. There is at least one.
std::vector<std::string> patches_between(std::string_view from, std::string_view to, std::size_t most);

/// False: it is not a patch, and `content` can have changed.
bool apply_patch(std::string_view patch, std::string &content);

void put_number(std::string &out, std::uint64_t number, std::size_t bytes = 8);
/// Removes the number from `in`. False: it is too short.
bool take_number(std::string_view &in, std::uint64_t &number, std::size_t bytes = 8);

}  // namespace pccl::tools
