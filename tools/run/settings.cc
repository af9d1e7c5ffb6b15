// See settings.h.
#include "run/settings.h"

#include <algorithm>
#include <array>
#include <cmath>
#include <cstdint>
#include <cstdlib>
#include <optional>
#include <string_view>

#include <CLI/CLI.hpp>
#include <nlohmann/json.hpp>

#include "base/clean_text.h"
#include "base/time.h"

namespace pccl::tools {
namespace {

using Value = std::optional<std::string>;

bool is_among(const std::string &word, std::string_view words) {
    return word.find(' ') == std::string::npos && (" " + std::string(words) + " ").find(" " + word + " ") != std::string::npos;
}

std::optional<double> number_in(const std::string &word) {
    char *end = nullptr;
    const double value = std::strtod(word.c_str(), &end);
    return !word.empty() && *end == '\0' && std::isfinite(value) && value >= 0 ? std::optional(value) : std::nullopt;
}

Value flag(const std::string &word) {
    if (is_among(word, "true yes on 1")) return "true";
    return is_among(word, "false no off 0") ? Value("false") : std::nullopt;
}

Value count(const std::string &word) {
    const double value = number_in(word).value_or(-1);
    const bool fits = value >= 0 && value <= UINT32_MAX && value == std::floor(value);
    return fits ? Value(std::to_string(static_cast<std::uint32_t>(value))) : std::nullopt;
}

Value number(const std::string &word) {
    const auto value = number_in(word);
    return value ? Value(nlohmann::json(*value).dump()) : std::nullopt;
}

Value seconds(const std::string &word) {
    const auto time = parse_duration(word);
    return time ? Value(nlohmann::json(std::chrono::duration<double>(*time).count()).dump()) : number(word);
}

Value none(const std::string & /*word*/) { return std::nullopt; }

struct Setting {
    std::string_view name;
    Value (*read)(const std::string &);  ///< NULL: any text
    std::string_view expected;
    std::string_view words = {};  ///< further values
};

constexpr std::string_view kFlag = "yes or no", kCount = "a whole number";
constexpr std::array kSettings = {
    Setting{"autosave", flag, kFlag},
    Setting{"average_outside", flag, kFlag},
    Setting{"different_data", flag, kFlag},
    Setting{"divide_accumulation", flag, kFlag},
    Setting{"find_masters", flag, kFlag},
    Setting{"max_gb_per_hour", number, "a number"},
    Setting{"min_peers", count, kCount},
    Setting{"name", nullptr, ""},
    Setting{"non_finite", none, "leave_out or fail", "leave_out fail 0 1"},
    Setting{"optimize_topology", flag, kFlag},
    Setting{"outer_state_device", none, "cpu or cuda", "cpu cuda 0 1"},
    Setting{"rejoin_s", seconds, "seconds, or a time such as 10m"},
    Setting{"scale_lr", flag, kFlag},
    Setting{"share_buffers", flag, "yes, no or persistent", "persistent"},
    Setting{"share_epochs", flag, kFlag},
    Setting{"share_frozen", flag, "yes, no or compare", "compare"},
    Setting{"state_file", nullptr, ""},
    Setting{"vary_data", flag, kFlag},
    Setting{"verify_every", count, kCount},
    Setting{"warmup_steps", count, kCount},
};

}  // namespace

std::string normalize_setting(std::string &text) {
    CLI::detail::trim(text);
    if (const std::string plain = printable(text); plain != text) return "'" + plain + "' is not plain text in UTF-8";
    const std::string name = text.substr(0, text.find('='));
    if (name.size() + 1 >= text.size()) return "'" + text + "' lacks a value. Write NAME=VALUE, as in min_peers=2";
    const auto *const setting = std::ranges::find(kSettings, name, &Setting::name);
    if (setting == kSettings.end()) {
        std::string error = "there is no setting '" + name + "'. These exist:";
        for (const Setting &one : kSettings)
            error += " " + std::string(one.name);
        return error;
    }
    if (!setting->read) return "";
    std::string word = text.substr(name.size() + 1);
    std::erase(word, '"');
    std::ranges::transform(word, word.begin(), [](unsigned char c) { return static_cast<char>(std::tolower(c)); });
    const Value value = word == "null" || is_among(word, setting->words) ? word : setting->read(word);
    if (!value) return name + " is '" + text.substr(name.size() + 1) + "'. Write " + std::string(setting->expected);
    text = name + "=" + *value;
    return "";
}

}  // namespace pccl::tools
