// The emulator ends the process at anything that it does not know, and at anything that a GPU would refuse or get wrong.
#pragma once

#include <cstdio>
#include <cstdlib>
#include <string>

namespace emulator {

[[noreturn]] inline void stop(const std::string &why) {
    std::fprintf(stderr, "CUDA emulator: %s\n", why.c_str());
    std::abort();
}

/// The number in a variable of the environment.
inline int setting(const char *name, int otherwise) {
    const char *const text = std::getenv(name);
    return text ? std::stoi(text) : otherwise;
}

}  // namespace emulator
