// The folder with the secrets of a run, next to its journal: the certificate authority, the tokens, and the address that join
// strings contain.
#pragma once

#include <string>
#include <vector>

#include "base/address.h"
#include "base/result.h"

namespace pccl::master {

/// "<journal>.keys"
std::string key_folder_of(const std::string &journal);

/// Checks the file `format` of the folder. A folder without it has format 1. Error: pcclInvalidArgument, with both numbers if the
/// format is newer.
Status check_key_folder(const std::string &folder);
/// Writes the file `format`, unless it exists. The folder must exist.
Status mark_key_folder(const std::string &folder);

/// Records the addresses at which peers reach the running master. The folder must exist.
Status write_address(const std::string &folder, const std::vector<HostPort> &addresses);
/// Error: pcclInvalidArgument if no master has recorded an address, or the file is damaged.
Result<std::vector<HostPort>> read_address(const std::string &folder);

}  // namespace pccl::master
