// See resources.h. The files are those of the kernel's documentation: admin-guide/cgroup-v2 and cgroup-v1/memory.
#include "base/resources.h"

#include <algorithm>
#include <atomic>
#include <cstdlib>
#include <sstream>
#include <thread>
#include <vector>

#include "base/read_file.h"
#include "system/process.h"

namespace pccl {
namespace {

/// More threads than this do not read memory faster.
constexpr std::size_t kMostLoopThreads = 8;

/// The number after the word `key` in a file; its first word if `key` is empty. Empty also for "max" and -1.
std::optional<std::uint64_t> number_in(const std::string &path, const std::string &key = "") {
    std::istringstream file(read_file(path));
    for (std::string word; word != key && file >> word;) {
    }
    std::int64_t number = 0;
    if (!(file >> number) || number < 0) return std::nullopt;
    return static_cast<std::uint64_t>(number);
}

/// The folders of the process's control groups and of their ancestors: those of version 2, and those of one controller of
/// version 1. In a container only the upper ones exist.
std::vector<std::string> group_folders(const std::string &root, const std::string &controller) {
    std::vector<std::string> folders;
    std::istringstream groups(read_file(root + "/proc/self/cgroup"));
    for (std::string line; std::getline(groups, line);) {
        const std::size_t first = line.find(':'), second = line.find(':', first + 1);
        if (second == std::string::npos) continue;
        const std::string names = line.substr(first + 1, second - first - 1);
        if (!names.empty() && ("," + names + ",").find("," + controller + ",") == std::string::npos) continue;
        const std::string mount = root + "/sys/fs/cgroup" + (names.empty() ? "" : "/" + controller);
        for (std::string path = line.substr(second + 1); path.starts_with('/'); path.resize(path.rfind('/')))
            folders.push_back(mount + path + "/");
        folders.push_back(mount + "/");
    }
    return folders;
}

}  // namespace

std::size_t usable_cores(const std::string &root) {
    const char *const pretended = sys::getenv("PCCL_PRETEND_CORES");
    if (const long count = pretended ? std::strtol(pretended, nullptr, 10) : 0; count > 0) return static_cast<std::size_t>(count);
    std::uint64_t cores = sys::allowed_cores();
    for (const std::string &folder : group_folders(root, "cpu")) {
        auto quota = number_in(folder + "cpu.max");
        const auto period =
            quota ? number_in(folder + "cpu.max", std::to_string(*quota)) : number_in(folder + "cpu.cfs_period_us");
        if (!quota) quota = number_in(folder + "cpu.cfs_quota_us");
        if (quota && period && *period != 0) cores = std::min(cores, *quota / *period);
    }
    return std::max<std::size_t>(cores, 1);
}

std::optional<std::uint64_t> available_memory(const std::string &root) {
    const auto unused = number_in(root + "/proc/meminfo", "MemAvailable:");
    if (!unused) return std::nullopt;
    std::uint64_t swap = number_in(root + "/proc/meminfo", "SwapFree:").value_or(0) << 10U;
    std::uint64_t bytes = *unused << 10U, with_swap = UINT64_MAX;
    const auto limit_to = [](std::uint64_t &room, std::optional<std::uint64_t> most, std::uint64_t used) {
        if (most) room = std::min(room, *most - std::min(*most, used));
    };
    for (const std::string &folder : group_folders(root, "memory")) {
        // The group's usage also counts cached files, which the kernel gives up. It cannot give up shared memory.
        const auto stat = [&](const char *key) { return number_in(folder + "memory.stat", key).value_or(0); };
        limit_to(bytes, number_in(folder + "memory.max"), stat("anon") + stat("shmem"));
        limit_to(swap, number_in(folder + "memory.swap.max"), number_in(folder + "memory.swap.current").value_or(0));
        // Version 1 limits the sum of memory and swap.
        const std::uint64_t used = stat("total_rss") + stat("total_shmem");
        limit_to(bytes, number_in(folder + "memory.limit_in_bytes"), used);
        limit_to(with_swap, number_in(folder + "memory.memsw.limit_in_bytes"), used + stat("total_swap"));
    }
    return std::min(bytes + swap, with_swap);
}

void for_each_in_parallel(std::size_t count, std::size_t least, const std::function<void(std::size_t)> &body) {
    std::atomic<std::size_t> next{0};
    const auto work = [&] {
        for (std::size_t i = next++; i < count; i = next++)
            body(i);
    };
    const std::size_t threads = count / least < 2 ? 1 : std::min({count / least, usable_cores(), kMostLoopThreads});
    std::vector<std::jthread> helpers;
    try {
        while (helpers.size() + 1 < threads)
            helpers.emplace_back(work);
    } catch (const std::exception &) {  // NOLINT(bugprone-empty-catch): the threads that exist do all the work
    }
    work();
}

}  // namespace pccl
