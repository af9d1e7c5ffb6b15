// The content of the file with which pccl-run asks a peer to leave the run (PCCL_LEAVE_FILE).
//
// The file's existence is the request. A line "by MS" adds the time at which the peer must have left, in milliseconds of Unix
// time. A line "end MS" after it has the time at which the program is killed; a peer that needs long to save brings "by"
// forward. Writers replace the file as a whole, because a part of that number would be a time in the past.
#pragma once

#include <chrono>
#include <cstdint>
#include <istream>
#include <optional>
#include <string>

namespace pccl {

// Files beside it, by the ends of their names.
/// A trainer of the program has the run's state. Each adds a line with its lineage and a hash of its name.
inline constexpr const char *kJoinedFile = ".joined";
/// The program was started again and has not joined since: the time of its first start as MS, then the lines of kJoinedFile.
inline constexpr const char *kRestartedFile = ".restarted";
/// A trainer of that program has found its run finished.
inline constexpr const char *kFinishedFile = ".finished";
/// The program has failed for this cause, which each restart would meet again.
inline constexpr const char *kRefusedFile = ".refused";
/// An operator keeps the machine out: the number of the peer that must be let in.
inline constexpr const char *kKeptOutFile = ".kept-out";
/// Its last line says how the program's last trainer has ended. It is absent while that trainer is in a run.
inline constexpr const char *kOutcomeFile = ".outcome";
inline constexpr const char *kLeftUnfinished = "left\n";
/// The run has finished with this peer, or the program has ended its loop by itself.
inline constexpr const char *kRunIsOver = "over\n";
/// The run has ended without this peer, which lacks its last model.
inline constexpr const char *kMissedRunsEnd = "missed\n";
/// The status of --unfinished-status, which a Python program takes by itself.
inline constexpr const char *kUnfinishedStatusFile = ".unfinished-status";
/// How often the program was started before. It is absent at the first start.
inline constexpr const char *kStartsFile = ".starts";

using LeaveTime = std::chrono::sys_time<std::chrono::milliseconds>;

inline std::string leave_file_text(LeaveTime by, std::optional<LeaveTime> end = {}) {
    const auto text = [](LeaveTime time) { return std::to_string(time.time_since_epoch().count()) + "\n"; };
    return "leave\nby " + text(by) + (end ? "end " + text(*end) : "");
}

/// Nullopt: the request has no deadline.
inline std::optional<LeaveTime> read_leave_time(std::istream &file) {
    constexpr std::int64_t kLatest_ms = std::int64_t{1} << 43U;  // the year 2248; later times overflow as nanoseconds
    std::string request, key;
    std::int64_t time_ms = 0;
    if (!(file >> request >> key >> time_ms) || key != "by" || time_ms < 0 || time_ms > kLatest_ms) return std::nullopt;
    return LeaveTime(std::chrono::milliseconds(time_ms));
}

}  // namespace pccl
