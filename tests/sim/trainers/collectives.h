// The communicator of a trainer on the simulation, and its worker.
//
// It uses the freedom that pccl.h gives: after a failed reduction the receive buffer holds arbitrary values. It also checks the
// trainer's obligations: a buffer does not change while the library uses it, and a failed average is repeated with its first
// values.
#pragma once

#include <deque>
#include <map>
#include <memory>

#include "sim/trainers/point_to_point.h"
#include "sim/trainers/simulation.h"

namespace pccl::sim {

/// The time of the simulation.
class SimulatedClock final : public train::Clock {
public:
    explicit SimulatedClock(TrainerSimulation::Process &process) : process_(process) {}
    Time now() override { return Time(process_.simulation_.now().since_origin + after_death_); }
    void pause(std::chrono::milliseconds time) override {
        if (!process_.dead()) return process_.spend(time);
        after_death_ += time;
        process_.simulation_.pause();  // another thread of the process has to end first
    }

private:
    TrainerSimulation::Process &process_;
    Duration after_death_{0};  ///< the simulation stands still until a killed trainer has ended, which may need a deadline
};

class SimulatedCollectives final : public train::Collectives {
public:
    explicit SimulatedCollectives(TrainerSimulation::Process &process)
        : simulation_(process.simulation_), process_(process), point_to_point_(process), clock_(process) {}

    bool connected() override { return !process_.dead() && process_.node_.peer->view() != ViewNumber{}; }
    std::uint32_t world() override { return connected() ? process_.node_.peer->world().group : 0; }
    std::uint64_t self() override { return connected() ? process_.id().value : 0; }
    Status connect() override { return TrainerSimulation::status_of(process_.call(CallKind::connect)); }
    Status are_peers_pending(bool &pending) override;
    Status update_topology() override { return TrainerSimulation::status_of(process_.call(CallKind::update)); }
    Status optimize_topology() override { return TrainerSimulation::status_of(process_.call(CallKind::optimize)); }
    Status synchronize(pcclSharedState_t &state, pcclSharedStateSyncStrategy_t strategy, pcclSharedStateSyncInfo_t &info,
                       api::TrainerSync &trainer) override;
    Status shard(std::size_t count, pcclShard_t &shard) override;
    Status launch(const train::CollectiveOp &reduce) override;
    Status await(std::uint64_t tag, train::ReduceReport &report) override;
    void abort() override;
    void finished(LoopEnd how, const RunRecord &record, bool is_unsaved) override;
    void reached(RunStep step, std::uint64_t length) override;
    RunNews news() override { return connected() ? process_.node_.peer->news() : RunNews{}; }
    RunNews last_news() override { return process_.dead() ? RunNews{} : process_.node_.peer->news(); }
    Status removal() override { return process_.dead() ? Status{} : process_.node_.peer->removal(); }
    bool leave_requested() override { return process_.has_notice; }
    Status disconnect() override {
        process_.leave();
        return {};
    }
    train::PointToPoint *point_to_point() override { return &point_to_point_; }
    wire::FetchCalls *fetch_calls() override;
    std::size_t large_state_bytes() const override;
    train::Clock &clock() override { return clock_; }
    std::unique_ptr<train::Worker> worker() override;

private:
    struct Pending : TrainerSimulation::Call {
        train::CollectiveOp reduce;
        std::vector<float> streamed;  ///< holds the input if it is streamed
    };

    void transmit(std::size_t bytes);
    void check_kept(const Pending &pending);
    void check_repeated(const train::CollectiveOp &reduce);
    void spoil(const Pending &pending);

    TrainerSimulation &simulation_;
    TrainerSimulation::Process &process_;
    SimulatedPointToPoint point_to_point_;
    SimulatedClock clock_;
    std::map<std::uint64_t, std::deque<std::shared_ptr<Pending>>> launched_;
    std::map<std::uint64_t, train::Bytes> to_repeat_;  ///< by tag: the input of averages that have failed
};

/// A worker whose thread runs in the turns of its trainer's peer.
class SimulatedWorker final : public train::Worker {
public:
    explicit SimulatedWorker(TrainerSimulation::Process &process) : simulation_(process.simulation_), process_(process) {}
    ~SimulatedWorker() override;
    void begin(Task task) override;
    void wait() override;
    std::size_t pending() const override { return todo_.size() + (running_ ? 1 : 0) + ended_; }
    void drop(const std::function<void()> &abort, std::chrono::milliseconds limit) override;

private:
    void work();

    TrainerSimulation &simulation_;
    TrainerSimulation::Process &process_;
    TrainerSimulation::Thread *thread_ = nullptr;  ///< exists from the first task on
    TrainerSimulation::Thread *owner_ = nullptr;
    std::deque<Task> todo_;
    std::size_t ended_ = 0;  ///< ended tasks that were not waited for
    bool running_ = false, stop_ = false;
};

}  // namespace pccl::sim
