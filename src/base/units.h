// Numbers for people: three digits, and a unit. Any thread.
#pragma once

#include <array>
#include <charconv>
#include <cmath>
#include <string>

namespace pccl {

/// As "%.*g", with a decimal point in every locale. At most 17 digits.
inline std::string with_digits(double value, int digits) {
    std::array<char, 32> text{};
    return {text.data(), std::to_chars(text.data(), text.data() + text.size(), value, std::chars_format::general, digits).ptr};
}

/// "0.25", "12.3", "1250".
inline std::string short_number(double value) {
    return std::fabs(value) < 99.95 ? with_digits(value, 3) : with_digits(std::nearbyint(value), 17);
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
