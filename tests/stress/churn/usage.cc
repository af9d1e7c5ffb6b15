// See usage.h.
#include "churn/usage.h"

#include <algorithm>
#include <filesystem>
#include <fstream>
#include <iomanip>
#include <sstream>

namespace pccl::churn {
namespace {

struct Column {
    const char *name;
    long Usage::*value;
    /// The difference between two medians that the changing number of members explains.
    long noise;
};

constexpr Column kColumns[] = {
    {"memory in KiB", &Usage::memory_kib, 2048},
    {"threads", &Usage::threads, 1},
    {"descriptors", &Usage::descriptors, 4},
};

}  // namespace

void UsageHistory::sample(pid_t process) {
    const std::filesystem::path folder = "/proc/" + std::to_string(process);
    Usage usage;
    std::ifstream status(folder / "status");
    for (std::string line; std::getline(status, line);) {
        std::istringstream words(line);
        std::string key;
        long number = 0;
        words >> key >> number;
        if (key == "RssAnon:" || key == "RssShmem:") usage.memory_kib += number;
        if (key == "Threads:") usage.threads = number;
    }
    std::error_code error;
    for (std::filesystem::directory_iterator each(folder / "fd", error), end; !error && each != end; each.increment(error))
        ++usage.descriptors;
    if (!error && usage.memory_kib > 0) add(usage);
}

Usage UsageHistory::median_of_quarter(int quarter) const {
    const auto count = static_cast<std::ptrdiff_t>(samples_.size());
    std::vector<Usage> part(samples_.begin() + count * quarter / 4, samples_.begin() + count * (quarter + 1) / 4);
    Usage median;
    if (part.empty()) return median;
    for (const Column &column : kColumns) {
        std::ranges::sort(part, {}, column.value);
        median.*column.value = part[part.size() / 2].*column.value;
    }
    return median;
}

std::vector<std::string> UsageHistory::growing() const {
    const Usage second = median_of_quarter(1);
    const Usage last = median_of_quarter(3);
    std::vector<std::string> names;
    for (const Column &column : kColumns) {
        if (last.*column.value > second.*column.value + column.noise) names.emplace_back(column.name);
    }
    return names;
}

std::string UsageHistory::table(const std::string &process_name) const {
    std::ostringstream text;
    text << "  " << process_name << ", medians of the quarters of " << samples_.size() << " samples\n";
    for (const Column &column : kColumns) {
        text << "    " << std::left << std::setw(14) << column.name << std::right;
        for (int quarter = 0; quarter < 4; ++quarter)
            text << std::setw(9) << median_of_quarter(quarter).*column.value;
        text << '\n';
    }
    return text.str();
}

}  // namespace pccl::churn
