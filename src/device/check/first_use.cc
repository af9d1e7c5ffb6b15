// See first_use.h.
#include "device/check/first_use.h"

#include <map>
#include <mutex>
#include <optional>

#include "base/arguments.h"
#include "base/float_mode.h"
#include "base/log.h"
#include "base/read_file.h"
#include "base/state_folder.h"
#include "device/allocation.h"
#include "device/check/cases.h"
#include "kernel/hash.h"
#include "system/files.h"

namespace pccl::device {
namespace {

constexpr std::size_t kArenaBytes = std::size_t{8} << 20;
constexpr std::chrono::seconds kLimitOfCase{10};

/// The lengths are odd. A kernel has one shape of launch at every length, and the longer one needs several blocks of threads.
constexpr std::size_t kShort = 549;
constexpr std::size_t kLong = 9001;

std::size_t length_for(op::Type type) { return type == op::Type::f32 || type == op::Type::bf16 ? kLong : kShort; }

void add_checksum_cases(Trial &trial) {
    for (const std::size_t bytes : {std::size_t{3}, std::size_t{111}, std::size_t{201}, kernel::kHashChunkBytes + 1031})
        add_checksum_case(trial, bytes);
}

void add_cases_of_all_kernels(Trial &trial) {
    using op::Type;
    constexpr Type kFloats[] = {Type::f32, Type::bf16, Type::f16, Type::f64};
    for (const Type type : number_types())
        add_element_cases(trial, type, length_for(type));
    std::size_t turn = 0;
    for (const op::Quantization how : quantized_formats()) {
        if (how.algorithm != op::Quant::block_scale || how.block == op::kDefaultScaleBlock)
            add_quantized_cases(trial, how, kFloats[turn++ % std::size(kFloats)], kShort);
    }
    add_quantized_cases(trial, {op::Quant::block_scale, Type::i8, op::kMaxScaleBlock}, Type::f32, kLong);
    add_quantized_cases(trial, {op::Quant::min_max, Type::u8}, Type::bf16, kLong);
    add_checksum_cases(trial);
    add_sparse_cases(trial, kLong, 65);
    for (const Type type : kFloats) {
        add_search_cases(trial, type, kLong);
        if (type != Type::f64) add_outer_cases(trial, type, length_for(type));
    }
}

std::string name_of_gpu(int device) {
    return "GPU " + std::to_string(device) + " (" + driver()->describe(device) + ", driver " + driver()->version() + ")";
}

/// A file that remembers a result for later processes. Its content begins with the identity of the GPU.
class Stamp {
public:
    Stamp(std::string identity, const char *ending)
        : identity_(std::move(identity)), folder_(identity_.empty() ? "" : state_folder()),
          path_(folder_ + "/gpu-checks/" + std::to_string(kernel::checksum(identity_.data(), identity_.size())) + ending) {}

    /// Returns the stored text, or nothing if there is no file for this identity.
    std::optional<std::string> read() const {
        if (folder_.empty()) return std::nullopt;
        const std::string content = read_file(path_);
        if (!content.starts_with(identity_)) return std::nullopt;
        return content.substr(identity_.size());
    }

    /// If this fails, the next process repeats the check.
    void store(const std::string &text) const {
        if (folder_.empty()) return;
        for (std::size_t slash = path_.find('/', 1); slash != std::string::npos; slash = path_.find('/', slash + 1))
            sys::create_private_folder(path_.substr(0, slash));
        const std::string content = identity_ + text;
        if (const FileFd file = sys::open_file(path_, sys::Open::empty_private))
            sys::write_all(file.get(), content.data(), content.size());
    }

    void remove() const {
        if (!folder_.empty()) static_cast<void>(sys::remove(path_));
    }

private:
    const std::string identity_;
    const std::string folder_;
    const std::string path_;
};

/// What this process knows of one device.
struct Checked {
    explicit Checked(int device)
        : identity(driver()->identity(device)), passed(identity, ".passed"), faulty(identity, ".faulty"),
          suspected(identity, ".suspected") {
        if (const auto fault = faulty.read())
            verdict = Error{pcclInternalError, "in an earlier start, " + *fault + ". pccl-doctor checks the GPU again"};
        else if (identity.empty() || passed.read())
            verdict.emplace();
    }
    const std::string identity;
    const Stamp passed;
    const Stamp faulty;
    /// It names the kernel's case in which the last check has crashed or stalled.
    const Stamp suspected;
    /// It is held during a check, and guards `verdict`.
    std::mutex mutex;
    /// It is empty until the check has run.
    std::optional<Status> verdict;
};

Checked &checked(int device) {
    static auto *const mutex = new std::mutex;  // never destroyed: threads may use a device while the process ends
    static auto *const all = new std::map<int, Checked>;
    const std::lock_guard lock(*mutex);
    return all->try_emplace(device, device).first->second;
}

/// Any kernel of the process can crash or stall all its streams, and CUDA does not say which one has. So such an end counts as a
/// fault of our kernel only if the last check has ended in the same case. Our kernels have no assertions.
Error judge(int device, const Checked &known, const Trial::Failure &failure) {
    const bool is_suspected = failure.is_of_kernel && failure.what.find("cudaErrorAssert") == std::string::npos;
    if (!failure.is_wrong && !(is_suspected && known.suspected.read() == failure.name)) {
        if (is_suspected) known.suspected.store(failure.name);
        return {pcclInternalError, name_of_gpu(device) + " has stopped working while PCCL checked it: its work " + failure.what +
                                       ". Any kernel of this process can be the cause. Restart the process"};
    }
    const std::string fault = name_of_gpu(device) + " has failed PCCL's check: " + failure.name + " " + failure.what;
    if (failure.is_of_kernel) known.faulty.store(fault);
    return {pcclInternalError, fault + ". Please report this with the output of pccl-doctor"};
}

/// A lack of memory is no verdict. The allocation can call the program's hook, so it comes before the lock.
Status check(int device, bool repeats) {
    auto arena = allocate(device, kArenaBytes);
    if (!arena) return arena.error();
    auto pinned = driver()->allocate_pinned(kArenaBytes);
    if (!pinned) return pinned.error();
    auto queue = driver()->make_queue(device);
    if (!queue) return queue.error();
    auto other = driver()->make_queue(device);
    if (!other) return other.error();
    Trial trial(std::move(*queue), {std::move(*arena), std::move(*pinned), kArenaBytes}, kLimitOfCase);

    Checked &known = checked(device);
    const std::lock_guard lock(known.mutex);
    if (known.verdict && !repeats) return *known.verdict;
    const FloatMode mode{KeepFlags{}};
    trial.check_streams(std::move(*other));
    if (trial.finish()) add_cases_of_all_kernels(trial);
    if (!trial.finish()) {
        known.passed.remove();
        return known.verdict.emplace(judge(device, known, *trial.failure()));
    }
    known.suspected.remove();
    known.passed.store("");
    PCCL_LOG_INFO("%s has passed the check of its copies, streams and kernels", name_of_gpu(device).c_str());
    return known.verdict.emplace();
}

}  // namespace

Status usable(int device) {
    if (std::string why; !driver(&why))
        return invalid("the memory of device " + std::to_string(device) + " cannot be used: " + why);
    Checked &known = checked(device);
    if (const std::lock_guard lock(known.mutex); known.verdict) return *known.verdict;
    return check(device, false);
}

void forget_checks(int device) {
    Checked &known = checked(device);
    for (const Stamp *const stamp : {&known.passed, &known.faulty, &known.suspected})
        stamp->remove();
    const std::lock_guard lock(known.mutex);
    known.verdict.reset();
}

Status check_everything(int device) { return check(device, true); }

}  // namespace pccl::device
