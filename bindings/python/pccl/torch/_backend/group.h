// The peers of one process group: a fixed group at the job's master, which _meeting.py finds.
//
// A process group never changes its members: once a rank is lost, every call fails with the same reason.
#pragma once

#include <atomic>
#include <chrono>
#include <cstdint>
#include <functional>
#include <memory>
#include <mutex>
#include <optional>
#include <string>
#include <vector>

#include <pccl/exchange.h>
#include <pccl/extend.h>
#include <pccl/pccl.h>

#include <torch/csrc/distributed/c10d/Store.hpp>

#include "abort_hooks.h"

namespace pccl_torch {

using Clock = std::chrono::steady_clock;
using Milliseconds = std::chrono::milliseconds;

/// When a call must have ended. `length` is for its error text.
struct Deadline {
    explicit Deadline(Milliseconds limit) : length(limit), at(Clock::now() + limit) {}
    bool passed() const { return Clock::now() >= at; }
    std::uint32_t left_ms() const;

    Milliseconds length;
    Clock::time_point at;
};

/// Throws the error of a wait that did not end in time, and has aborted nothing.
[[noreturn]] void timed_out(const std::string &call, const Deadline &deadline, const std::string &awaited);

inline constexpr std::size_t kHandleBytes = PCCL_HANDLE_BYTES;

/// The arguments of `Meeting` in _meeting.py.
struct Formation {
    c10::intrusive_ptr<c10d::Store> store;
    int rank, size;
    std::optional<std::vector<int>> ranks;
    Milliseconds timeout;
    std::function<bool()> hopeless;  ///< It can be empty.
    std::string master;
    bool reconfigures;
};
using Join = std::function<std::string(const std::string &master, std::uint32_t number, std::uint32_t global_rank,
                                       std::uint32_t silence_ms, const std::function<void()> &check)>;
/// Holds the meeting, with the GIL. `join` runs without it.
std::int64_t meet(const Formation &formation, const std::vector<std::string> &in_use, const Join &join);

class Group {
public:
    /// Returns when all ranks have come. `handle` names this process: kHandleBytes characters.
    Group(const Formation &formation, const std::string &handle);
    ~Group();
    Group(const Group &) = delete;
    Group &operator=(const Group &) = delete;

    pcclComm_t *comm() const { return comm_; }
    int rank() const { return rank_; }
    int size() const { return static_cast<int>(ids_.size()); }
    /// "rank 2 (host a)", with its rank in the job.
    const std::string &name_of(int rank) const { return names_.at(static_cast<std::size_t>(rank)); }
    const pcclPeerId_t &id_of(int rank) const { return ids_.at(static_cast<std::size_t>(rank)); }
    int rank_of(const pcclPeerId_t &id) const;
    /// The name of the process with this rank.
    const std::string &handle_of(int rank) const { return handles_.at(static_cast<std::size_t>(rank)); }
    /// Identifies the members: pcclReduceOptions_t::membership.
    std::uint64_t membership() const { return membership_; }

    /// All members have this name, and no other group has it. pccl.torch.reconfigure() can replace it.
    std::string name;
    /// The number of groups that were begun with the same keys of the store before this one.
    std::int64_t predecessors() const { return predecessors_; }
    std::uint64_t next_tag() { return next_tag_++; }

    /// Throws if a rank was lost before.
    void check_whole();
    /// Throws the reason of a failed call, with the ranks that were lost and their hosts. `call` names it.
    /// `is_fatal`: any failure ends the group.
    void check(pcclResult_t result, const std::string &call, bool is_fatal = false);
    /// Makes a blocking call, and aborts it at the deadline. It can succeed all the same.
    template <class F> void blocking(const std::string &call, const Deadline &deadline, F &&make) {
        const Alarm alarm(*this, deadline);
        const pcclResult_t result = make();
        if (alarm.rang() && result != pcclSuccess) {
            abort();
            timed_out(call, deadline);
        }
        check(result, call);
    }
    /// Throws the error of a collective that was aborted at its deadline, with the ranks that have not made it.
    [[noreturn]] void timed_out(const std::string &call, const Deadline &deadline) const;
    /// Ends all calls in flight at all members, and withdraws this rank's messages. The group is over, and later calls fail with
    /// `why` if it is given.
    void abort(const std::string &why = "");
    /// The hooks run once, in the thread that first sees a loss, a timeout or an abort. Call this before the first collective.
    void set_abort_hooks(std::shared_ptr<AbortHooks> hooks) { abort_hooks_ = std::move(hooks); }

    /// Keeps memory that the library may read until this peer has left.
    void keep(std::shared_ptr<void> memory);

    /// The ranks that are still members.
    std::vector<int> survivors() const;
    /// The reason why this process has no master any more; "": it has one, and survivors() is that master's list.
    std::string why_cut_off() const;
    /// As `why_cut_off`, as a number of pcclGetLastErrorReason.
    std::uint32_t cut_off_reason() const;
    /// The sequence number of the first collective that failed because the group had ended; 0: none.
    std::uint64_t first_failure() const { return first_failure_; }
    void note_failure(std::uint64_t sequence);

private:
    /// Aborts the calling thread's blocked call at a deadline.
    class Alarm {
    public:
        Alarm(Group &group, const Deadline &deadline);
        ~Alarm();
        bool rang() const { return rang_; }

    private:
        static void on_wait(void *self);
        Group &group_;
        const Deadline &deadline_;
        bool rang_ = false;
    };

    static std::vector<std::string> masters_in_use();
    std::string join(const std::string &master, std::uint32_t number, const pcclSeat_t &seat, const std::function<void()> &check);
    void leave();
    void end(const std::string &why);

    const int rank_;
    std::uint32_t global_rank_ = 0;
    pcclComm_t *comm_ = nullptr;
    std::vector<pcclPeerId_t> ids_;     ///< by rank
    std::vector<std::string> handles_;  ///< by rank
    std::vector<std::string> names_;    ///< by rank
    std::string master_;                ///< its join string
    std::uint64_t membership_ = 0;
    std::int64_t predecessors_ = 0;
    std::atomic<std::uint64_t> next_tag_{0}, first_failure_{0};
    std::atomic<bool> over_{false};
    std::mutex mutex_;
    std::string why_over_;
    std::shared_ptr<AbortHooks> abort_hooks_;
    std::vector<std::shared_ptr<void>> kept_;
};

}  // namespace pccl_torch
