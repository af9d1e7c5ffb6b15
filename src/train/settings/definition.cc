// See train/settings/definition.h.
#include "train/settings/definition.h"

#include <charconv>
#include <string_view>

#include <xxhash.h>

namespace pccl::train {
namespace {

constexpr std::size_t kMaxLine = 900;                     // bytes; a name of the shared state has at most 1024
constexpr std::size_t kMaxLines = 16384;                  // a shared state has at most 65536 tensors
constexpr std::size_t kMaxBytes = std::size_t{4} << 20U;  // of all lines: a message to the master has at most 16 MiB
constexpr const char *kPrefix = "pccl.";

std::string shortened(const std::string &line) {
    if (line.size() <= kMaxLine) return line;
    return line.substr(0, kMaxLine - 40) + " ... (hash " + std::to_string(XXH3_64bits(line.data(), line.size())) + ")";
}

/// The text between quotes that begins at `from` and ends before the last `end` of `text`; "" if there is none.
std::string quoted(const std::string &text, std::size_t from, const std::string &end) {
    const std::size_t to = text.rfind(end);
    return to == std::string::npos || to < from ? "" : text.substr(from, to - from);
}

std::string without_prefix(const std::string &name) {
    return name.starts_with(kPrefix) ? name.substr(std::char_traits<char>::length(kPrefix)) : name;
}

std::string epochs_in(const std::string &line) {
    const std::size_t at = line.starts_with("pccl.trainer") ? line.rfind("epochs of ") : std::string::npos;
    return at == std::string::npos ? "" : line.substr(at);
}

/// Up to its first comma.
std::string name_in(const std::string &line) {
    constexpr std::string_view kNamed = "pccl.trainer: name ";
    return line.starts_with(kNamed) ? "\"" + line.substr(kNamed.size(), line.find(", ") - kNamed.size()) + "\"" : "none";
}

/// The line of a tensor of pccl.torch ends with its kind, which a hash of its content can follow.
bool has_kind(std::string_view line, std::string_view kind) { return line.substr(0, line.rfind(", content ")).ends_with(kind); }

ErrorReason reason_of_difference(std::string_view here, std::string_view run) {
    const auto either = [&](std::string_view kind) { return has_kind(here, kind) || has_kind(run, kind); };
    if (either(", trained") || either(", frozen") == either(", buffer")) return ErrorReason::none;
    return either(", frozen") ? ErrorReason::frozen_differs : ErrorReason::buffer_differs;
}

}  // namespace

std::vector<std::string> lines_of(const std::vector<Parameter> &parameters) {
    std::vector<std::string> lines;
    for (const Parameter &p : parameters)
        lines.push_back(p.name + ", " + std::to_string(p.count) + " elements of float32");
    return lines;
}

std::vector<std::string> definition_names(const std::vector<std::string> &lines, const std::vector<Parameter> &parameters) {
    std::vector<std::string> names;
    std::uint64_t hash = 0;
    std::size_t bytes = 0;
    for (const Parameter &p : parameters) {
        hash = XXH3_64bits_withSeed(p.name.data(), p.name.size(), hash);
        hash = XXH3_64bits_withSeed(&p.count, sizeof p.count, hash);
    }
    for (const std::string &line : lines) {
        hash = XXH3_64bits_withSeed(line.data(), line.size(), hash);
        bytes += line.size();
        if (names.size() < kMaxLines && bytes <= kMaxBytes)
            names.push_back("pccl.tensor " + std::to_string(names.size()) + ": " + shortened(line));
    }
    names.push_back("pccl.tensors: " + std::to_string(lines.size()) + " in all, definition " +
                    std::to_string(hash % 1'000'000'000));
    return names;
}

Error explain_refusal(const Error &refusal, const std::vector<pcclTensorInfo_t> &mine) {
    const std::string &why = refusal.what;
    const std::string own = "its tensor ", lacks = "it lacks the group's tensor ", groups = ") and the group's is '",
                      type = "' (type ";
    std::size_t at = why.find(own);
    const bool has = at != std::string::npos;
    if (!has && (at = why.find(lacks)) == std::string::npos) return refusal;
    at += has ? own.size() : lacks.size();
    std::size_t index = 0;
    if (std::from_chars(why.data() + at, why.data() + why.size(), index).ec != std::errc{}) return refusal;
    std::string here = "nothing", run = "nothing";
    if (has) {
        if (index >= mine.size()) return refusal;
        here = mine[index].name;
        const std::size_t name = why.find("'" + here + type, at);
        if (name == std::string::npos) return refusal;
        const std::size_t theirs = why.find(groups, name + here.size());
        if (theirs != std::string::npos) run = quoted(why, theirs + groups.size(), type);
        const bool only_size = theirs != std::string::npos && run == here;
        if (run.empty() || only_size) return refusal;
    } else {
        const std::size_t name = why.find(", '", at);
        if (name == std::string::npos || (run = quoted(why, name + 3, type)).empty()) return refusal;
    }
    if (name_in(here) != name_in(run))
        return {refusal.code, "this peer was refused since its `name` differs from the run's: here " + name_in(here) +
                                  ", in the run " + name_in(run) +
                                  ". Give each training its own master, or wait for the end of that one"};
    if (!epochs_in(here).empty() && !epochs_in(run).empty() && epochs_in(here) != epochs_in(run))
        return {refusal.code, "this peer was refused since its data differ from the run's: here " + epochs_in(here) +
                                  ", in the run " + epochs_in(run) + ". Give every peer the same data and sampler"};
    return {refusal.code,
            "this peer was refused since its definition differs from the run's: here \"" + without_prefix(here) +
                "\", in the run \"" + without_prefix(run) +
                "\". Give every peer the same tensors, in the same order, and the same settings",
            reason_of_difference(here, run)};
}

}  // namespace pccl::train
