// Encrypts what a master stores outside its machine: AES-256-GCM with a key that the machines share.
#pragma once

#include <array>
#include <optional>
#include <string>
#include <string_view>
#include <vector>

#include "base/result.h"

namespace pccl::tools {

using SharedKey = std::array<unsigned char, 32>;

/// The content of the private file that an option names. An error quotes the name only if the file exists, because people pass
/// the secret in its place.
Result<std::string> read_secret_file(const std::string &file, const std::string &option);

/// The first key encrypts: the SHA-256 of the file's content, with one newline in the place of white space around it. The others
/// open the values of releases that took each byte of the file. Error: pcclInvalidArgument if it cannot be read or has fewer than
/// 32 characters.
Result<std::vector<SharedKey>> read_shared_keys(const std::string &file);

/// `name` must be the same to open it, so that stored values cannot be exchanged. Throws std::runtime_error without randomness.
std::string seal(const SharedKey &key, std::string_view name, std::string_view text);
/// Nullopt: another key or name, or the value was changed.
std::optional<std::string> open_sealed(const SharedKey &key, std::string_view name, std::string_view sealed);

}  // namespace pccl::tools
