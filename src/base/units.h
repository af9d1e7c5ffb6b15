// Numbers for people: three digits, and a unit. Any thread.
#pragma once

#include <cstdio>
#include <string>

namespace pccl {

/// "0.25", "12.3", "1250".
inline std::string short_number(double value) {
    char text[32];
    std::snprintf(text, sizeof text, value < 99.95 ? "%.3g" : "%.0f", value);
    return text;
}

/// "117 MB".
inline std::string bytes_text(double bytes) {
    for (const char *unit : {"B", "kB", "MB"}) {
        if (bytes < 999.5) return short_number(bytes) + " " + unit;
        bytes /= 1000;
    }
    return short_number(bytes) + " GB";
}

/// "117 MB/s".
inline std::string rate_text(double bytes_per_s) { return bytes_text(bytes_per_s) + "/s"; }

}  // namespace pccl
