// The methods, settings and seeds with which tests run simulated trainers.
#pragma once

#include <cstdint>
#include <cstdlib>
#include <functional>
#include <vector>

#include <gtest/gtest.h>

#include "../../suite/brief.h"
#include "sim/trainers/simulation.h"
#include "train/settings/config.h"

namespace pccl::sim {

/// A method with settings. `name` becomes a part of the test's name.
struct Case {
    const char *name;
    pcclMethod_t method;
    pcclNewcomers_t newcomers = pcclNewcomersDrain;
    void (*configure)(pcclTrainerConfig_t &) = [](pcclTrainerConfig_t &) {};
    bool spoils = false;  ///< one contribution is not finite; with pcclOuterAuto, it is an outlier
};

inline void automatic(pcclTrainerConfig_t &config) { config.outer_optimizer = pcclOuterAuto; }
inline void automatic_and_sharded(pcclTrainerConfig_t &config) {
    automatic(config);
    config.sharded = true;
}

/// The method chooses its rounds itself.
inline bool is_adaptive(const pcclTrainerConfig_t &config) { return config.method == pcclMethodAutoDiLoCo; }

/// The number of seeds, which vary delays and the start of background threads.
inline std::uint64_t seeds() {
    const char *text = std::getenv("PCCL_SIM_TRAINER_SEEDS");
    return text ? std::strtoull(text, nullptr, 10) : 1;
}

/// Runs until all trainers have ended. Kills the process `victim`, if there is one, after this number of messages. False: a
/// trainer still runs after five minutes.
inline bool run_and_kill(TrainerSimulation &simulation, const std::vector<TrainerSimulation::Process *> &processes,
                         std::size_t victim, std::uint64_t after, const std::function<void()> &before_kill = {}) {
    return simulation.run(std::chrono::minutes(5), [&] {
        if (victim < processes.size() && !processes[victim]->dead() && simulation.messages() >= after) {
            if (before_kill) before_kill();
            simulation.kill(*processes[victim]);
        }
    });
}

class TrainerTest : public testing::TestWithParam<Case> {
protected:
    /// The defaults of the case's method, with rounds of `sync_every` steps. A peer that is out of the run does not rejoin.
    static pcclTrainerConfig_t defaults(std::uint32_t sync_every) {
        pcclTrainerConfig_t config{};
        train::set_defaults(config, GetParam().method);
        config.newcomers = GetParam().newcomers;
        config.sync_every = sync_every;
        config.rejoin_ms = 0;
        return config;
    }
};

}  // namespace pccl::sim
