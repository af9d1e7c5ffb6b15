// The status of a run as lines of text, for pccl-status and pccl-top.
#pragma once

#include <cstddef>
#include <string>
#include <vector>

#include <nlohmann/json_fwd.hpp>

namespace pccl::tools {

enum class Tone { plain, dim, good, warning, bad, strong };

struct Line {
    std::string text;
    Tone tone = Tone::plain;
};

/// `status`: as in docs/reference/metrics.md. Lines have at most `width` characters. `all`: all members, otherwise only those in
/// trouble. Control characters in names and texts of peers are replaced. Throws nlohmann::json::exception if fields are missing.
std::vector<Line> lines_of(const nlohmann::json &status, std::size_t width, bool all);
/// One line per event.
Line line_of_event(const nlohmann::json &event);

/// The exit status of pccl-status: 0 healthy, 1 degraded, 2 stalled.
int exit_status_of(const nlohmann::json &status);

}  // namespace pccl::tools
