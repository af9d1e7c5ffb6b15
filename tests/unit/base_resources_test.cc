// Limits of control groups, read from a made-up file system.
#include <unistd.h>

#include <atomic>
#include <filesystem>
#include <fstream>

#include <gtest/gtest.h>

#include "base/resources.h"

namespace pccl {
namespace {

class Resources : public testing::Test {
protected:
    void SetUp() override { write("/proc/meminfo", "MemTotal: 9000 kB\nMemAvailable: 4000 kB\nSwapFree: 0 kB\n"); }
    void TearDown() override { std::filesystem::remove_all(root); }
    void write(const std::string &path, const std::string &text) const {
        std::filesystem::create_directories(std::filesystem::path(root + path).parent_path());
        std::ofstream(root + path) << text;
    }
    const std::string root = testing::TempDir() + "pccl-resources-" + std::to_string(::getpid());
};

TEST_F(Resources, AncestorOfVersion2Limits) {
    write("/proc/self/cgroup", "0::/pod/job\n");
    write("/sys/fs/cgroup/pod/job/cpu.max", "max 100000\n");
    write("/sys/fs/cgroup/pod/job/memory.max", "max\n");
    EXPECT_EQ(available_memory(root), 4000 * 1024);
    EXPECT_EQ(usable_cores(root), usable_cores(root + "/nothing"));
    write("/sys/fs/cgroup/pod/cpu.max", "150000 100000\n");
    write("/sys/fs/cgroup/pod/memory.max", "5000\n");
    write("/sys/fs/cgroup/pod/memory.stat", "anon 2000\nfile 2900\n");
    EXPECT_EQ(available_memory(root), 3000);
    EXPECT_EQ(usable_cores(root), 1);
}

TEST_F(Resources, GroupLimitsSwapAndKeepsSharedMemory) {
    write("/proc/meminfo", "MemAvailable: 4000 kB\nSwapFree: 8 kB\n");
    write("/proc/self/cgroup", "0::/\n");
    write("/sys/fs/cgroup/memory.max", "5000\n");
    EXPECT_EQ(available_memory(root), 5000 + 8192);
    write("/sys/fs/cgroup/memory.stat", "anon 1000\nfile 3000\nshmem 2500\n");
    write("/sys/fs/cgroup/memory.swap.max", "0\n");
    EXPECT_EQ(available_memory(root), 1500);
    write("/sys/fs/cgroup/memory.swap.max", "700\n");
    write("/sys/fs/cgroup/memory.swap.current", "300\n");
    EXPECT_EQ(available_memory(root), 1900);

    write("/proc/self/cgroup", "4:memory:/\n");
    write("/sys/fs/cgroup/memory/memory.limit_in_bytes", "5000\n");
    write("/sys/fs/cgroup/memory/memory.memsw.limit_in_bytes", "6000\n");
    write("/sys/fs/cgroup/memory/memory.stat", "total_rss 1000\ntotal_shmem 2500\ntotal_swap 100\n");
    EXPECT_EQ(available_memory(root), 2400);
}

TEST_F(Resources, ContainerOfVersion1Limits) {
    write("/proc/self/cgroup", "4:memory:/docker/a\n3:cpu,cpuacct:/docker/a\n");
    write("/sys/fs/cgroup/cpu/cpu.cfs_quota_us", "50000\n");
    write("/sys/fs/cgroup/cpu/cpu.cfs_period_us", "100000\n");
    write("/sys/fs/cgroup/memory/memory.limit_in_bytes", "5000\n");
    write("/sys/fs/cgroup/memory/memory.stat", "rss 1\ntotal_rss 6000\n");
    EXPECT_EQ(available_memory(root), 0);
    EXPECT_EQ(usable_cores(root), 1);
    EXPECT_EQ(available_memory(root + "/nothing"), std::nullopt);
}

TEST(ParallelLoop, CallsEachNumberOnce) {
    std::vector<std::atomic<int>> calls(1000);
    for_each_in_parallel(calls.size(), 1, [&](std::size_t i) { ++calls[i]; });
    EXPECT_EQ(std::count(calls.begin(), calls.end(), 1), 1000);
}

}  // namespace
}  // namespace pccl
