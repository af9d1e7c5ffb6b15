// See gpu.h.
#include "doctor/gpu.h"

#include <dlfcn.h>
#include <sys/utsname.h>

#include <algorithm>
#include <array>
#include <cstdio>
#include <cstdlib>
#include <filesystem>
#include <future>

#include "base/time.h"
#include "device/check/first_use.h"
#include "device/device.h"
#include "kernel/reduce.h"

namespace pccl::doctor {
namespace {

constexpr const char *kOtherwise = "until then, PyTorch's tensors are copied through the host, and other calls need host memory";

/// WSL2 and some sandboxes have the driver's library without its files in /proc. The library stays loaded for the check.
bool has_nvidia_driver() {
    std::error_code none;
    return std::filesystem::exists("/proc/driver/nvidia/version", none) || dlopen("libcuda.so.1", RTLD_LAZY | RTLD_LOCAL);
}

Finding check_kernels(const device::Driver &driver, int number) {
    const Time begin = monotonic_now();
    if (const Status passed = device::check_everything(number); !passed)
        return {Grade::warning, "GPU", passed.what(), kOtherwise};
    return {Grade::good, "GPU",
            "GPU " + std::to_string(number) + " (" + driver.describe(number) + ", driver " + driver.version() +
                ") has the host's results and waits for its streams, checked in " + to_string(monotonic_now() - begin),
            ""};
}

/// The result of bindings/python/pccl/torch/_trainer/_gpu_trial.py, which prints each value behind a word that names it.
struct Training {
    std::string way;     ///< "direct", "copied" or "skipped"; empty if the training has failed
    std::string result;  ///< the digest and PyTorch's version, or the reason
};

/// `variables` go before the command. Python must not import from the current directory.
Training train(const std::string &variables) {
    const std::string command = variables + R"( timeout -s KILL 45 python3 -c '
import importlib.util, sys
sys.path[:] = filter(None, sys.path)
try:
    if missing := [name for name in ("torch", "pccl") if not importlib.util.find_spec(name)]:
        print("skipped", "python3 has no package", missing[0])
    else:
        from pccl.torch._trainer._gpu_trial import main
        main()
except Exception as error:
    print("failed", type(error).__name__ + ":", *str(error).split(), flush=True)
' 2>&1 </dev/null)";
    // NOLINTNEXTLINE(cert-env33-c, bugprone-command-processor): no part of it comes from outside
    std::FILE *const output = ::popen(command.c_str(), "r");
    Training training;
    std::string last_line = "it has printed nothing within 45 s";
    for (std::array<char, 2048> buffer{}; output && std::fgets(buffer.data(), buffer.size(), output);) {
        std::string line(buffer.data());
        line.erase(line.find_last_not_of('\n') + 1);
        if (line.empty()) continue;
        last_line = line;
        const std::string word = line.substr(0, line.find(' '));
        const std::string value = line.substr(std::min(word.size() + 1, line.size()));
        const bool is_way = word == "direct" || word == "copied" || word == "skipped";
        if (is_way) training.way = word;
        if (is_way || word == "failed") training.result = value;
    }
    if (training.result.empty()) training.result = last_line;  // the process has crashed
    constexpr int kNotFound = 127;
    if (output && WEXITSTATUS(::pclose(output)) == kNotFound) return {"skipped", "there is no python3"};
    return training;
}

/// The two trainings run in turn, because a GPU in exclusive mode serves one process at a time.
Finding check_training() {
    const std::string quiet = "PCCL_LOG_LEVEL=OFF ";
    const Training direct = train(quiet);
    const Training copied = direct.way == "skipped" ? direct : train(quiet + "PCCL_CUDA_LIBRARY=off");
    const auto warning = [](const std::string &found, const char *remedy) {
        return Finding{Grade::warning, "training", found, remedy};
    };
    if (direct.way == "skipped") return {Grade::good, "training", "training was not tried, because " + direct.result, ""};
    if (copied.way.empty())
        return warning("two peers have failed even with copies through the host: " + copied.result,
                       "check PyTorch's installation");
    if (direct.way.empty() || direct.result != copied.result) {
        return {Grade::bad, "training",
                "two peers on the GPU end with \"" + direct.result + "\", and through the host with \"" + copied.result + "\"",
                "set PCCL_CUDA_LIBRARY=off, and report this"};
    }
    if (direct.way == "copied")
        return warning("PyTorch's tensors are copied through the host: " + direct.result, "see the line of the GPU");
    return {Grade::good, "training", "two peers have the same bits on the GPU as through the host: " + direct.result, ""};
}

}  // namespace

std::vector<Finding> check_gpus() {
    const char *const named = std::getenv("PCCL_CUDA_LIBRARY");
    if (!(named && *named) && !has_nvidia_driver()) return {};
    std::string why;
    const device::Driver *const driver = device::driver(&why);
    if (!driver) return {{Grade::warning, "GPU", why, kOtherwise}};
    for (int number = 0; number < driver->devices(); ++number)
        device::forget_checks(number);
    const Finding training = check_training();  // before this process has a context on any GPU
    std::vector<std::future<Finding>> checks;   // side by side, because one that does not end takes its whole limit
    checks.reserve(static_cast<std::size_t>(driver->devices()));
    for (int number = 0; number < driver->devices(); ++number)
        checks.push_back(std::async(std::launch::async, check_kernels, std::cref(*driver), number));
    std::vector<Finding> all;
    all.reserve(checks.size() + 1);
    for (auto &check : checks)
        all.push_back(check.get());
    all.push_back(training);
    return all;
}

std::string report_of_gpus(const std::vector<Finding> &findings) {
    int version = 0;
    static_cast<void>(pcclGetVersion(&version));
    utsname system{};
    ::uname(&system);
    std::string report = "PCCL " + std::to_string(version / 10000) + "." + std::to_string(version / 100 % 100) + "." +
                         std::to_string(version % 100) + " on " + system.sysname + " " + system.release + ", " + system.machine +
                         ", " + kernel::target_name() + "\n";
    for (const Finding &finding : findings)
        report += (finding.grade == Grade::good ? "ok: " : "FAILED: ") + finding.found + "\n";
    return report;
}

}  // namespace pccl::doctor
