// Late programs whose models have several parts: the fragments of streaming DiLoCo, and the shards of an island. One program
// hangs. A single inner step of its island adds 1 to all parameters, and no other step changes anything, so the outer parameters
// show how often this step has counted.
#include <algorithm>
#include <array>

#include <gtest/gtest.h>

#include "sim/trainers/fixture.h"
#include "sim/trainers/meeting.h"
#include "unit/train_local_training.h"

namespace pccl::sim {
namespace late_parts {

using std::chrono::milliseconds;
using train::Trainer;
using Process = TrainerSimulation::Process;

constexpr std::size_t kIslands = 3, kLate = 2, kNobody = SIZE_MAX;
constexpr std::uint32_t kEvery = 8;
constexpr std::uint64_t kSteps = 20 * kEvery;
constexpr float kRate = 0.75F;
constexpr milliseconds kInnerStep{5}, kHang{300};

struct Script {
    std::uint32_t processes = 1;    ///< of an island
    int hangs_in = 0, adds_in = 0;  ///< steps of the late island
    milliseconds hang = kHang;
    std::size_t victim = kNobody;
    std::uint64_t killed_after = 0;
    bool has_ballast = false;  ///< makes the state large on the large path
};

struct Program {
    void live(pcclTrainerConfig_t config) {
        if (script.processes > 1) {
            config.agree_context = this;
            config.island_consensus = [](void *context, std::uint32_t question, std::uint64_t *value) {
                auto &self = *static_cast<Program *>(context);
                const bool met = self.consensus.attend(*self.process, self.script.processes, question, *value);
                return met ? pcclSuccess : pcclMasterConnectionFailed;
            };
        }
        outcome =
            Trainer::make(config, process->collectives(), {{"a", &w[0], 1, pcclFloat}, {"b", &w[1], 1, pcclFloat}}, trainer);
        ASSERT_TRUE(outcome) << outcome.what();
        const pcclTensorInfo_t shared{"ballast", ballast.data(), ballast.size(), pcclFloat, pcclDeviceCpu, false};
        if (script.has_ballast) call([&] { return trainer->share(&shared, 1); });
        call([&] { return trainer->join(); });
        for (int made = 1; outcome && status.inner_steps < kSteps; ++made)
            step(made);
        call([&] { return trainer->finish(); });
        consensus.ended = compute.ended = true;
        trainer.reset();
        process->leave();
    }
    void step(int made) {
        const bool late = island == kLate;
        if (made % 2 == 0) {  // its answer is out of date after a hang
            const Trainer::Use use(*trainer);
            (void)trainer->is_due();
        }
        std::uint64_t any = 1;
        compute.attend(*process, script.processes, 0, any);  // as FSDP does
        process->spend(late && part == 0 && made == script.hangs_in ? script.hang : kInnerStep);
        if (late && made == script.adds_in) {
            w = {w[0] + 1, w[1] + 1};
            added_after = status.inner_steps;
        }
        call([&] { return trainer->step(false); });
        steps.push_back(status.inner_steps);
    }
    void call(const std::function<Status()> &function) {
        const Trainer::Use use(*trainer);
        if (outcome) outcome = function();
        status = trainer->status();
        EXPECT_EQ(status.events & PCCL_TRAINER_DIVERGED, 0U);
    }

    const Script &script;
    std::size_t island, part;
    Meeting &consensus, &compute;
    Process *process = nullptr;
    std::unique_ptr<Trainer> trainer{};
    std::array<float, 2> w{};
    std::array<float, 16> ballast{};
    Status outcome{};
    pcclTrainerStatus_t status{};
    std::vector<std::uint64_t> steps{};  ///< the run's counter after each of its steps
    std::uint64_t added_after = 0;
};

/// Trains, and checks that the processes of each surviving island have made the same steps and hold the bits of the others.
struct Training {
    Training(const pcclTrainerConfig_t &config, const Script &script) {
        NetworkOptions network;
        network.delay_max = milliseconds(2);
        TrainerSimulation simulation(static_cast<std::uint64_t>(script.hangs_in), network, milliseconds(1));
        std::vector<Process *> processes;
        for (std::size_t island = 0; island < kIslands; ++island) {
            for (std::uint32_t part = 0; part < script.processes; ++part) {
                Program &program = programs.emplace_back(Program{script, island, part, consensus[island], compute[island]});
                program.process = &simulation.add(
                    milliseconds(0), [&](Process &) { program.live(config); }, GroupId{part},
                    script.processes > 1 ? Island{island + 1, script.processes} : Island{});
                processes.push_back(program.process);
            }
        }
        const std::size_t lost = script.victim / script.processes;
        bool was_alone = false;  // only the lost island had trained
        const auto before_kill = [&] {
            was_alone =
                std::ranges::all_of(programs, [&](const Program &one) { return one.steps.empty() != (one.island == lost); });
        };
        EXPECT_TRUE(run_and_kill(simulation, processes, script.victim, script.killed_after, before_kill))
            << "a trainer has not ended";
        EXPECT_EQ(simulation.misuse(), "");
        messages = simulation.messages();
        std::size_t survivor = kNobody;
        for (const Program &program : programs) {
            if (program.island == lost) continue;
            EXPECT_EQ(program.steps, programs[program.island * script.processes].steps);
            if (was_alone && !program.outcome) {
                expect_half_a_model_to_be_refused(program);
                continue;
            }
            survivor = std::min(survivor, program.island);
            EXPECT_TRUE(program.outcome) << program.outcome.what();
            EXPECT_EQ(program.w, programs[survivor * script.processes + program.part].w);
        }
        // Newcomers that catch up in the background can be admitted one by one. Others are admitted together.
        if (refusals != 0 && !(script.has_ballast && is_large_path())) {
            EXPECT_EQ(refusals, (kIslands - 1) * script.processes);
        }
    }
    /// The only island with the model has died after one process of this island had its part, and before the other had.
    void expect_half_a_model_to_be_refused(const Program &program) {
        const Program &other = programs[program.island * program.script.processes + 1 - program.part];
        ASSERT_FALSE(other.outcome);
        EXPECT_NE(program.status.inner_steps == 0, other.status.inner_steps == 0) << "exactly one part must have arrived";
        EXPECT_TRUE(program.steps.empty());
        EXPECT_NE(program.outcome.what().find("the last member was lost while they joined"), std::string::npos);
        ++refusals;
    }
    std::size_t refusals = 0;
    std::array<Meeting, kIslands> consensus, compute;
    std::deque<Program> programs;
    std::uint64_t messages = 0;
};

class LateParts : public TrainerTest {
protected:
    static pcclTrainerConfig_t config(std::uint32_t min_peers) {
        auto config = defaults(kEvery);
        config.min_peers = min_peers;
        config.outer_optimizer = pcclOuterSgd;
        config.outer_learning_rate = kRate;
        config.outer_momentum = config.mixing = 0.0F;
        config.quorum = 2;
        config.grace_ms = 40;
        return config;
    }
    static void expect_step_to_count_once(const Script &script) {
        SCOPED_TRACE("hangs in step " + std::to_string(script.hangs_in) + ", adds in step " + std::to_string(script.adds_in));
        const Training run(config(kIslands), script);
        const Program &late = run.programs.back();
        EXPECT_GE(late.status.rounds_missed, 2U);
        std::array<float, 2> expected{kRate / kIslands, kRate / kIslands};
        // With a `mixing` of 0, streaming discards the step during which the average of a fragment travels.
        if (GetParam().method == pcclMethodStreamingDiLoCo && late.added_after % (kEvery / 2) == 0)
            expected[late.added_after % kEvery == 0] = 0.0F;
        for (const Program &program : run.programs)
            EXPECT_EQ(program.w, expected);
    }
};

TEST_P(LateParts, StepBeforeOrDuringAHangCountsOnce) {
    for (const std::uint32_t processes : {1U, 2U}) {
        for (int step = 10 + first_moment(); step < 18 && !HasFailure(); step += thinning()) {
            expect_step_to_count_once({processes, step, step - 1});
            expect_step_to_count_once({processes, step, step});
        }
    }
}

/// The worker of the process that hangs meets the program of the other one, and no round is made.
TEST_P(LateParts, HangWithinTheGracePeriodMissesNoRound) {
    auto patient = config(kIslands);
    patient.grace_ms = 60'000;
    const Script script{2, 11, 11, milliseconds(3500)};
    EXPECT_EQ(Training(patient, script).programs.back().status.rounds_missed, 0U);
}

TEST_P(LateParts, SurvivorsAgreeWhereverAProcessIsKilled) {
    auto any = config(1);
    any.overlap_steps = 6;  // two averages of streaming are in flight
    Script script{2, 12, 12};
    const std::uint64_t messages = Training(any, script).messages;
    for (std::uint64_t kill = 1, kills = thinned(24) * seeds(); kill <= kills && !HasFailure(); ++kill) {
        script.victim = kill % (kIslands * script.processes);
        script.killed_after = messages * kill / kills * 3 / 4;
        SCOPED_TRACE("process " + std::to_string(script.victim) + " killed after " + std::to_string(script.killed_after));
        const Training run(any, script);
    }
}

TEST_P(LateParts, NewcomersNeverTrainHalfOfALostFoundersModel) {
    constexpr std::size_t kFounder = 2;
    std::size_t refusals = 0;
    const int known_seed = is_large_path() ? 12 : 18;  // few seeds have a moment at which only one part has arrived
    for (int seed = known_seed; seed < known_seed + 8 && (refusals == 0 || seeds() > 1); ++seed) {
        for (std::uint64_t after = 70; after < 130 && !HasFailure(); ++after) {
            SCOPED_TRACE("seed " + std::to_string(seed) + ", killed after " + std::to_string(after));
            refusals += Training(config(1), {2, seed, 12, kHang, kFounder, after, true}).refusals;
        }
    }
    EXPECT_NE(refusals, 0U) << "no kill has met the admission";
}

INSTANTIATE_TEST_SUITE_P(Methods, LateParts,
                         testing::Values(Case{"DiLoCo", pcclMethodDiLoCo}, Case{"Async", pcclMethodAsyncDiLoCo},
                                         Case{"Streaming", pcclMethodStreamingDiLoCo}),
                         [](const auto &of) { return of.param.name; });

}  // namespace late_parts
}  // namespace pccl::sim
