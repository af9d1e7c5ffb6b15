// The string with which a peer joins a run: "pccl://host:port,host:port/K1.<hash of the run's authority>.<secret>".
//
// No error of this file contains the hash or the secret. Texts of users are quoted only where they cannot be part of either.
#pragma once

#include <optional>
#include <string>
#include <string_view>
#include <vector>

#include "base/address.h"
#include "base/result.h"
#include "tls/secrets.h"

namespace pccl::tls {

inline constexpr std::size_t kMaxJoinString = 4096;
inline constexpr std::size_t kMaxJoinAddresses = 64;

struct JoinString {
    std::vector<HostPort> addresses;   ///< masters to try in turn; at least one
    std::optional<KeyHash> authority;  ///< absent in "pccl://host:port", for a run with its own PKI; `token` is then empty
    std::string token;                 ///< the secret
    friend bool operator==(const JoinString &, const JoinString &) = default;
};

/// Removes what people copy or save with a join string or an address: white space, a byte-order mark, quotes, and an assignment
/// such as `export PCCL_MASTER=`. The functions below do this themselves.
std::string without_wrapping(std::string_view text);

/// Returns whether `text`, after white space, begins as a join string does. True for a damaged one that may hold a secret: the
/// caller would take it for an address, and errors and look-ups contain addresses.
bool is_join_string(std::string_view text);
/// Ignores white space around the text. An address without a port has the port 48148. Error: pcclInvalidArgument.
Result<JoinString> parse_join_string(std::string_view text);
std::string to_string(const JoinString &join);

/// Returns the first line of the file with a join string, or else the first one that is neither empty nor a comment. The file is
/// UTF-8 or UTF-16. Error: pcclInvalidArgument. Files that
/// are longer than 4 KiB, that others can read or that are not regular are refused.
Result<std::string> read_join_file(const std::string &path);

}  // namespace pccl::tls
