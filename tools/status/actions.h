// The names of the changes that an operator can make to a run, in requests and on the command line.
#pragma once

#include <optional>
#include <string>
#include <string_view>

#include <pccl/master.h>

namespace pccl::tools {

inline constexpr const char *kActionNames[] = {"drain",  "remove", "admit", "straggler_limit", "write_traces", "end_wait",
                                               "forget", "save",   "pause", "finish",          "keep_out",     "let_in"};

inline std::optional<pcclRunAction_t> action_named(std::string_view name) {
    for (int i = 0; i <= pcclActionLetIn; ++i) {
        if (name == kActionNames[i]) return static_cast<pcclRunAction_t>(i);
    }
    return std::nullopt;
}

inline std::string action_names() {
    std::string names;
    for (const char *name : kActionNames)
        names += (names.empty() ? "" : ", ") + std::string(name);
    return names;
}

}  // namespace pccl::tools
