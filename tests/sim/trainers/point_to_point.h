// The exchange of a trainer's communicator on the simulation.
#pragma once

#include <map>

#include "sim/trainers/simulation.h"
#include "train/run/point_to_point.h"

namespace pccl::sim {

/// Posts and neighbours of the simulated run. A call may take effect after a delay, as the simulation may stop threads.
class SimulatedPointToPoint final : public train::PointToPoint {
public:
    explicit SimulatedPointToPoint(TrainerSimulation::Process &process) : simulation_(process.simulation_), process_(process) {}

    Status set_graph(const pcclGraphOptions_t &graph) override;
    Status neighbours(std::vector<pcclPeerId_t> &out, std::uint64_t &epoch) override;
    Status members(std::vector<pcclPeerId_t> &out) override;
    Status post(const pcclPeerId_t &to, std::uint64_t tag, const void *data, std::size_t bytes, std::uint32_t timeout_ms,
                std::uint64_t &number) override;
    Status await_post(std::uint64_t number, std::uint32_t timeout_ms) override;
    Status receive(std::uint64_t tag, void *buffer, std::size_t capacity, std::uint32_t timeout_ms,
                   pcclMessageInfo_t &info) override;
    Status limit_mailbox(std::uint64_t bytes, std::uint32_t messages) override;

private:
    template <class Over> void wait(std::uint32_t timeout_ms, Over over);
    bool connected() const { return !process_.dead() && process_.node_.peer->view() != ViewNumber{}; }

    TrainerSimulation &simulation_;
    TrainerSimulation::Process &process_;
    std::map<std::uint64_t, PostRecord *> open_;  ///< by the sender's number
    std::uint64_t last_ = 0;
};

}  // namespace pccl::sim
