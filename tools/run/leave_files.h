// The side of pccl-run of the files that it shares with its program (base/leave_file.h).
#pragma once

#include <chrono>
#include <cstdint>
#include <cstdlib>
#include <cstring>
#include <filesystem>
#include <fstream>
#include <stdexcept>
#include <string>

#include <fcntl.h>
#include <sys/file.h>
#include <unistd.h>

#include "base/fd.h"
#include "base/leave_file.h"
#include "base/read_file.h"

namespace pccl::tools {

/// A file in a folder of this process. It exists once the program is to leave. Peers also leave when the lock beside it
/// ends, because this process was killed.
class LeaveFile {
public:
    LeaveFile() {
        const char *const chosen = std::getenv("TMPDIR");
        std::string failures;
        for (const char *place : {chosen, "/tmp", "/dev/shm", "/var/tmp", "."}) {
            if (!place || !*place || !folder_.empty()) continue;
            std::string pattern = (std::filesystem::absolute(place) / "pccl-run-XXXXXX").string();
            if (::mkdtemp(pattern.data()))
                folder_ = pattern;
            else
                failures += std::string(failures.empty() ? "" : "; ") + place + ": " + std::strerror(errno);
        }
        if (folder_.empty()) throw std::runtime_error("cannot create a folder (" + failures + "). Set TMPDIR to a writable one");
        lock_ = Fd(::open((path() + ".lock").c_str(), O_RDWR | O_CREAT | O_CLOEXEC, 0600));
        if (::flock(lock_.get(), LOCK_EX) != 0) std::filesystem::remove(path() + ".lock");  // the file system has no locks
        ::setenv("PCCL_LEAVE_FILE", path().c_str(), 1);
    }
    ~LeaveFile() {
        std::error_code ignored;
        std::filesystem::remove_all(folder_, ignored);
    }
    LeaveFile(const LeaveFile &) = delete;
    LeaveFile &operator=(const LeaveFile &) = delete;
    /// Creates or replaces the file. The peer has the first time to leave, and the second to end.
    void write(std::chrono::steady_clock::duration to_leave, std::chrono::steady_clock::duration to_end) const {
        const auto in = [now = std::chrono::system_clock::now()](std::chrono::steady_clock::duration time) {
            return std::chrono::time_point_cast<std::chrono::milliseconds>(now + time);
        };
        std::ofstream(path() + ".new") << leave_file_text(in(to_leave), in(to_end));
        std::error_code ignored;  // the grace still ends the program
        std::filesystem::rename(path() + ".new", path(), ignored);
    }
    /// The program has failed, and will be started again.
    void note_restart() {
        if (const std::string joined = read_file(path() + kJoinedFile); !joined.empty()) lineages_ = joined;
        ::unlink((path() + kJoinedFile).c_str());
        ::unlink((path() + kOutcomeFile).c_str());
        std::ofstream(path() + kStartsFile) << ++restarts_ << '\n';
        std::ofstream(path() + kRestartedFile) << began_.time_since_epoch().count() << '\n' << lineages_;
    }
    /// The peer that an operator must let in; or 0.
    std::uint64_t take_kept_out() const {
        std::uint64_t peer = 0;
        std::ifstream(path() + kKeptOutFile) >> peer;
        ::unlink((path() + kKeptOutFile).c_str());
        return peer;
    }
    bool has_joined() const { return !lineages_.empty() || ::access((path() + kJoinedFile).c_str(), F_OK) == 0; }
    void offer_unfinished_status(int status) const { std::ofstream(path() + kUnfinishedStatusFile) << status << '\n'; }
    /// A program that was asked to leave has not finished, unless a trainer says so. pccl/_runner.py has the same rule.
    bool is_unfinished(bool was_asked_to_leave) const {
        const std::string outcome = read_file(path() + kOutcomeFile);
        return outcome.ends_with(kLeftUnfinished) || (was_asked_to_leave && !outcome.ends_with(kRunIsOver));
    }
    bool has_missed_end() const { return read_file(path() + kOutcomeFile).ends_with(kMissedRunsEnd); }
    const std::string &folder() const { return folder_; }
    /// The cause for which PCCL has stopped the program, and would stop it again; or "". Only the Python package writes it.
    std::string refusal() const { return read_file(path() + kRefusedFile); }
    bool has_run_finished() const { return ::access((path() + kFinishedFile).c_str(), F_OK) == 0; }

private:
    std::string path() const { return folder_ + "/leave"; }
    const LeaveTime began_ = std::chrono::time_point_cast<std::chrono::milliseconds>(std::chrono::system_clock::now());
    std::string folder_, lineages_;
    int restarts_ = 0;
    Fd lock_;
};

}  // namespace pccl::tools
