// The consensus of a simulated island. It checks that all processes ask the same question.
#pragma once

#include <gtest/gtest.h>

#include "sim/trainers/simulation.h"

namespace pccl::sim {

/// The processes of an island wait here for each other.
struct Meeting {
    /// False: a process of the island has ended.
    bool attend(TrainerSimulation::Process &process, std::size_t processes, std::uint32_t asked, std::uint64_t &value) {
        EXPECT_TRUE(waiting == 0 || asked == question || value == 0 || least == 0) << asked << " meets " << question;
        question = asked;
        least = waiting == 0 ? value : std::min(least, value);
        const std::uint64_t number = held;
        if (++waiting == processes) {
            answer = least;
            waiting = 0;
            ++held;
        }
        while (held == number && !ended && !process.dead())
            process.spend(std::chrono::milliseconds(1));
        value = answer;
        return held != number;
    }
    std::size_t waiting = 0;
    std::uint32_t question = 0;
    std::uint64_t held = 0, least = 0, answer = 0;
    bool ended = false;
};

}  // namespace pccl::sim
