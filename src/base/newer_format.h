// The reason with which every reader refuses a stored format of a later release. docs/internals/formats.md lists the formats.
#pragma once

#include <cstdint>
#include <string>

#include "base/result.h"

namespace pccl {

/// `what` names the file or value. `newest` is the highest format that this release reads.
inline Error newer_format(const std::string &what, std::int64_t found, std::int64_t newest) {
    return {pcclInvalidArgument, what + " cannot be used: a newer release of PCCL wrote it (format " + std::to_string(found) +
                                     ", this release reads up to format " + std::to_string(newest) +
                                     "). Update PCCL on this machine"};
}

/// Checks a format that is stored as text: a decimal number from 1, and an optional line end.
inline Status check_format_text(const std::string &what, std::string text, std::int64_t newest) {
    constexpr std::size_t kMaxDigits = 9;
    if (text.ends_with('\n')) text.pop_back();
    if (text.empty() || text.size() > kMaxDigits || text[0] == '0' || text.find_first_not_of("0123456789") != std::string::npos)
        return Error{pcclInvalidArgument,
                     what + " cannot be used: its `format` is not a positive number. Restore it from a copy"};
    if (const std::int64_t found = std::stoll(text); found > newest) return newer_format(what, found, newest);
    return {};
}

}  // namespace pccl
