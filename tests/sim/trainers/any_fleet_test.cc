// AutoDiLoCo on limited links: machines that start apart, pause, are slow, or have a link that dips.
#include <deque>

#include <gmock/gmock.h>
#include <pccl/extend.h>

#include "sim/trainers/fetch.h"
#include "sim/trainers/fixture.h"
#include "train/trainer/trainer.h"

namespace pccl::sim::any_fleet {
namespace {

using namespace std::chrono_literals;
using testing::HasSubstr;

constexpr std::size_t kElements = 1U << 16U, kModelBytes = kElements * sizeof(float);
constexpr Duration kStep = 50ms;
constexpr double kHomeLink = kModelBytes / 4.0, kFastLink = 20 * kHomeLink;  // the former sends the model in 80 steps

struct Machine {
    Duration at{}, step = kStep;
    double link = kFastLink;
    float first_value = 0.0F;
    std::function<void(Machine &)> before_step{};
    double max_gb_per_hour = 0.0;

    TrainerSimulation::Process *process = nullptr;
    std::vector<float> w{};
    float buffer = 0.0F, value_at_join = 0.0F;
    Status outcome{};
    pcclTrainerStatus_t status{};
    std::uint64_t first_step = 0;
    std::uint32_t events = 0;
};

/// Each step adds 1 to all elements, so the model shows how far it has come.
class AnyFleet : public testing::Test {
protected:
    AnyFleet() {
        train::set_defaults(config, pcclMethodAutoDiLoCo);
        pcclSetLogReceiver([](int, const char *text, void *to) { *static_cast<std::string *>(to) += text + std::string("\n"); },
                           &log);
    }
    ~AnyFleet() override { pcclSetLogReceiver(nullptr, nullptr); }

    Machine &add(Machine given) {
        Machine &machine = machines.emplace_back(std::move(given));
        machine.process = &simulation.add(machine.at, [this, &machine](auto &) { live(machine); });
        machine.process->uplink().bytes_per_s = machine.link;
        machine.process->fetch = std::make_shared<SimulatedFetch>(*machine.process, large_bytes, 1e9);
        return machine;
    }
    /// They begin together. The first one's step is the time of the script.
    void add_founders(std::uint32_t count, double link = kFastLink) {
        config.min_peers = count;
        for (std::uint32_t i = 0; i < count; ++i)
            add({.at = 1ms * i, .link = link});
    }
    const Machine &add_newcomer_whose_sources_stall(std::chrono::seconds time) {
        add_founders(2);
        at_step(60, [this, time] {
            for (std::size_t i = 0; i < 2; ++i)
                machines[i].process->fetch->stall(time);
        });
        return add({.at = 4s});
    }
    void at_step(std::uint64_t step, std::function<void()> act) { script_.emplace(step, std::move(act)); }
    void set_link(std::size_t machine, double bytes_per_s) { machines[machine].process->uplink().bytes_per_s = bytes_per_s; }
    void run() {
        ASSERT_TRUE(simulation.run(10min, [&] {
            while (!script_.empty() && script_.begin()->first <= machines.front().status.inner_steps)
                script_.extract(script_.begin()).mapped()();
        })) << log;
        EXPECT_EQ(simulation.misuse(), "");
    }
    void expect_one_model() const {
        for (const Machine &machine : machines) {
            EXPECT_TRUE(machine.outcome) << machine.outcome.what();
            EXPECT_TRUE(machine.w == machines.front().w) << log;
        }
    }

    pcclTrainerConfig_t config{};
    std::uint64_t length = 400;
    std::size_t elements = kElements, large_bytes = kModelBytes / 4;
    std::string log;
    std::deque<Machine> machines;
    TrainerSimulation simulation{1, {.delay_max = 2ms}, 1ms};

private:
    void live(Machine &machine) {
        machine.w.assign(elements, machine.first_value);
        std::unique_ptr<train::Trainer> trainer;
        pcclTrainerConfig_t own = config;
        own.max_gb_per_hour = machine.max_gb_per_hour;
        ASSERT_TRUE(
            train::Trainer::make(own, machine.process->collectives(), {{"w", machine.w.data(), elements, pcclFloat}}, trainer));
        const pcclTensorInfo_t buffer{"buffer", &machine.buffer, 1, pcclFloat, pcclDeviceCpu, true};
        ASSERT_TRUE(trainer->share(&buffer, 1));
        EXPECT_TRUE(trainer->set_up({.run_steps = length}));
        const auto call = [&](auto function) {
            const train::Trainer::Use use(*trainer);
            machine.outcome = function();
            machine.status = trainer->status();
            machine.events |= machine.status.events;
        };
        call([&] { return trainer->join(); });
        machine.first_step = machine.status.inner_steps;
        machine.value_at_join = std::ranges::min(machine.w);
        while (machine.outcome && !machine.process->dead() && machine.status.inner_steps < length &&
               (machine.events & PCCL_TRAINER_LEFT) == 0) {
            if (machine.before_step) machine.before_step(machine);
            machine.process->spend(machine.step);
            for (float &value : machine.w)
                value += 1.0F;
            call([&] { return trainer->step(false); });
        }
        if (machine.outcome) call([&] { return trainer->finish(true); });
        const train::Trainer::Use use(*trainer);
        trainer->close();
        machine.process->leave();
    }

    std::multimap<std::uint64_t, std::function<void()>> script_;
};

TEST_F(AnyFleet, EightNewcomersCostTheFounderLittleMoreThanOne) {
    length = 250;
    const Machine &founder = add({.link = kHomeLink});
    for (int i = 0; i < 8; ++i)
        add({.at = 2s + 10ms * i, .link = kHomeLink, .first_value = 7.0F});
    run();
    expect_one_model();
    EXPECT_LT(founder.process->fetch->served_bytes, 1.5 * kModelBytes);
    EXPECT_GT(founder.status.tx_bytes, founder.process->fetch->served_bytes);
    for (const Machine &machine : machines) {
        EXPECT_LT(machine.process->synchronized_bytes, 4096U);
        EXPECT_LT(machine.first_step, 220U);
    }
}

TEST_F(AnyFleet, EqualFirstWeightsAreNotSent) {
    const Machine &founder = add({.link = kHomeLink}), &second = add({.at = 1500ms, .link = kHomeLink});
    run();
    expect_one_model();
    EXPECT_EQ(founder.process->fetch->served_bytes, 0U);
    EXPECT_LT(second.first_step, 55U);
    EXPECT_GE(second.value_at_join, 30.0F) << "it begins with the founder's steps";
}

TEST_F(AnyFleet, NobodyWaitsForAStateOf64KiB) {
    elements = kElements / 8;
    large_bytes = 4U << 20U;  // as outside the simulator
    add({.link = kHomeLink / 8});
    const Machine &second = add({.at = 1500ms, .link = kHomeLink / 8, .first_value = 7.0F});
    run();
    expect_one_model();
    EXPECT_GT(machines.front().process->fetch->served_bytes, 0U);
    EXPECT_LT(second.process->synchronized_bytes, 4096U);
}

TEST_F(AnyFleet, MachinesWithTheMembersLinkJoinAtAnyTime) {
    length = 600;
    for (const Duration at : {0s, 1s, 2s, 3s, 14s})
        add({.at = at, .link = kHomeLink});
    run();
    expect_one_model();
    for (const Machine &machine : machines) {
        EXPECT_LT(machine.first_step, static_cast<std::uint64_t>(machine.at / kStep) + 200);
        EXPECT_LT(machine.process->synchronized_bytes, 4096U);
    }
}

TEST_F(AnyFleet, SlowOrLostNewcomerHoldsUpNoOther) {
    add({.link = kHomeLink});
    add({.at = 3s, .link = kHomeLink / 100});
    Machine &lost = add({.at = 3s, .link = kHomeLink}), &sound = add({.at = 4s, .link = kHomeLink});
    at_step(110, [&] { simulation.kill(*lost.process); });
    at_step(250, [&] { simulation.kill(*machines[1].process); });
    run();
    EXPECT_TRUE(sound.outcome && sound.w == machines.front().w) << log;
    EXPECT_LT(sound.first_step, 350U);
}

TEST_F(AnyFleet, ShortOutageRefusesNoNewcomer) {
    const Machine &newcomer = add_newcomer_whose_sources_stall(9s);
    run();
    expect_one_model();
    EXPECT_LT(newcomer.first_step, 320U);
}

TEST_F(AnyFleet, NewcomerThatStaysFarSlowerRests) {
    length = 800;
    const Machine &newcomer = add_newcomer_whose_sources_stall(1min);
    run();
    EXPECT_THAT(log, HasSubstr("cannot help, and has not joined"));
    EXPECT_THAT(newcomer.outcome.what(), HasSubstr("the run has ended while this peer was suspended"));
    EXPECT_TRUE(machines[0].outcome && machines[0].w == machines[1].w) << log;
}

TEST_F(AnyFleet, NobodyMakesRoomForAPoorLink) {
    add_founders(4);
    const Machine &fifth = add({.at = 2s, .link = kHomeLink / 4});
    machines[0].before_step = [](Machine &own) { EXPECT_LE(own.status.round_steps, 8U); };
    run();
    EXPECT_TRUE(fifth.status.cannot_help) << log;
    EXPECT_EQ(machines[0].status.world_size, 4U);
}

TEST_F(AnyFleet, HomeLinksJoinANearPair) {
    length = 1000;
    add_founders(2);
    for (int i = 0; i < 4; ++i)
        add({.at = 2s, .link = kHomeLink});
    machines[0].before_step = [&](Machine &own) { length = own.status.world_size == 6 ? 0 : length; };
    run();
    EXPECT_LT(machines[0].status.inner_steps, 500U) << log;
}

/// The killed machine takes a call to machine 13 with it. The repetition comes after a second, long before the pause ends.
TEST_F(AnyFleet, CallsReachThePausingProgramsOfALargeFleet) {
    length = 60;
    elements = 64;
    add_founders(27);
    config.min_peers = 26;
    for (const std::size_t i : {6, 7, 13})
        machines[i].before_step = [](Machine &own) { own.process->spend(own.status.inner_steps == 5 ? 4s : 0s); };
    at_step(12, [&] { simulation.kill(*machines[12].process); });
    at_step(58, [&] { EXPECT_GT(machines[0].status.outer_steps, 12U); });
    run();
    EXPECT_TRUE(machines[0].w == machines[13].w) << log;
}

TEST_F(AnyFleet, LargestGridSurvivesAKill) {
    length = 40;
    elements = 8192;
    add_founders(256, 5 * kHomeLink / 8);
    config.min_peers = 255;
    at_step(20, [&] { simulation.kill(*machines[16].process); });
    run();
    const pcclTrainerStatus_t &status = machines[0].status;
    std::cout << status.outer_steps << " averages, rounds of " << status.round_steps << " steps, " << status.bits << " bits\n";
    EXPECT_LE(status.round_steps, 32U);
    EXPECT_EQ(std::ranges::count(machines, machines[0].w, &Machine::w), 255);
}

TEST_F(AnyFleet, LoneMemberLeavesWithItsHeldSteps) {
    Machine &founder = add({});
    at_step(35, [&] { founder.process->has_notice = true; });
    run();
    EXPECT_THAT(founder.w, testing::Each(testing::FloatEq(static_cast<float>(founder.status.inner_steps))));
}

TEST_F(AnyFleet, LoneMemberThatIsCutOffKeepsItsHeldSteps) {
    Machine &founder = add({.step = 500ms});
    founder.before_step = [&](Machine &own) {
        if (own.status.inner_steps == 5) simulation.cut_off(*own.process, 12s);
        if ((own.events & PCCL_TRAINER_REJOINED) != 0) length = 0;
    };
    run();
    EXPECT_NE(founder.events & PCCL_TRAINER_REJOINED, 0U);
    EXPECT_GE(std::ranges::min(founder.w), static_cast<float>(founder.status.inner_steps - 2));
}

TEST_F(AnyFleet, NewcomerWaitsForTheHeldStepsOfASlowFounder) {
    add({.step = 4s});
    Machine &second = add({.at = 101s, .step = 4s, .before_step = [&](Machine &) { length = 0; }});
    run();
    EXPECT_GE(second.value_at_join, 25.0F);
}

TEST_F(AnyFleet, PausingMembersHoldUpNoAdmission) {
    length = 160;
    add_founders(4);
    for (std::uint64_t i = 0; i < 4; ++i) {
        machines[i].buffer = 5.0F;
        machines[i].before_step = [i](Machine &own) {
            if (own.status.inner_steps / 20 % 2 != i % 2 || i == 3) return;
            own.buffer = -1.0F;  // half written
            own.process->spend(1500ms);
            own.buffer = 5.0F;
        };
    }
    const Machine &newcomer = add({.at = 2s});
    run();
    expect_one_model();
    EXPECT_LT(newcomer.first_step, 80U);
    EXPECT_EQ(newcomer.buffer, 5.0F);
}

TEST_F(AnyFleet, MachineRestsDuringADipAndReturns) {
    add_founders(4);
    at_step(20, [&] { set_link(3, kHomeLink / 4); });
    at_step(250, [&] {
        EXPECT_EQ(machines.front().status.world_size, 3U);
        set_link(3, kFastLink);
    });
    run();
    expect_one_model();
    EXPECT_THAT(log, HasSubstr("returns, because its link has recovered"));
    EXPECT_FALSE(machines[3].status.cannot_help);
}

TEST_F(AnyFleet, MachineReturnsIfTheOthersGainNothing) {
    add_founders(4);
    at_step(20, [&] { set_link(3, kHomeLink / 4); });
    machines[0].before_step = [&](Machine &own) {
        for (std::size_t i = 0; i < 3 && own.status.world_size == 3; ++i)
            set_link(i, kHomeLink / 4);
    };
    run();
    EXPECT_THAT(log, HasSubstr("returns, because the others gain nothing"));
}

TEST_F(AnyFleet, RestingMachineLeavesAtTheEnd) {
    add_founders(4);
    at_step(20, [&] { set_link(3, kHomeLink / 4); });
    run();
    EXPECT_TRUE(machines[3].outcome && machines[3].status.cannot_help && (machines[3].events & PCCL_TRAINER_LEFT) != 0) << log;
    EXPECT_EQ(machines.front().status.inner_steps, length);
}

TEST_F(AnyFleet, RestingMachineContinuesIfAllOthersAreLost) {
    add_founders(4);
    config.min_peers = 1;
    at_step(60, [&] { set_link(3, kHomeLink / 4); });
    for (std::size_t i = 0; i < 3; ++i)
        at_step(300, [this, i] { simulation.kill(*machines[i].process); });
    run();
    EXPECT_THAT(log, HasSubstr("returns, because the run needs it"));
    EXPECT_TRUE(machines[3].outcome && machines[3].status.inner_steps == length);
    EXPECT_EQ(machines[3].status.lineage, machines.front().status.lineage);
}

TEST_F(AnyFleet, BudgetLimitsTheBytes) {
    add_founders(2);
    for (Machine &machine : machines)
        machine.max_gb_per_hour = 100e3 * 3600 / 1e9;
    run();
    expect_one_model();
    EXPECT_LT(machines.front().status.tx_bytes, 20 * 100e3);
    EXPECT_GT(machines.front().status.tx_bytes, 15 * 100e3);
    EXPECT_THAT(log, HasSubstr("may send 360 MB an hour"));
}

TEST_F(AnyFleet, BudgetEndsWithItsMember) {
    add_founders(2);
    const Machine &visitor = add({.at = 2ms, .max_gb_per_hour = 1e-3});
    at_step(250, [&] {
        EXPECT_GT(machines.front().status.round_steps, 400U);
        simulation.kill(*visitor.process);
    });
    at_step(265, [&] { EXPECT_LT(machines.front().status.round_steps, 40U); });
    run();
    EXPECT_TRUE(machines[0].w == machines[1].w);
}

TEST_F(AnyFleet, ManySlowMachinesDoNotBrakeAFastOne) {
    length = 120;
    add_founders(8);
    for (std::size_t i = 1; i < machines.size(); ++i)
        machines[i].step = 5 * kStep;
    run();
    expect_one_model();
    EXPECT_GT(std::ranges::min(machines.front().w), 0.95 * 120);
}

}  // namespace
}  // namespace pccl::sim::any_fleet
