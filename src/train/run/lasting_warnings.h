// Warnings about conditions that can recur in every round. The first is logged, and the others are summarized: after a minute,
// and then at intervals that grow to an hour. One thread at a time uses it.
#pragma once

#include <algorithm>
#include <map>
#include <string>

#include <pccl/extend.h>

#include "base/units.h"
#include "train/run/clock.h"

namespace pccl::train {

/// Logs warnings that can recur in every round, and summarizes their repetitions so that they do not flood the log.
class LastingWarnings {
public:
    /// Logs `text` now, or counts it for a later summary. Warnings with the same `condition` count as repetitions.
    void warn(Clock::Time now, const std::string &condition, const std::string &text) {
        if (entries_.size() >= kMostConditions && !entries_.contains(condition)) flush();
        Entry &entry = entries_.try_emplace(condition, Entry{now, now, {}, 0, {}}).first->second;
        ++entry.unlogged;
        entry.text = text;
        entry.last_at = now;
        if (now - entry.logged_at >= entry.interval) log(entry);
    }

    /// Logs the repetitions that no line has counted yet, and forgets all conditions.
    void flush() {
        for (auto &[condition, entry] : entries_) {
            if (entry.unlogged != 0) log(entry);
        }
        entries_.clear();
    }

private:
    static constexpr std::size_t kMostConditions = 1024;
    struct Entry {
        Clock::Time logged_at;
        Clock::Time last_at;
        std::chrono::minutes interval;
        std::uint64_t unlogged;
        std::string text;
    };

    static void log(Entry &entry) {
        const std::string time = span_text(std::chrono::duration<double>(entry.last_at - entry.logged_at).count());
        const std::string count = entry.unlogged > 1 ? std::to_string(entry.unlogged) + " more times in " + time + ": " : "";
        pcclLogWarning((count + entry.text).c_str());
        entry.logged_at = entry.last_at;
        entry.interval = std::clamp(4 * entry.interval, std::chrono::minutes(1), std::chrono::minutes(60));
        entry.unlogged = 0;
    }

    std::map<std::string, Entry> entries_;
};

}  // namespace pccl::train
