// Small files that only their owner can read. Written so that a crash leaves the old content or the new one. Any thread.
//
// Where Kubernetes has given a group access, it is taken away again. The mode of a file on a read-only mount does not count.
#pragma once

#include <optional>
#include <string>

#include "base/result.h"

namespace pccl::tls {

/// Creates the folder with mode 0700, and its parents. A folder that exists must belong to this user and give others no access.
/// Error: pcclInvalidArgument for such a folder, pcclInternalError if the system refuses.
Status make_private_folder(const std::string &path);

/// Error: as of read_private_file(), which would end the locks of this process on the file.
Status check_private(const std::string &path);

/// Writes a file with mode 0600: a temporary file in the same folder, fsync, rename, fsync of the folder.
Status write_private_file(const std::string &path, const std::string &content);

/// Returns the content. nullopt: there is no such file. Error: pcclInvalidArgument if it is not a regular file, is longer than
/// `limit` bytes, belongs neither to this user nor to root, or others can access it.
Result<std::optional<std::string>> read_private_file(const std::string &path, std::size_t limit);

}  // namespace pccl::tls
