// AutoDiLoCo under the checker of step_ledger.h: with a kill at every message, drawn faults, islands, slow links and 64 peers.
#include <random>
#include <sstream>

#include <gmock/gmock.h>
#include <pccl/extend.h>

#include "base/log.h"
#include "sim/trainers/fetch.h"
#include "sim/trainers/fixture.h"
#include "sim/trainers/meeting.h"
#include "sim/trainers/quantized_sum.h"
#include "sim/trainers/step_ledger.h"
#include "train/trainer/trainer.h"

namespace pccl::sim::ledger {
namespace {

using Process = TrainerSimulation::Process;
using std::chrono::milliseconds;
using std::chrono::seconds;

/// A newcomer on the large path needs seconds to catch up, and the run must last until then.
milliseconds usual_step() { return milliseconds(is_large_path() ? 200 : 40); }

struct Machine {
    Duration at{}, step = milliseconds(40);
    std::size_t pauses_at = 0;  ///< one of its steps
    Duration pause{};
    std::size_t fails_at = 0;  ///< this step has the length `fault`
    float fault = NAN;
    double bytes_per_s = 0.0;
};

struct Script {
    std::vector<Machine> machines;
    std::uint64_t seed = 1, until = 60, evaluates_every = 0;
    std::uint32_t min_peers = 2, processes = 1;  ///< of each machine; several form an island
    std::size_t room = 128;                      ///< the most steps of a machine
    Duration delay = milliseconds(4);
};

struct Program {
    void live() {
        pcclTrainerConfig_t config{};
        train::set_defaults(config, pcclMethodAutoDiLoCo);
        config.min_peers = script.min_peers;
        config.agree_context = this;
        if (script.processes > 1) config.island_consensus = agree;
        ASSERT_TRUE(train::Trainer::make(config, process->collectives(), {{"w", w.data(), w.size(), pcclFloat}}, trainer));
        const pcclTensorInfo_t shared{"buffer", &buffer, 1, pcclFloat, pcclDeviceCpu, true};
        EXPECT_TRUE(trainer->share(&shared, script.seed % 2));  // a late program withholds it at admissions
        EXPECT_TRUE(trainer->set_up({.run_steps = script.until}));
        call([&] { return trainer->join(); });
        while (trains() && status.inner_steps < script.until)
            step();
        const bool is_sound = trains() && machine.fails_at == 0 && fate == StepLedger::Fate::ended;
        EXPECT_TRUE(!is_sound || ledger.lost_steps() == 0) << "a peer without a fault has lost steps before its end";
        call([&] { return trainer->finish(true); });
        if (outcome && !process->dead()) ledger.expect_model(w);
        island.ended = true;
        trainer.reset();
        process->leave();
    }
    void step() {
        const std::size_t number = ledger.steps() + 1;
        process->spend(machine.step + (number == machine.pauses_at && part == 0 ? machine.pause : Duration{}));
        ledger.step(w, number == machine.fails_at ? machine.fault : 1.0F);
        bool is_due = true;
        if (number % 2 == 0) call([&] { return is_due = trainer->next_step_is_due(), Status{}; });
        const std::vector<float> before = is_due || number >= machine.fails_at - 1 ? std::vector<float>() : w;
        call([&] { return trainer->step(false); });
        EXPECT_TRUE(before.empty() || before == w) << "a step that was not due has changed the parameters";
        if (!trains() || script.evaluates_every == 0 || status.inner_steps % script.evaluates_every != 0) return;
        call([&] { return trainer->synchronize(""); });
        if (trains()) ledger.expect_model(w);
    }
    bool trains() const { return outcome && !process->dead() && (events & PCCL_TRAINER_LEFT) == 0; }
    void call(const std::function<Status()> &function) {
        const train::Trainer::Use use(*trainer);
        if (outcome) outcome = function();
        status = trainer->status();
        events |= status.events;
    }
    static pcclResult_t agree(void *context, std::uint32_t question, std::uint64_t *value) {
        Program &self = *static_cast<Program *>(context);
        return self.island.attend(*self.process, self.script.processes, question, *value) ? pcclSuccess
                                                                                          : pcclMasterConnectionFailed;
    }

    const Script &script;
    const Machine &machine;
    const std::uint32_t part;
    Meeting &island;
    StepLedger ledger;
    std::vector<float> w = std::vector<float>(ledger.elements());
    float buffer = 0.0F;
    Process *process = nullptr;
    std::unique_ptr<train::Trainer> trainer{};
    Status outcome{};
    pcclTrainerStatus_t status{};
    std::uint32_t events = 0;
    StepLedger::Fate fate = StepLedger::Fate::ended;
};

struct Training {
    explicit Training(Script given)
        : script(std::move(given)), simulation(script.seed, {.delay_max = script.delay}, milliseconds(1)) {
        simulation.quantizes = true;
        simulation.large_bytes = 16384;
        for (std::size_t i = 0; i < script.machines.size(); ++i) {
            const Machine &machine = script.machines[i];
            Meeting &island = islands.emplace_back();
            for (std::uint32_t part = 0; part < script.processes; ++part) {
                Program &program =
                    programs.emplace_back(Program{script, machine, part, island, {i, script.machines.size(), script.room}});
                program.process = &simulation.add(
                    machine.at, [&](Process &) { program.live(); }, GroupId{part},
                    script.processes > 1 ? Island{i + 1, script.processes} : Island{});
                program.process->observer = &program.ledger;
                program.process->uplink().bytes_per_s = machine.bytes_per_s;
            }
        }
        set_log_level(LogLevel::info);
        pcclSetLogReceiver([](int, const char *text, void *to) { static_cast<Training *>(to)->read_log(text); }, this);
    }
    ~Training() {
        pcclSetLogReceiver(nullptr, nullptr);
        set_log_level(LogLevel::warn);
    }

    void read_log(const std::string &line) {
        log += line + "\n";
        if (line.find("of this program are lost") == std::string::npos) return;
        std::string word;
        std::size_t first = 0, last = 0;
        std::istringstream(line) >> word >> first >> word >> last;
        std::ranges::find(programs, simulation.running(), &Program::process)->ledger.report_lost(first, last);
    }
    std::vector<Program *> programs_of(std::size_t machine) {
        std::vector<Program *> out(script.processes);
        for (std::size_t part = 0; part < out.size(); ++part)
            out[part] = &programs[machine * script.processes + part];
        return out;
    }
    /// The other processes of an island end by themselves.
    void kill(std::size_t machine) {
        for (Program *program : programs_of(machine))
            program->fate = StepLedger::Fate::killed;
        if (Process &victim = *programs_of(machine).back()->process; !victim.dead()) simulation.kill(victim);
    }

    /// `fault` happens once, as soon as `is_time` holds.
    void run(const std::function<bool()> &is_time = {}, std::function<void()> fault = {}) {
        ASSERT_TRUE(simulation.run(std::chrono::minutes(5),
                                   [&] {
                                       if (fault && is_time()) std::exchange(fault, {})();
                                   }))
            << "a trainer has not ended\n"
            << log;
        EXPECT_EQ(simulation.misuse(), "");
        const auto finishes = [](const Program &one) {
            return one.fate != StepLedger::Fate::killed && (one.events & PCCL_TRAINER_LEFT) == 0;
        };
        SCOPED_TRACE(log);
        for (const Program &program : programs) {
            const Program &witness =
                *std::ranges::find_if(programs, [&](const Program &one) { return finishes(one) && one.part == program.part; });
            EXPECT_TRUE(program.outcome || program.fate == StepLedger::Fate::killed) << program.outcome.what();
            EXPECT_EQ(program.events & PCCL_TRAINER_DIVERGED, 0U);
            EXPECT_TRUE(!finishes(program) || program.w == witness.w) << "the final models differ";
            program.ledger.expect_each_step(witness.w, program.fate);
        }
    }

    const Script script;
    std::deque<Meeting> islands;
    std::deque<Program> programs;
    std::string log;
    TrainerSimulation simulation;
};

TEST(Ledger, HoldsWhereverAPeerIsKilled) {
    for (const std::uint64_t seed : new_seeds(seeds())) {
        const Script script{.machines = {{.step = usual_step()},
                                         {.step = usual_step() + milliseconds(30)},
                                         {.at = milliseconds(120), .step = usual_step()}},
                            .seed = seed,
                            .until = 16,
                            .evaluates_every = 10};
        std::uint64_t messages = 0;
        {
            Training whole(script);
            whole.run();
            messages = whole.simulation.messages();
            EXPECT_GT(whole.programs[2].ledger.steps(), 4U);
        }
        for (std::uint64_t after = 1 + first_moment(); after <= messages && !HasFailure(); after += thinning()) {
            SCOPED_TRACE("seed " + std::to_string(seed) + ", message " + std::to_string(after));
            Training training(script);
            training.run([&] { return training.simulation.messages() >= after; }, [&] { training.kill((after + seed) % 3); });
        }
    }
}

enum class Fault : std::uint8_t { none, kill, notice, master, link, not_finite, outlier, outage, count };

void train_with_drawn_fault(std::uint64_t seed, std::uint32_t processes) {
    SCOPED_TRACE("seed " + std::to_string(seed));
    std::mt19937_64 random(seed);
    const auto within = [&](unsigned most) { return milliseconds(random() % most); };
    auto fault = static_cast<Fault>(seed % static_cast<unsigned>(Fault::count));
    if (fault == Fault::outage && processes > 1) fault = Fault::kill;  // an island does not rejoin
    const milliseconds step = fault == Fault::outage ? milliseconds(300) : usual_step();
    Script script{.machines = {{.step = step, .pauses_at = 5 + random() % 20, .pause = within(600)},
                               {.step = step},
                               {.step = step + within(150), .bytes_per_s = random() % 2 == 0 ? 0.0 : 1e5},
                               {.at = within(800), .step = step}},
                  .seed = 1 + random() % 1000,
                  .until = 80 + random() % 4,
                  .evaluates_every = random() % 2 * 25,
                  .min_peers = 3,
                  .processes = processes,
                  .room = random() % 2 == 0 ? 128U : 256U,  // the larger fragments are quantized
                  .delay = milliseconds(1) + within(12)};
    if (fault == Fault::not_finite || fault == Fault::outlier) script.machines[1].fails_at = 40 + random() % 10;
    if (fault == Fault::outlier) script.machines[1].fault = 1e6F;
    Training training(script);
    TrainerSimulation &simulation = training.simulation;
    Program &victim = *training.programs_of(1).front();
    const Time at = simulation.now() + milliseconds(500) + within(2500);
    training.run([&] { return simulation.now() >= at; },
                 [&] {
                     if (fault == Fault::kill) training.kill(1);
                     if (fault == Fault::notice) victim.process->has_notice = true;
                     if (fault == Fault::master) simulation.restart_master(within(700));
                     if (fault == Fault::link) simulation.break_link(*victim.process, *training.programs[0].process);
                     if (fault == Fault::outage) {
                         victim.fate = StepLedger::Fate::cut_off;
                         simulation.cut_off(*victim.process, seconds(12));
                     }
                 });
    EXPECT_LT(training.programs[0].ledger.lost_steps(), 8U) << "a sound peer loses only its last steps";
}

TEST(Ledger, HoldsWithDrawnSpeedsAndFaults) {
    for (const std::uint64_t seed : thinned_seeds(112 * seeds())) {
        if (HasFailure()) return;
        train_with_drawn_fault(seed, 1);
    }
}

/// The slow machine makes a sixteenth of the steps. At an evaluation, the fast one has just sent most of its own.
TEST(Ledger, OldStepsDoNotCountInFull) {
    for (std::uint64_t seed = 1; seed <= 6; ++seed) {
        const Duration step = usual_step() + milliseconds(seed);
        Training training({.machines = {{.step = step}, {.step = 16 * step}}, .seed = seed, .until = 100, .evaluates_every = 20});
        training.run();
        const Program &slow = training.programs.back();
        ASSERT_GE(slow.ledger.steps(), 5U);
        for (std::size_t fragment = 0; fragment < StepLedger::kFragments; ++fragment) {
            for (std::size_t number = 2; number <= slow.ledger.steps(); ++number)  // the first average waits for step 1
                EXPECT_LT(slow.w[slow.ledger.mark(fragment, number)], 0.3F) << "step " << number << ", seed " << seed;
        }
    }
}

TEST(Ledger, HoldsInIslands) {
    for (const std::uint64_t seed : thinned_seeds(56 * seeds())) {
        if (HasFailure()) return;
        train_with_drawn_fault(seed, 2);
    }
}

TEST(Ledger, SlowLinksGetLongerRoundsAndFewerBits) {
    const auto plan_with = [](double bytes_per_s) {
        Training training(
            {.machines = std::vector<Machine>(4, {.bytes_per_s = bytes_per_s}), .until = 200, .min_peers = 4, .room = 256});
        training.run();
        return training.programs[0].status;
    };
    const pcclTrainerStatus_t fast = plan_with(1e6), slow = plan_with(2000);
    EXPECT_GT(slow.round_steps, 2 * fast.round_steps);
    EXPECT_EQ(slow.bits, 2U);
    EXPECT_GE(fast.bits, 4U);
}

TEST(Ledger, MachineRestsWhileItsLinkIsFarSlower) {
    for (const std::uint32_t processes : {1U, 2U}) {
        for (const bool recovers : {false, true}) {
            Script script{.machines = std::vector<Machine>(5, {.bytes_per_s = 1e6}),
                          .until = 240,
                          .min_peers = 5,
                          .processes = processes,
                          .room = 256};
            script.machines[3].bytes_per_s = 2500;
            Training training(script);
            for (Program &program : training.programs)
                program.process->fetch = std::make_shared<SimulatedFetch>(*program.process, 16384, 1e7);
            for (Program *program : training.programs_of(3))
                program->fate = StepLedger::Fate::cut_off;
            training.run([&] { return recovers && training.log.find("this machine is suspended") != std::string::npos; },
                         [&] {
                             for (Program *program : training.programs_of(3))
                                 program->process->uplink().bytes_per_s = 1e6;
                         });
            const std::uint32_t event = recovers ? PCCL_TRAINER_REJOINED : PCCL_TRAINER_LEFT;
            for (std::size_t i = 0; i < training.programs.size(); ++i)
                EXPECT_EQ(training.programs[i].events & (PCCL_TRAINER_LEFT | PCCL_TRAINER_REJOINED),
                          i / processes == 3 ? event : 0)
                    << i << training.log;
        }
    }
}

TEST(Ledger, HoldsWhereverAPeerOfAGridIsKilled) {
    const Script script{.machines = std::vector<Machine>(26, {.step = milliseconds(100)}), .until = 3, .min_peers = 25};
    std::uint64_t first = 0, last = 0;
    {
        Training whole(script);
        whole.run([&] { return whole.programs[0].ledger.steps() != 0; }, [&] { first = whole.simulation.messages(); });
        last = whole.simulation.messages();
    }
    const std::uint64_t stride = std::max<std::uint64_t>(1, (last - first) / (6 * seeds()));
    for (std::uint64_t after = first + first_moment(); after <= last && !HasFailure(); after += stride) {
        SCOPED_TRACE("message " + std::to_string(after));
        Training training(script);
        training.run([&] { return training.simulation.messages() >= after; }, [&] { training.kill(after % 26); });
    }
    RecordProperty("messages", static_cast<int>(last - first));
}

TEST(Ledger, HoldsWithSixtyFourTrainers) {
    Script script{.machines = {}, .until = 10, .min_peers = 62};
    for (int i = 0; i < 64; ++i)
        script.machines.push_back({.step = milliseconds(200 + 3 * i), .bytes_per_s = 1e6});
    script.delay = milliseconds(1);
    Training training(script);
    training.run([&] { return training.programs[0].status.contributors == 64; }, [&] { training.kill(40); });
    EXPECT_EQ(training.programs[0].status.contributors, 63U);
    std::set<std::size_t> in_model{40};
    for (std::size_t i = 0; i < training.programs[0].w.size(); ++i) {
        if (training.programs[0].w[i] > 1e-3F) in_model.insert(i / script.room % 64);
    }
    EXPECT_EQ(in_model.size(), 64U) << "each survivor has steps in the model";
}

/// A thaw moves the marks between the fragments. A peer that is alone must end with each of its steps.
TEST(Ledger, ThawKeepsTheUnsentSteps) {
    constexpr int kSteps = 24;
    for (int moment = 0; moment < 32; ++moment) {
        TrainerSimulation simulation(1, {}, milliseconds(1));
        std::vector<float> head(moment < 24 ? 64 : 3), body(256);
        simulation.add({}, [&](Process &process) {
            pcclTrainerConfig_t config{};
            train::set_defaults(config, pcclMethodAutoDiLoCo);
            train::FrozenParameters frozen;
            frozen[1].name = frozen[1].shared_name = "body";
            frozen[1].count = body.size();
            frozen[1].type = pcclFloat;
            std::unique_ptr<train::Trainer> trainer;
            ASSERT_TRUE(train::Trainer::make(config, process.collectives(), {{"head", head.data(), head.size(), pcclFloat}},
                                             trainer, frozen));
            const train::Trainer::Use use(*trainer);
            const pcclTensorInfo_t shared{"body", body.data(), body.size(), pcclFloat, pcclDeviceCpu, false};
            ASSERT_TRUE(trainer->share(&shared, 1) && trainer->join());
            for (int step = 0, thaws_at = 3 + moment % 12; step < kSteps; ++step) {
                process.spend(milliseconds(40));
                for (float &value : head)
                    ++value;
                EXPECT_TRUE(step != thaws_at || trainer->thaw(1));
                EXPECT_TRUE(trainer->step(false));
                EXPECT_TRUE(step != thaws_at + moment / 12 % 2 || trainer->synchronize(""));
            }
            EXPECT_TRUE(trainer->finish());
            EXPECT_EQ(trainer->parameters().size(), 2U);
        });
        EXPECT_TRUE(simulation.run(seconds(60), [] {}));
        EXPECT_THAT(head, testing::Each(testing::FloatNear(kSteps, 1e-3F))) << moment;
    }
}

TEST(QuantizedSum, HasTheErrorOfItsFormat) {
    std::mt19937_64 random(seeds());
    std::vector<std::vector<float>> inputs(8, std::vector<float>(4096));
    std::vector<const void *> sends;
    for (std::vector<float> &input : inputs) {
        std::ranges::generate(input, [&] { return std::normal_distribution<float>()(random); });
        sends.push_back(input.data());
    }
    pcclReduceDescriptor_t what{};
    what.count = 4096;
    what.op = pcclSum;
    const auto error_of = [&](op::Type type) {
        std::vector<float> sum(what.count);
        std::memcpy(sum.data(), quantized_sum(sends, what, {op::Quant::block_scale, type, 32}).data(),
                    sum.size() * sizeof(float));
        for (const std::vector<float> &input : inputs)
            std::ranges::transform(sum, input, sum.begin(), std::minus());
        return std::sqrt(std::inner_product(sum.begin(), sum.end(), sum.begin(), 0.0) / (8 * 4096));
    };
    // One hop rounds twice. kernel/quantize.h has the errors of one rounding.
    EXPECT_NEAR(error_of(op::Type::u4), 0.086 * std::sqrt(2.0), 0.01);
    EXPECT_NEAR(error_of(op::Type::u2), 0.36 * std::sqrt(2.0), 0.04);
}

}  // namespace
}  // namespace pccl::sim::ledger
