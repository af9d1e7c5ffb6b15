// The search for a driver in processes that have no accelerator, or not its library. Each case is a process of its own, because a
// process looks for its driver once.
#include <dlfcn.h>
#include <unistd.h>

#include <cstdio>
#include <cstdlib>

#include <gtest/gtest.h>

#include "device/body.h"
#include "device/device.h"

namespace pccl::device {
namespace {

class DeviceLoaderDeathTest : public testing::Test {
protected:
    void SetUp() override { GTEST_FLAG_SET(death_test_style, "threadsafe"); }
};

/// Ends the process. Its status is 0 if there is no driver; standard error has the reason.
[[noreturn]] void look_for_driver(const char *library) {
    library != nullptr ? setenv("PCCL_CUDA_LIBRARY", library, 1) : unsetenv("PCCL_CUDA_LIBRARY");
    std::string why;
    const bool found = driver(&why) != nullptr;
    std::fprintf(stderr, "%s\n", why.c_str());
    std::_Exit(found ? 1 : 0);
}

TEST_F(DeviceLoaderDeathTest, NamesALibraryThatCannotBeLoaded) {
    EXPECT_EXIT(look_for_driver("/nowhere/device.so"), testing::ExitedWithCode(0), "PCCL_CUDA_LIBRARY: /nowhere/device.so");
}

TEST_F(DeviceLoaderDeathTest, RefusesALibraryOfAnotherBuild) {
    void *const library = dlopen(PCCL_SIMULATED_DEVICE, RTLD_NOW);
    ASSERT_NE(library, nullptr) << dlerror();
    const auto open = reinterpret_cast<OpenDriver *>(dlsym(library, kOpenDriver));
    char why[200] = "";
    EXPECT_EQ(open("1.0.0-another", why, sizeof why), nullptr);
    EXPECT_NE(std::string(why).find("1.0.0-another"), std::string::npos) << why;
}

#ifdef PCCL_CUDA_FILE
TEST_F(DeviceLoaderDeathTest, LibraryForCudaLoadsWithoutAGpu) {
    if (access("/dev/nvidiactl", F_OK) == 0) GTEST_SKIP() << "this machine has a GPU";
    EXPECT_EXIT(look_for_driver(PCCL_CUDA_FILE), testing::ExitedWithCode(0), "no GPU can be used: .*nvidia-smi");
}
#endif

/// The program has memory of a GPU that the library cannot use.
[[noreturn]] void find_gpu_memory() {
    unsetenv("PCCL_CUDA_LIBRARY");
    const int local = 0;
    const bool host_before = place_of(&local).host();
    void *const cuda = dlopen(PCCL_FAKE_CUDA, RTLD_NOW);
    const void *const memory = cuda != nullptr ? dlsym(cuda, "pccl_fake_gpu_memory") : nullptr;
    const bool right = host_before && memory != nullptr && place_of(memory).device == 3 && place_of(&local).host();
    std::string why;
    const bool found = driver(&why) != nullptr;
    std::fprintf(stderr, "%s\n", why.c_str());
    std::_Exit(right && !found ? 0 : 1);
}

TEST_F(DeviceLoaderDeathTest, KnowsGpuMemoryThatItCannotUse) {
    if (access("/dev/nvidiactl", F_OK) == 0) GTEST_SKIP() << "this machine has a GPU";
    EXPECT_EXIT(find_gpu_memory(), testing::ExitedWithCode(0), "libpccl_cuda.so, which cannot be loaded|no GPU can be used");
}

}  // namespace
}  // namespace pccl::device
