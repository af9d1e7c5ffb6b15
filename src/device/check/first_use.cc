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
#include "device/check/audited_queue.h"
#include "device/check/cases.h"
#include "kernel/hash.h"
#include "system/files.h"

namespace pccl::device {
namespace {

constexpr std::size_t kArenaBytes = std::size_t{8} << 20;
constexpr std::chrono::seconds kLimitOfCase{10};

/// The lengths are odd, and the longer one needs several blocks of threads. Longer launches are left to the audits.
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
    add_checksum_cases(trial);
    add_sparse_cases(trial, kLong, 65);
    for (const Type type : kFloats) {
        add_search_cases(trial, type, kLong);
        if (type != Type::f64) add_outer_cases(trial, type, length_for(type));
    }
}

void add_cases_of(const KernelUse &use, Trial &trial) {
    trial.restrict_to(std::string(use.kernel));
    if (use.format) return add_quantized_cases(trial, *use.format, use.type, kShort);
    if (use.kernel == "chunk_checksums") return add_checksum_cases(trial);
    if (use.kernel == "first_not_finite") return add_search_cases(trial, use.type, kLong);
    if (use.kernel == "select_largest" || use.kernel == "scatter") return add_sparse_cases(trial, kLong, 65);
    if (use.kernel == "outer") return add_outer_cases(trial, use.type, length_for(use.type));
    add_element_cases(trial, use.type, length_for(use.type));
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

/// `memory` is the arena on the device.
Result<Trial> make_trial(int device, Result<Memory> memory) {
    if (!memory) return memory.error();
    auto pinned = driver()->allocate_pinned(kArenaBytes);
    if (!pinned) return pinned.error();
    auto queue = driver()->make_queue(device);
    if (!queue) return queue.error();
    return Trial(std::move(*queue), {std::move(*memory), std::move(*pinned), kArenaBytes}, kLimitOfCase);
}

/// The allocation bypasses the program's hook for memory, because this can run on a thread of the library.
std::optional<Status> check_kernel(int device, const KernelUse &use) {
    auto trial = make_trial(device, driver()->allocate(device, kArenaBytes));
    if (!trial) return std::nullopt;
    const FloatMode mode{KeepFlags{}};
    add_cases_of(use, *trial);
    return trial->finish();
}

/// What this process knows of one device.
struct Checked {
    explicit Checked(int device)
        : identity(driver()->identity(device)), streams_passed(identity, ""), kernel_failed(identity, ".fault"),
          audits(
              name_of_gpu(device), [device](const KernelUse &use) { return check_kernel(device, use); },
              [this](const std::string &fault) { kernel_failed.store(fault); }) {
        if (identity.empty() || streams_passed.read()) verdict.emplace();
        if (const auto fault = kernel_failed.read()) audits.inherit_fault("in an earlier start, " + *fault);
    }
    const std::string identity;
    const Stamp streams_passed;
    const Stamp kernel_failed;
    Audits audits;
    std::mutex mutex;               ///< held during the check of the streams
    std::optional<Status> verdict;  ///< the result of that check; none: it has not run
};

Checked &checked(int device) {
    static auto *const mutex = new std::mutex;  // never destroyed: threads may use a device while the process ends
    static auto *const all = new std::map<int, Checked>;
    const std::lock_guard lock(*mutex);
    return all->try_emplace(device, device).first->second;
}

Error failed_check(int device, const Status &result) {
    return {pcclInternalError, name_of_gpu(device) + " has failed PCCL's check: " + result.what()};
}

/// A lack of memory is no verdict. The allocation can call the program's hook, so it comes before the lock.
Status check_streams(int device, Checked &known) {
    auto trial = make_trial(device, allocate(device, kArenaBytes));
    if (!trial) return trial.error();
    auto other = driver()->make_queue(device);
    if (!other) return other.error();

    const std::lock_guard lock(known.mutex);
    if (known.verdict) return *known.verdict;
    trial->check_streams(std::move(*other));
    if (const Status result = trial->finish(); !result) {
        Error error = failed_check(device, result);
        error.what += ". Please report this with the output of pccl-doctor";
        return known.verdict.emplace(error);
    }
    known.streams_passed.store("");
    PCCL_LOG_INFO("%s has passed the check of its copies and streams", name_of_gpu(device).c_str());
    return known.verdict.emplace();
}

}  // namespace

Status usable(int device) {
    if (std::string why; !driver(&why))
        return invalid("the memory of device " + std::to_string(device) + " cannot be used: " + why);
    Checked &known = checked(device);
    if (const std::lock_guard lock(known.mutex); known.verdict) return *known.verdict;
    return check_streams(device, known);
}

std::string kernel_fault(int device) { return checked(device).audits.fault(); }

void forget_checks(int device) {
    Checked &known = checked(device);
    known.streams_passed.remove();
    known.kernel_failed.remove();
    known.audits.inherit_fault("");
    const std::lock_guard lock(known.mutex);
    known.verdict.reset();
}

Status check_everything(int device) {
    PCCL_TRY(usable(device));
    auto trial = make_trial(device, allocate(device, kArenaBytes));
    if (!trial) return trial.error();
    const FloatMode mode{KeepFlags{}};
    add_cases_of_all_kernels(*trial);
    const Status result = trial->finish();
    if (result) return {};
    const Error error = failed_check(device, result);
    checked(device).kernel_failed.store(error.what);
    return error;
}

Result<std::unique_ptr<Queue>> make_checked_queue(int device, AuditsWait where) {
    PCCL_TRY(usable(device));
    auto queue = driver()->make_queue(device);
    Checked &known = checked(device);
    if (!queue || known.identity.empty()) return queue;
    return audited(std::move(*queue), known.audits, where);
}

}  // namespace pccl::device
