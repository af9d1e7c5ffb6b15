// See space_watch.h.
#include "ha/space_watch.h"

#include <algorithm>
#include <array>
#include <chrono>
#include <utility>

#include "common/say.h"

namespace pccl::tools {
namespace {

constexpr std::array<std::uint64_t, 3> kWarnAt_percent{50, 75, 90};
/// Other programs write too.
constexpr std::chrono::seconds kAskSpaceEvery{10};
/// etcd commits writes to its file every 100 ms.
constexpr std::chrono::milliseconds kCommitted{150};
/// The store is also asked after this part of its quota has been written.
constexpr std::uint64_t kPartsOfQuota = 64;

std::string mebibytes(std::uint64_t bytes) { return std::to_string(bytes >> 20U) + " MiB"; }

}  // namespace

std::string SpaceWarnings::about(const StoreSpace &space) {
    const std::uint64_t percent = space.bytes * 100 / std::max<std::uint64_t>(space.quota_bytes, 1);
    const auto level = std::ranges::count_if(kWarnAt_percent, [&](std::uint64_t mark) { return percent >= mark; });
    if (level <= std::exchange(level_, level)) return "";
    return "etcd has used " + std::to_string(percent) + " % of its quota (" + mebibytes(space.bytes) + " of " +
           mebibytes(space.quota_bytes) +
           "), and refuses all writes when it is full. Run etcdctl compact and etcdctl defrag, and start etcd with "
           "--auto-compaction-retention 1h or a larger --quota-backend-bytes";
}

SpaceWatch::~SpaceWatch() {
    ends_ = true;
    if (thread_.joinable()) thread_.join();
}

void SpaceWatch::start() {
    thread_ = std::thread([this] { run(); });
}

void SpaceWatch::run() {
    SpaceWarnings warnings;
    std::uint64_t ask_after_bytes = UINT64_MAX;
    bool is_refused = false;
    for (std::chrono::steady_clock::time_point ask_at; !ends_;) {
        const bool asks = written_ >= ask_after_bytes || std::chrono::steady_clock::now() >= ask_at;
        if (asks) written_ = 0;
        std::this_thread::sleep_for(kCommitted);
        if (!asks || ends_) continue;
        ask_at = std::chrono::steady_clock::now() + kAskSpaceEvery;
        try {
            const StoreSpace space = store_->space();
            ask_after_bytes = space.quota_bytes / kPartsOfQuota + 1;
            if (const std::string words = warnings.about(space); !words.empty()) say("pccl-master", words, "warn");
        } catch (const NoAnswer &) {  // the leader reports a silent store
            continue;
        } catch (const std::exception &error) {
            if (!std::exchange(is_refused, true)) say("pccl-master", error.what(), "warn");
        }
    }
}

}  // namespace pccl::tools
