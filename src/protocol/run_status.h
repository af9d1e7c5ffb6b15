// The state of a run at one moment, for people and monitoring. status/status.h makes it.
//
// Times are durations up to that moment, because the pure layers have no calendar.
#pragma once

#include <optional>
#include <string>
#include <vector>

#include "base/address.h"
#include "base/ids.h"
#include "base/time.h"
#include "op/operation_spec.h"
#include "protocol/departures.h"
#include "protocol/diagnosis.h"
#include "protocol/order_account.h"
#include "protocol/peer_reports.h"

namespace pccl::protocol {

/// A member's part in the last rounds of its group.
struct Share {
    double steps = 0;    ///< of all steps that the members have made
    double waiting = 0;  ///< of its own time
    double step_s = 0;   ///< without the waits; 0: not known
    Duration step_age{};
};

/// The trainers of one group.
struct TrainingStatus {
    GroupId group;
    bool is_secondary = false;  ///< an earlier group has another shard of its model, or also has no trainer left
    RunState state = RunState::running;
    std::uint64_t furthest_step = 0;
    bool is_reported = false;           ///< false: the master has only the run's record, without rounds and checkpoints
    std::string last_failure;           ///< without trainers: why the last of them could not save; or ""
    std::optional<Finding::Kind> stop;  ///< why its model does not change
    std::size_t trainers = 0, contributors = 0;
    std::uint64_t round = 0, outer_steps = 0, step = 0, total_steps = 0;
    Duration round_age{};             ///< since the last outer step
    std::uint64_t epoch_samples = 0;  ///< as in TrainingReport
    std::optional<double> round_s, left_s, loss, samples_per_s;
    double waiting = 0;  ///< the mean of Share::waiting
    PeerReports::Checkpoint checkpoint;
    Duration checkpoint_age{};
    LossTrend trend;
    std::string plan, plan_reason;  ///< as in TrainingReport

    std::optional<double> epoch() const {
        return epoch_samples != 0 ? std::optional(static_cast<double>(step) / static_cast<double>(epoch_samples)) : std::nullopt;
    }
    bool finished() const { return state == RunState::finished && trainers == 0; }
};

struct PeerStatus {
    PeerId id;
    GroupId group;
    std::uint64_t island = 0;  ///< 0: none
    SocketAddress address;
    Duration connected{}, silent{};
    std::string call;  ///< the call of all members that it waits in; "": none
    Duration in_call{};
    std::string waits;         ///< newcomers: why it is not a member yet
    bool lacks_state = false;  ///< the group has shared state, and it has not received it
    wire::PeerReport report;
    Rates rates;
    std::optional<Share> share = {};  ///< of a member that trains
    bool rests = false;
};

/// An operation that has been open for a second or more.
struct OperationStatus {
    OpId id;
    GroupId group;
    op::Collective collective{};
    std::uint64_t size = 0;  ///< bytes of the longest buffer
    Duration open{};         ///< since the first member called it
    struct Part {
        PeerId member;
        std::uint64_t sent = 0, received = 0;
        std::vector<PeerId> waits_for;
    };
    std::vector<Part> parts;
    std::vector<PeerId> missing;  ///< members that have not called it
};

struct LinkStatus {
    PeerId first, second;
    bool up = false;
    std::string why;                               ///< why it is not up
    std::uint32_t round_trip_us = 0;               ///< 0: not measured
    double mbit_forth = 0, mbit_back = 0;          ///< first to second, second to first; 0: not measured
    std::uint64_t retransmitted = 0;               ///< segments, in both directions
    wire::Way way = wire::Way::direct;             ///< while it is up
    wire::Records records = wire::Records::plain;  ///< while it is up
};

struct GroupStatus {
    GroupId id;
    std::vector<PeerId> ring;
    std::uint64_t revision = 0;  ///< of the shared state
    std::string changing;        ///< why its members change just now; "": they do not
};

struct RunStatus {
    /// How the run is, the worst last: `pccl-status` returns it.
    enum class Health { training, idle, waiting, recovering, stalled } health = Health::idle;
    std::string summary;  ///< one sentence: why nothing moves, or how fast it does
    std::vector<Finding> problems;
    std::vector<TrainingStatus> trainings;  ///< by group
    Secret run{};                           ///< the run's id
    ViewNumber view;
    std::vector<PeerStatus> members, newcomers;                             ///< by id
    std::vector<std::pair<Departure, std::optional<Duration>>> departures;  ///< with their ages
    std::vector<GroupStatus> groups;
    std::vector<OperationStatus> operations;
    std::vector<LinkStatus> links;  ///< of all pairs in small runs, otherwise of neighbours in the ring
    std::vector<std::string> relays;
    std::string closed;          ///< why newcomers are refused; "": they are not
    Duration straggler_limit{};  ///< stragglers are removed after this time; 0: never
    OrderAccount account;        ///< of the last order
    Duration order_age{};
    PeerReports::Totals totals, watched;
    double trainers_bytes_per_s = 0;  ///< sent by all of them, in their last rounds
    Rates rates;                      ///< operations: of the busiest member; bytes: of all; communicating: the mean
};

const char *name_of(RunStatus::Health health);
const char *name_of(RunState state);
const char *name_of(Finding::Kind kind);

}  // namespace pccl::protocol
