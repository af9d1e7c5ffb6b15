// The format number in the JSON that PCCL writes: the status of a run, and traces.
#pragma once

#include <cstdint>
#include <stdexcept>
#include <string>

#include <nlohmann/json.hpp>

#include "base/newer_format.h"

namespace pccl::tools {

/// Throws std::runtime_error with both numbers if `object[key]` is above `newest`. An object without the key has format 1.
inline void require_format(const nlohmann::json &object, const char *key, std::int64_t newest, const std::string &what) {
    const auto found = object.value(key, std::int64_t{1});
    if (found > newest) throw std::runtime_error(newer_format(what, found, newest).what);
}

/// Parses the status or the events of a run. Throws std::runtime_error if their schema is newer than this program's.
inline nlohmann::json parse_status(const std::string &text) {
    constexpr std::int64_t kNewestSchema = 1;
    nlohmann::json status = nlohmann::json::parse(text);
    require_format(status, "schema", kNewestSchema, "the status of the master");
    return status;
}

}  // namespace pccl::tools
