// A fleet that shares epochs. A step marks each of its samples in all four fragments, so the model shows which samples it has.
#pragma once

#include <bit>
#include <numeric>

#include <pccl/extend.h>

#include "sim/trainers/fixture.h"
#include "sim/trainers/meeting.h"
#include "sim/trainers/progress.h"
#include "train/trainer/trainer.h"

namespace pccl::sim::epochs {

using Process = TrainerSimulation::Process;
using std::chrono::milliseconds;
using std::chrono::seconds;

struct Machine {
    Duration at{}, step = milliseconds(40);  ///< `step` is the time of one batch
    std::uint64_t batch = 2, accumulates = 1;
    std::size_t pauses_at = 0;  ///< one of its batches
    Duration pause{}, evaluation{};
    std::size_t fails_from = SIZE_MAX, fails_for = 1;  ///< these batches give `fault`
    float fault = NAN;
    Duration gap{};     ///< between any two calls
    Duration update{};  ///< of the optimizer
    /// With `Script::scales_rate`: it states its accumulation, and follows the run's division or ignores it.
    enum class Division : std::uint8_t { none, followed, ignored } division = Division::none;
    std::uint64_t fewest_batches = 1;
    bool is_adaptive = false;
    /// The stream of this machine lacks this many batches at its end, or has other ones from this index on.
    std::uint64_t lacks = 0, differs_from = UINT64_MAX;
};

struct Script {
    std::vector<Machine> machines;
    std::uint64_t seed = 1, samples = 200, epochs = 2, invalid_place = UINT64_MAX, slow_place = UINT64_MAX, evaluates_every = 0;
    float second_rate = 1.0F;  ///< the size of a step after the first epoch
    std::uint32_t min_peers = 2, processes = 1;
    Duration delay = milliseconds(4);
    std::string load{}, save{};
    bool marks_all_fragments = true;  ///< or only the first one in the first epoch
    bool has_steady_rate = false;     ///< and the programs state that
    bool scales_rate = false;
    /// If set, it replaces the marks. The model then has tensors of these sizes.
    std::function<float(std::size_t element, float value)> move{};
    std::vector<std::size_t> tensors{};

    /// With shards, the samples are those of a stream, and each batch has one. `steps` can end the run before the stream's end.
    std::uint64_t shards = 0;
    std::uint64_t steps = 0;
    /// The stream has only this part of the samples, so the run needs this many passes.
    std::uint64_t passes = 1;
    /// If set, the program asks for a shard only after the run has given it a step.
    bool opens_shard_in_step = false;
    /// If set, each of `epochs` passes over a stream of `samples` batches is an epoch, whose length the run does not know.
    /// Without shards, the stream is divided by position.
    bool passes_are_epochs = false;
    double max_gb_per_hour = 0.0;

    std::uint64_t total() const { return samples * epochs; }
};

struct Program {
    static constexpr std::uint64_t kEndless = std::uint64_t{1} << 32U;

    void live() {
        pcclTrainerConfig_t config{};
        train::set_defaults(config, pcclMethodAutoDiLoCo);
        config.min_peers = script.min_peers;
        if (script.max_gb_per_hour != 0.0) config.max_gb_per_hour = script.max_gb_per_hour;
        config.agree_context = this;
        if (script.processes > 1) config.island_consensus = agree;
        if (script.move) w.assign(std::reduce(script.tensors.begin(), script.tensors.end()), 1.0F);
        std::vector<train::Parameter> tensors;
        for (std::size_t at = 0; at < w.size(); at += tensors.back().count) {
            const std::size_t count = script.move ? script.tensors[tensors.size()] : w.size();
            tensors.push_back({"w" + std::string(tensors.size(), '\''), &w[at], count, pcclFloat});
        }
        ASSERT_TRUE(train::Trainer::make(config, process->collectives(), tensors, trainer));
        call([&] {
            return trainer->set_up(
                {.epochs = train::Epochs{script.passes_are_epochs ? kEndless : script.samples,
                                         script.steps != 0 ? script.steps : script.total(), machine.batch, own_seed}});
        });
        if (script.scales_rate) call([&] { return trainer->set_up({.scales_rate = true}); });
        if (machine.division != Machine::Division::none) {
            const train::StepTraits traits{machine.fewest_batches, machine.is_adaptive};
            call([&] { return trainer->set_up({.accumulation = machine.accumulates, .step_traits = traits}); });
            call([&] { return trainer->report({.update_s = std::chrono::duration<double>(machine.update).count()}); });
        }
        EXPECT_TRUE(trainer->report({.has_steady_rate = script.has_steady_rate}));
        if (!script.load.empty()) call([&] { return trainer->load(script.load); });
        call([&] { return trainer->join(); });
        if (script.passes_are_epochs) call([&] { return trainer->report({.pass_step_batches = machine.accumulates}); });
        for (auto epoch = static_cast<std::uint64_t>(status.epoch); trains() && epoch < script.epochs; ++epoch) {
            pass = {epoch, trainer->epochs()->epoch_at(status.inner_steps).begin};
            while (train_batch(epoch)) {
            }
            if (trains()) models[epoch] = w;
            ends.push_back(status.inner_steps);
            work(machine.evaluation);
        }
        call([&] { return trainer->finish(true); });
        if (!script.save.empty()) call([&] { return trainer->save(script.save); });
        island.ended = true;
        trainer.reset();
        process->leave();
    }
    bool train_batch(std::uint64_t epoch) {
        train::Places places;
        if (script.shards != 0 && !script.opens_shard_in_step && !open_shard()) return false;
        // The Python package first asks without a wait.
        if (machine.gap != Duration{} && trains())
            call([&] { return trainer->sampling().take_samples(epoch, machine.batch, places); });
        if (places.empty()) call([&] { return trainer->sampling().next_samples(epoch, machine.batch, places); });
        if (!trains() || places.empty() || (script.opens_shard_in_step && !open_shard())) return false;
        if (script.shards != 0) places = {{read_from_shard(), 1}};
        if (script.passes_are_epochs && script.shards == 0 && !read_at(places.front().first)) return true;
        if (script.passes_are_epochs) places.front().first += epoch * script.samples;
        if (open_batches++ == 0) planned = status.accumulation;
        EXPECT_EQ(status.accumulation, planned) << "the accumulation has changed within a step";
        work(machine.step + (++batches == machine.pauses_at && part == 0 ? machine.pause : Duration{}));
        const bool fails = part == 0 && batches >= machine.fails_from && batches - machine.fails_from < machine.fails_for;
        for (const auto &[first, count] : places) {
            for (std::uint64_t place = first; place < first + count; ++place) {
                read.push_back(place);
                if (place == script.slow_place) work(seconds(13));
                if (script.move) continue;
                for (std::size_t at = place; at < (epoch != 0 || script.marks_all_fragments ? w.size() : script.total());
                     at += script.total())
                    w[at] += fails || place == script.invalid_place ? machine.fault : epoch == 0 ? 1.0F : script.second_rate;
            }
        }
        factors.push_back(status.lr_factor);
        for (std::size_t at = 0; script.move && at < w.size(); ++at)
            w[at] += static_cast<float>(status.lr_factor) * script.move(at, w[at]);
        const std::uint64_t before = status.inner_steps, every = script.evaluates_every;
        if (batches % 3 == 0) call([&] { return trainer->next_step_is_due(), Status{}; });
        if (ends_step(epoch)) {
            if (machine.update != Duration{}) work(machine.update);
            steps.push_back(std::exchange(open_batches, 0));
            call([&] { return trainer->step(false); });
        }
        if (trains() && every != 0 && status.inner_steps / every > before / every) call([&] { return trainer->synchronize(""); });
        return true;
    }
    /// Returns false if the training has ended.
    bool open_shard() {
        const train::ShardList list{script.shards};
        while (trains() && status.inner_steps < (script.steps != 0 ? script.steps : script.total()) &&
               (!script.passes_are_epochs || static_cast<std::uint64_t>(status.epoch) == pass.number)) {
            train::ShardLedger::Loans open;
            call([&] { return trainer->sampling().take_shards(list, 1, open); });
            if (!open.empty()) {
                shard = open.front();
                return true;
            }
            call([&] { return trainer->sampling().await_shards(list, 1, false, ""); });
        }
        return false;
    }
    std::uint64_t read_from_shard() {
        const std::uint64_t size = script.samples / script.passes / script.shards;
        const std::uint64_t sample = shard->place % script.shards * size + shard->position++;
        call([&] {
            return trainer->report(
                {.shard = shard->place, .shard_position = shard->position, .has_read_shard = shard->position == size});
        });
        return sample;
    }
    /// Turns a sample index into an index within the pass, and returns whether the stream has that batch.
    bool read_at(std::uint64_t &place) {
        place -= pass.begin;
        const std::uint64_t length = script.samples - machine.lacks;
        read_of_pass =
            std::min(length, std::max(place + 1, std::exchange(read_pass, pass.number) == pass.number ? read_of_pass : 0));
        const std::uint64_t probed = std::bit_floor(read_of_pass);
        const std::uint64_t probe =
            (pass.begin + probed) << train::PassReport::kProbeBits | (probed > machine.differs_from ? 2 : 1);
        call([&] {
            return trainer->report(
                {.pass_extent = pass.begin + read_of_pass, .has_pass_ended = place >= length, .pass_probe = probe});
        });
        return place < length;
    }
    bool ends_step(std::uint64_t epoch) {
        if (machine.division != Machine::Division::followed) return batches % machine.accumulates == 0;
        train::Places upcoming;
        call([&] { return trainer->sampling().upcoming_samples(epoch, 1, upcoming); });
        return open_batches == planned || upcoming.empty();
    }
    bool trains() const { return outcome && !process->dead() && (events & PCCL_TRAINER_LEFT) == 0; }
    void work(Duration time) const {
        on_work(time);
        process->spend(time);
    }
    void call(const std::function<Status()> &function) {
        if (machine.gap != Duration{} && trainer->life().trains()) process->spend(machine.gap);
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
    const std::uint64_t own_seed;
    std::vector<float> w = std::vector<float>(4 * script.total());
    std::map<std::uint64_t, std::vector<float>> models{};  ///< at the end of each epoch
    std::vector<std::uint64_t> read{};
    std::optional<train::ShardLoan> shard{};
    train::PassShare::Epoch pass{};
    std::uint64_t read_pass = 0, read_of_pass = 0;
    std::vector<std::uint64_t> ends{};   ///< the position at the end of each epoch
    std::vector<double> factors{};       ///< of each batch
    std::vector<std::uint64_t> steps{};  ///< the batches of each
    std::uint64_t open_batches = 0, planned = 0;
    std::size_t batches = 0;
    Process *process = nullptr;
    std::function<void(Duration)> on_work{};
    std::unique_ptr<train::Trainer> trainer{};
    Status outcome{};
    pcclTrainerStatus_t status{};
    std::uint32_t events = 0;
    bool is_killed = false;
};

enum class Fault : std::uint8_t { none, kill, notice, master, link, not_finite, broken, outlier, hang, outage, count };

struct Fleet {
    explicit Fleet(Script given)
        : script(std::move(given)), simulation(script.seed, {.delay_max = script.delay}, milliseconds(1)) {
        simulation.large_bytes = 4096;
        for (const Machine &machine : script.machines) {
            Meeting &island = islands.emplace_back();
            for (std::uint32_t part = 0; part < script.processes; ++part) {
                Program &program = programs.emplace_back(Program{script, machine, part, island, programs.size()});
                program.on_work = [this](Duration time) { progress.works_until(simulation.now() + time); };
                program.process = &simulation.add(
                    machine.at, [&](Process &) { program.live(); }, GroupId{part},
                    script.processes > 1 ? Island{islands.size(), script.processes} : Island{});
            }
        }
        pcclSetLogReceiver([](int, const char *text, void *to) { static_cast<Fleet *>(to)->log.append(text).append("\n"); },
                           this);
    }
    ~Fleet() { pcclSetLogReceiver(nullptr, nullptr); }

    Program &of(std::size_t machine, std::size_t part = 0) { return programs[machine * script.processes + part]; }
    void kill(std::size_t machine) {
        for (std::size_t part = 0; part < script.processes; ++part)
            of(machine, part).is_killed = true;
        if (!of(machine).process->dead()) simulation.kill(*of(machine).process);
    }
    /// Hits machine 1 or the master with `fault`, unless that is a fault of a program. The master restarts after `down`.
    void inject(Fault fault, Duration down) {
        Process &victim = *of(1).process;
        if (fault == Fault::kill) kill(1);
        if (fault == Fault::notice) victim.has_notice = true;
        if (fault == Fault::master) simulation.restart_master(down);
        if (fault == Fault::link) simulation.break_link(victim, *of(0).process);
        if (fault == Fault::outage) simulation.cut_off(victim, seconds(12));
    }
    /// The other process of a killed island can wait for it after the run's end.
    bool has_survivors_at_work() const {
        return std::ranges::any_of(programs, [](const Program &one) { return !one.is_killed && !one.island.ended; });
    }
    /// `fault` happens once, as soon as `is_time` holds. Returns the seconds of the run.
    double run(const std::function<bool()> &is_time = {}, std::function<void()> fault = {}) {
        const Time start = simulation.now();
        progress.works_until(start);
        EXPECT_TRUE(simulation.run(std::chrono::minutes(5),
                                   [&] {
                                       if (fault && is_time()) std::exchange(fault, {})();
                                       if (has_survivors_at_work()) progress.check(simulation.now());
                                   }))
            << "a trainer has not ended\n"
            << log;
        return std::chrono::duration<double>(simulation.now() - start).count();
    }
    /// Each end of an epoch gives one model with all samples so far. Only samples of the machine `faulty` are read again.
    void check(std::size_t faulty = SIZE_MAX) {
        SCOPED_TRACE(log);
        std::vector<int> reads(script.total());
        std::map<std::pair<std::uint32_t, std::uint64_t>, const Program *> witnesses;
        for (std::size_t i = 0; i < programs.size(); ++i) {
            const Program &one = programs[i];
            if (one.is_killed) continue;
            EXPECT_TRUE(one.outcome) << one.outcome.what();
            EXPECT_EQ(one.events & PCCL_TRAINER_DIVERGED, 0U);
            EXPECT_EQ(one.read, programs[i - one.part].read) << "the processes of an island have different samples";
            if (i / script.processes == faulty) continue;
            EXPECT_EQ(one.status.inner_steps, script.total());
            for (const std::uint64_t place : one.read)
                reads.at(place) += one.part == 0 ? 1 : 0;
            for (const auto &[epoch, model] : one.models) {
                const Program &witness = *witnesses.try_emplace({one.part, epoch}, &one).first->second;
                EXPECT_TRUE(model == witness.models.at(epoch)) << "the models differ after epoch " << epoch;
                EXPECT_EQ(one.status.seed, witnesses.begin()->second->status.seed);
                for (std::size_t at = 0; !script.move && at < model.size(); ++at)
                    ASSERT_EQ(model[at] > 1e-4F, at % script.total() / script.samples <= epoch)
                        << "element " << at << " after epoch " << epoch;
            }
        }
        EXPECT_TRUE(witnesses.contains({0, script.epochs - 1}));
        EXPECT_EQ(std::ranges::max(reads), 1) << "sound peers have repeated a sample";
    }

    const Script script;
    std::deque<Meeting> islands;
    std::deque<Program> programs;
    std::string log;
    ProgressChecker progress;
    TrainerSimulation simulation;
};

/// A newcomer on the large path needs seconds to catch up, and the run must last until then.
inline milliseconds usual_step() { return milliseconds(is_large_path() ? 300 : 40); }

}  // namespace pccl::sim::epochs
