// A trainer's side of the files that it shares with pccl-run (base/leave_file.h). An empty `leave_file` means that there are
// none.
#pragma once

#include <chrono>
#include <cstdint>
#include <cstdio>
#include <sstream>
#include <string>
#include <string_view>

#include "base/leave_file.h"
#include "base/lineage.h"
#include "base/read_file.h"
#include "base/result.h"
#include "system/files.h"

namespace pccl::train {

/// Appends a line to a file. Training does not depend on these files, so a failure is ignored.
inline void append_line(const std::string &path, const std::string &line) {
    if (const FileFd file = sys::open_file(path, sys::Open::append))
        sys::write_all(file.get(), (line + "\n").data(), line.size() + 1);
}

inline void note_joined(const std::string &leave_file, std::uint32_t lineage, std::uint64_t name) {
    if (leave_file.empty()) return;
    append_line(leave_file + kJoinedFile, std::to_string(lineage) + " " + std::to_string(name));
    sys::remove(leave_file + kRestartedFile);
    sys::remove(leave_file + kOutcomeFile);
}

/// Tells pccl-run how the trainer has ended, by one of the lines of kOutcomeFile. The processes of an island append to the same
/// file, so its last line counts.
inline void note_outcome(const std::string &leave_file, std::string_view line) {
    if (leave_file.empty()) return;
    if (const FileFd file = sys::open_file(leave_file + kOutcomeFile, sys::Open::append))
        sys::write_all(file.get(), line.data(), line.size());
}

/// Records that the program has ended its loop itself, as a line with the run id 0 in the file of joined runs.
inline void note_end_of_loop(const std::string &leave_file, std::uint64_t name) {
    if (!leave_file.empty()) append_line(leave_file + kJoinedFile, "0 " + std::to_string(name));
}

/// Returns whether the program was restarted after a failure that came after it had ended its loop itself.
inline bool is_restarted_after_loop(const std::string &leave_file, std::uint64_t name) {
    return read_file(leave_file + kRestartedFile).ends_with("\n0 " + std::to_string(name) + "\n");
}

/// Returns whether the group's last run has finished less than `time` before the master sent `news`.
template <class Span> bool has_ended_within(const RunNews &news, Span time) {
    return news.over_ms != 0 && time.count() > 0 &&
           news.over_ms < static_cast<std::uint64_t>(time / std::chrono::milliseconds(1));
}

inline bool is_restarted(const std::string &leave_file) {
    return !leave_file.empty() && !read_file(leave_file + kRestartedFile).empty();
}

/// Returns whether the program was restarted, and the group's last run is its own. If the program has never joined a run of this
/// name, a run that has finished since the program's first start counts as its own.
inline bool is_restarted_in(const std::string &leave_file, const RunNews &news, std::uint64_t name) {
    if (leave_file.empty() || news.runs.empty()) return false;
    std::istringstream file(read_file(leave_file + kRestartedFile));
    std::int64_t began_ms = 0;
    if (!(file >> began_ms)) return false;
    bool has_joined = false;
    for (std::uint64_t lineage = 0, its_name = 0; file >> lineage >> its_name;) {
        if (its_name == name && lineage == news.runs.back().record.lineage) return true;
        has_joined |= its_name == name;
    }
    return !has_joined &&
           has_ended_within(news, std::chrono::system_clock::now() - LeaveTime(std::chrono::milliseconds(began_ms)));
}

/// Returns an error after which pccl-run does not start the program again.
inline Error refusal(const std::string &leave_file, const std::string &cause) {
    if (!leave_file.empty() && read_file(leave_file + kRefusedFile).empty()) append_line(leave_file + kRefusedFile, cause);
    return {pcclInvalidUsage, cause};
}

inline void note_run_finished(const std::string &leave_file) { append_line(leave_file + kFinishedFile, "finished"); }

}  // namespace pccl::train
