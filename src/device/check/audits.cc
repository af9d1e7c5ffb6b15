// See audits.h.
#include "device/check/audits.h"

#include <algorithm>
#include <bit>

#include "base/log.h"

namespace pccl::device {

Audits::Way Audits::way_of(const KernelUse &use, std::size_t length) {
    const std::lock_guard lock(mutex_);
    if (!fault_.empty()) {
        warn_once();
        return Way::host;
    }
    Launches &launches = launches_of(use);
    const bool is_due = ++launches.count <= 4 || std::has_single_bit(launches.count) || length > launches.longest;
    return is_due ? Way::both : Way::device;
}

bool Audits::may_launch(const KernelUse &use) {
    const std::lock_guard checking(check_mutex_);
    std::unique_lock lock(mutex_);
    if (!fault_.empty()) return false;
    if (launches_of(use).has_passed_check) return true;
    lock.unlock();
    const std::optional<Status> verdict = check_(use);
    if (verdict && !*verdict) {
        note_fault(verdict->what());
        return false;
    }
    lock.lock();
    launches_of(use).has_passed_check = verdict.has_value();
    return true;
}

void Audits::note_end(const KernelUse &use, std::size_t length) {
    const std::lock_guard lock(mutex_);
    std::size_t &longest = launches_of(use).longest;
    longest = std::max(longest, length);
}

std::string Audits::note_fault(const std::string &what) {
    std::string description = gpu_ + " has failed PCCL's check: " + what;
    {
        const std::lock_guard lock(mutex_);
        if (!fault_.empty()) return description;
        fault_ = description;
        warn_once();
    }
    on_fault_(description);
    return description;
}

void Audits::inherit_fault(const std::string &description) {
    const std::lock_guard lock(mutex_);
    fault_ = description;
}

std::string Audits::fault() const {
    const std::lock_guard lock(mutex_);
    return fault_;
}

void Audits::warn_once() {
    if (std::exchange(has_warned_, true)) return;
    PCCL_LOG_WARN("%s. The host computes in its place from now on and after a restart, which is slower. Please report this with "
                  "the output of pccl-doctor, which checks the GPU again",
                  fault_.c_str());
}

}  // namespace pccl::device
