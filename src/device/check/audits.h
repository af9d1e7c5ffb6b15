// Decides which launches on one GPU the host recomputes, and remembers whether the GPU has been wrong. Any thread.
#pragma once

#include <cstddef>
#include <cstdint>
#include <functional>
#include <map>
#include <mutex>
#include <optional>
#include <string>
#include <string_view>
#include <utility>

#include "base/result.h"
#include "op/quantization.h"

namespace pccl::device {

/// A kernel, and the arguments that select its code.
struct KernelUse {
    /// The name of the function in device::Kernels. It must be a literal.
    std::string_view kernel;
    /// All values that select the code, as one number.
    unsigned variant = 0;
    /// The type of the elements.
    op::Type type = op::Type::f32;
    /// The format, for a kernel on quantized data.
    std::optional<op::Quantization> format;
};

class Audits {
public:
    /// The processor that computes a launch.
    enum class Way : std::uint8_t { device, both, host };

    /// Runs the synthetic cases of a kernel. It returns nothing if they cannot run now, for example for lack of memory.
    using KernelCheck = std::function<std::optional<Status>(const KernelUse &)>;
    /// Receives the description of the first fault.
    using FaultListener = std::function<void(const std::string &)>;

    /// `gpu` is the name for messages.
    Audits(std::string gpu, KernelCheck check, FaultListener on_fault)
        : gpu_(std::move(gpu)), check_(std::move(check)), on_fault_(std::move(on_fault)) {}

    /// Both compute the first four launches of a kernel's variant, each launch whose number is a power of two, and each one that
    /// is longer than all audited ones. After a fault, the host computes everything. This function never waits.
    Way way_of(const KernelUse &use, std::size_t length);

    /// Runs the kernel's check before an audited launch, unless it has passed. Returns false if the GPU has a fault, so that the
    /// host must compute the launch. This function waits for the device.
    bool may_launch(const KernelUse &use);

    /// The results of a launch have been compared. Until then, other threads' launches of this length are audited too.
    void note_end(const KernelUse &use, std::size_t length);

    /// Warns at the first fault. Returns the GPU's name and `what`.
    std::string note_fault(const std::string &what);

    /// Takes over a fault that an earlier process has stored. The first launch warns of it. An empty text removes the fault.
    void inherit_fault(const std::string &description);

    /// The description of the first fault, or an empty text.
    std::string fault() const;

private:
    struct Launches {
        std::uint64_t count = 0;
        std::size_t longest = 0;
        bool has_passed_check = false;
    };
    Launches &launches_of(const KernelUse &use) { return launches_[{use.kernel, use.variant}]; }
    void warn_once();

    const std::string gpu_;
    const KernelCheck check_;
    const FaultListener on_fault_;
    /// Held while a check runs, so that one kernel is checked at a time.
    std::mutex check_mutex_;

    /// Guards the remaining fields.
    mutable std::mutex mutex_;
    std::map<std::pair<std::string_view, unsigned>, Launches> launches_;
    std::string fault_;
    bool has_warned_ = false;
};

}  // namespace pccl::device
