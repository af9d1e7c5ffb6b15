// The things that the threads of one peer wait for. The peer reports a wait that has made no progress for a minute.
//
// Thread-safe. The caller passes the time.
#pragma once

#include <algorithm>
#include <list>
#include <memory>
#include <mutex>
#include <optional>
#include <string>
#include <utility>

#include "base/time.h"

namespace pccl {

/// A wait is open until the last copy of this is destroyed, which can be after the end of its peer.
using OpenWait = std::shared_ptr<void>;

class OpenWaits {
public:
    static constexpr Duration kLong = std::chrono::minutes(1);

    enum class Progress : std::uint8_t {
        bytes,  ///< of any long transfer of this peer
        none    ///< the thread opens another wait when it has made progress
    };
    struct Stalled {
        std::string what;
        Duration lasting{};
    };

    /// `what` follows "waits for".
    OpenWait open(Time now, const char *what, Progress progress) {
        auto entry = std::make_shared<Entry>(Entry{what, now, progress});
        const std::lock_guard lock(mutex_);
        entries_.remove_if([](const auto &one) { return one.expired(); });
        entries_.push_front(entry);
        return entry;
    }

    /// The latest wait without progress, which is the innermost one of its thread. Bytes have last moved at `moved_at`.
    std::optional<Stalled> stalled(Time now, Time moved_at) const {
        const std::lock_guard lock(mutex_);
        for (const auto &one : entries_) {
            const std::shared_ptr<Entry> entry = one.lock();
            if (!entry) continue;
            const Time since = entry->progress == Progress::bytes ? std::max(entry->since, moved_at) : entry->since;
            if (now - since >= kLong) return Stalled{entry->what, now - since};
        }
        return std::nullopt;
    }

private:
    struct Entry {
        std::string what;
        Time since;
        Progress progress;
    };

    mutable std::mutex mutex_;
    std::list<std::weak_ptr<Entry>> entries_;
};

}  // namespace pccl
