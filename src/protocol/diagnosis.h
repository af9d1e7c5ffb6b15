// Finds the member or path that delays others, from the members' reports: follows the chain of waiting members to one that waits
// for no other, and names it with evidence.
//
//   hung         a peer that others wait for and that does not answer the master
//   dead path    bytes from one peer to another are not acknowledged, while both answer the master
//   straggler    a peer that has not made the call in which half of the members wait, and that waits for no other itself
//   slow link    the one link that always has more to send than it can, while the other links of its group wait for data
//   no progress  all members are in the operation, no byte moves, and none of the above explains it
//
// Follows the distinctions of Dong et al., "Boosting large-scale parallel training efficiency with C4" (2024): hang or slowness,
// in communication or outside it, at the sender, the path or the receiver. Pure; it never removes a peer.
#pragma once

#include <map>
#include <optional>
#include <string>
#include <vector>

#include "base/ids.h"
#include "base/time.h"
#include "wire/messages.h"

namespace pccl::protocol {

/// The state of the run at one moment.
struct Snapshot {
    struct Member {
        PeerId id;
        GroupId group;
        std::string name;  ///< with the peer's address
        Duration silent{};
        bool waits = false;  ///< all its callers' threads wait
    };
    /// A call that some members have made and others have not.
    struct Wait {
        std::string call;
        std::vector<std::pair<PeerId, Duration>> waiting;  ///< members in the call, with the time they have waited
        std::vector<PeerId> missing;
        std::size_t members = 0;   ///< members that must make it
        bool of_trainers = false;  ///< `call` names a part of their round
    };
    std::vector<Member> members;  ///< by id
    std::vector<Wait> waits;
    std::vector<OpId> entered;  ///< operations that every member of the group has called and some member has not finished
};

struct Thresholds {
    Duration hung, dead_path, straggler, no_progress;  ///< a finding is reported after this time
};

struct Finding {
    /// The kinds from `state_transfer` on are waits without a fault (status/waits.h), and those from `no_outer_step` on are
    /// problems of the training (status/training.h).
    enum class Kind {
        hung,
        dead_path,
        straggler,
        slow_link,
        no_progress,
        state_transfer,
        view_change,
        probes,
        min_peers,
        recovery,
        slow_peer,
        call,
        no_outer_step,
        overdue_round,
        save_fails,
        left_out,
        slow_machine,
        long_wait  ///< that a member reports itself
    } kind;
    static constexpr int kKinds = static_cast<int>(Kind::long_wait) + 1;

    PeerId who;    ///< 0: no peer of the run is the cause
    PeerId other;  ///< the other end of a path, or a member that waits
    Duration lasting{};
    std::string what;  ///< the condition that begins and ends: "peer 3 holds the others up"
    std::string evidence;

    bool is_fault() const { return kind < Kind::state_transfer; }
};

class Diagnosis {
public:
    void report(Time now, PeerId from, const wire::ProgressReport &progress);
    void forget(PeerId id);
    /// Call it about once a second: a link is slow if it is found slow several times in a row.
    std::vector<Finding> findings(Time now, const Snapshot &snapshot, const Thresholds &limits);
    /// As findings(), for a person who looks now: shorter limits can be given, and the next findings() are not affected. Slow
    /// links are those of the last findings(), and are reported a second earlier.
    std::vector<Finding> early_findings(Time now, const Snapshot &snapshot, const Thresholds &limits) const;
    /// Evidence about the host of a silent peer: whether it acknowledges data that others send it. "" if no report contains any.
    std::string evidence_on(Time now, PeerId silent) const;

    /// The operations in the peer's last report. Empty if that report is older than kFresh.
    const std::vector<wire::OpProgress> &ops_of(Time now, PeerId id) const;

private:
    struct Report {
        Time at;
        wire::ProgressReport progress;
    };
    /// The rates of a link between two reports.
    struct Pace {
        PeerId from, to;
        double backlogged = 0;  ///< share of the time in which it had more to send than the path took
        std::uint64_t bytes = 0, bytes_per_s = 0, retransmitted = 0;
        double receiver_limited = 0, buffer_limited = 0;  ///< shares of the time in which there was something to send
        std::uint32_t round_trip_us = 0;
        double seconds = 0;  ///< between the reports
    };

    bool fresh(Time now, const Report &report) const { return now - report.at < kFresh; }
    void find_hung(Time now, const Snapshot &snapshot, const Thresholds &limits, std::vector<Finding> &found) const;
    void find_dead_paths(Time now, const Snapshot &snapshot, const Thresholds &limits, std::vector<Finding> &found) const;
    void find_slow_links(Time now, const Snapshot &snapshot, std::vector<Finding> &found);
    void find_idle(Time now, const Snapshot &snapshot, const Thresholds &limits, std::vector<Finding> &found) const;
    std::vector<Pace> paces(Time now, const Snapshot &snapshot, GroupId group) const;

    static constexpr Duration kFresh = std::chrono::milliseconds(2500);

    std::map<PeerId, Report> last_, before_;
    std::map<std::pair<PeerId, PeerId>, int> slow_;  ///< findings in a row
    std::vector<Finding> slow_links_;                ///< of the last findings(), with those that it did not report yet
};

/// Finds stragglers only. Exposed for tests.
void find_stragglers(const Snapshot &snapshot, const Thresholds &limits, std::vector<Finding> &found);

/// Turns findings into log lines: one when a finding begins, summaries at growing intervals, and one when it ends.
class Alarms {
public:
    struct Line {
        PeerId about;
        std::string text;
        Finding::Kind kind{};
        bool is_repetition = false;  ///< the finding comes and goes, and this is not one of its rare summaries
    };
    std::vector<Line> update(Time now, const std::vector<Finding> &findings);
    /// True if the last update() had this finding.
    bool is_active(const Finding &finding) const;

private:
    struct Alarm {
        Time since, next;
        Duration interval{};
        bool active = false, logged = false;
        std::string what;
        Time first = {};
        std::uint64_t times = 0;  ///< that it has begun since `first`
        Duration longest = {};    ///< of those that have ended
    };
    std::map<std::tuple<Finding::Kind, PeerId, PeerId>, Alarm> alarms_;
};

}  // namespace pccl::protocol
