// The forms of a command line that people type besides the documented one.
#pragma once

#include <algorithm>
#include <cstdlib>
#include <regex>
#include <sstream>
#include <string>
#include <vector>

#include <unistd.h>

namespace pccl::tools {

/// Whether the word after `--host` is its address. A name could also be a program.
inline bool is_plain_address(const std::string &word) {
    return word.size() < 300 && std::regex_match(word, std::regex(R"([\d.]+|localhost|\[[\w:.%]+\](:\d+)?|[\w.-]*:\d+)"));
}

/// Whether a word has the form NAME=VALUE, with which a shell sets a variable.
inline bool is_assignment(const std::string &word) {
    const std::string name = word.substr(0, word.find('='));
    return name.size() < std::min<std::size_t>(word.size(), 300) && std::regex_match(name, std::regex(R"([A-Za-z_]\w*)"));
}

/// Sets the variables that precede a command, as a shell does. Returns the command without them.
inline std::vector<std::string> export_variables(const std::vector<std::string> &command) {
    auto word = command.begin();
    for (; word != command.end() && is_assignment(*word); ++word)
        ::setenv(word->substr(0, word->find('=')).c_str(), word->substr(word->find('=') + 1).c_str(), 1);
    return {word, command.end()};
}

/// True if PATH is not set, because the system then has its own.
inline bool can_be_found(const std::string &program) {
    if (program.find('/') != std::string::npos) return ::access(program.c_str(), F_OK) == 0;
    const char *const path = std::getenv("PATH");
    std::istringstream folders(std::string(path ? path : "") + ":");
    for (std::string folder; std::getline(folders, folder, ':');) {
        if (::access(((folder.empty() ? "." : folder) + "/" + program).c_str(), F_OK) == 0) return true;
    }
    return !path;
}

}  // namespace pccl::tools
