// A script of trainers that start, load, save and end, with the checkers of rules.h.
#pragma once

#include <deque>
#include <filesystem>

#include <gmock/gmock.h>
#include <pccl/extend.h>
#include <unistd.h>

#include "sim/trainers/fixture.h"
#include "sim/trainers/rules.h"
#include "train/trainer/trainer.h"

namespace pccl::sim::lineage {

using Process = TrainerSimulation::Process;
using std::chrono::milliseconds;
using std::chrono::seconds;

constexpr std::size_t kElements = 2048, kBuffer = 64;
constexpr std::uint32_t kEvery = 4;
constexpr milliseconds kStep{60};
constexpr seconds kRemoved{11}, kWait{200};  // from the master's defaults

/// The tensors of a model whose elements are all equal.
struct Model {
    explicit Model(float value) : w(kElements, value), buffer(kBuffer, value) {}
    std::vector<train::Parameter> parameters() { return {{"w", w.data(), w.size(), pcclFloat}}; }
    std::vector<float> w, buffer;
    float frozen = 0.0F;  ///< must be equal at all members
};

struct Role {
    Duration at{};                ///< when it starts
    std::string loads{};          ///< a checkpoint; or ""
    std::uint64_t until = 240;    ///< inner steps
    Duration step = kStep;        ///< the time of an inner step
    std::uint32_t min_peers = 1;  ///< equal for the peers that meet
    Duration stops_at_end{};      ///< it is stopped for this time before its last round
    std::string disk{};           ///< it loads this file if that exists, and saves to it after each outer step and at its end
    bool has_last_round = false;
    bool is_broken = false;                   ///< its steps give values that are not numbers
    Duration pause{};                         ///< after its 20th step
    std::uint64_t evaluates_every = 0;        ///< steps of the run
    bool counts_own_steps = false;            ///< it makes `until` steps itself
    bool gives_length = counts_own_steps;     ///< it gives `until` as the run's length
    bool saves_exactly = false;               ///< to `disk`
    Duration lingers{};                       ///< before it finishes
    std::uint64_t breaks_at = UINT64_MAX;     ///< it ends its loop at this inner step
    std::optional<train::StopCause> cause{};  ///< of that
    bool resumes = false;                     ///< `disk` counts as a checkpoint directory
    std::uint32_t rollbacks = 0;              ///< an operator's roll-back with this number has chosen the file that it loads
    Duration stops_in_save{};                 ///< its run finishes with its last save, and it is stopped for this time in that
    std::uint64_t starts_at = 0;              ///< the step of its loop's checkpoint, which has no outer state
};

struct Peer {
    Peer(Role given, int origin) : role(std::move(given)), model(kOriginStep * static_cast<float>(origin)) {}

    const Role role;
    Model model;
    Process *process = nullptr;
    std::unique_ptr<train::Trainer> trainer;  ///< while it lives
    Status outcome;
    Sighting last, at_join;
    pcclTrainerStatus_t at_end{};
    std::uint32_t events = 0;  ///< of its steps
    std::optional<Duration> joined;
    std::uint64_t first_step = 0;
    std::size_t outer_step_events = 0;
    std::size_t early_steps = 0;  ///< outer steps within a round
    Duration blocked{};           ///< in its steps
    std::uint64_t steps = 0;
    std::map<std::uint64_t, std::pair<std::vector<float>, std::string>> evaluated;  ///< by step: the model and its attachment
    bool killed = false;
    bool can_miss_the_end = false;  ///< It may report that it has left the run, and then keeps its own state.
};

class Scene {
public:
    /// `is_plain`: all rounds are whole, and treat all elements alike.
    explicit Scene(const pcclTrainerConfig_t &config, std::uint64_t seed = 1, bool is_plain = true,
                   const NetworkOptions &network = {})
        : config_(config), is_plain_(is_plain),
          rules_(is_plain && config.method == pcclMethodDiLoCo, !train::traits_of(config).is_gossip(), is_adaptive(config)),
          simulation(seed, network, milliseconds(1)) {
        simulation.large_bytes = kElements * sizeof(float);
        std::filesystem::create_directories(folder_);
        std::filesystem::current_path(folder_);  // for the checkpoints that are kept
        pcclSetLogReceiver([](int, const char *text, void *to) { *static_cast<std::string *>(to) += text; }, &log);
    }
    ~Scene() {
        pcclSetLogReceiver(nullptr, nullptr);
        std::filesystem::current_path(home_);
        std::filesystem::remove_all(folder_);
    }

    Peer &add(const Role &role) {
        Peer &peer = peers_.emplace_back(role, static_cast<int>(peers_.size()));
        peer.process = &simulation.add(role.at, [this, &peer](Process &) { live(peer); });
        return peer;
    }
    /// Every member saves its state after each outer step. This is the file of the first one with this origin and step.
    std::string checkpoint(int origin, std::uint64_t outer_steps) const {
        return folder_ / (std::to_string(origin) + "-" + std::to_string(outer_steps));
    }
    std::string disk(const std::string &name) const { return folder_ / ("disk-" + name); }
    /// The most outer steps of this origin in the files of all disks.
    std::uint64_t best_on_disks(int origin) {
        std::uint64_t best = 0;
        for (const auto &file : std::filesystem::directory_iterator(folder_)) {
            if (!file.path().filename().string().starts_with("disk-")) continue;
            if (const Sighting state = read(file.path()); state.origin() == origin) best = std::max(best, state.outer_steps);
        }
        return best;
    }
    void at(Duration time, std::function<void()> act) { script_.emplace(time, std::move(act)); }
    void kill(Peer &peer) {
        peer.killed = true;
        simulation.kill(*peer.process);
    }
    void stop(Peer &peer, Duration from, Duration until) {
        at(from, [this, &peer] { simulation.stop(*peer.process); });
        at(until, [this, &peer] { simulation.proceed(*peer.process); });
    }
    Duration now() { return simulation.now() - start_; }

    /// `saves`: each peer saves at every message, as a signal handler could.
    void run(bool saves = false) {
        simulation.add({}, [this](Process &clock) {  // makes events, so that the script does not depend on the peers
            while (!script_.empty() && !clock.dead())
                clock.spend(script_.begin()->first - now() > seconds(3) ? milliseconds(2000) : milliseconds(20));
        });
        std::uint64_t messages = 0;
        EXPECT_TRUE(simulation.run(limit, [&] {
            while (!script_.empty() && script_.begin()->first <= now())
                script_.extract(script_.begin()).mapped()();
            const bool is_message = std::exchange(messages, simulation.messages()) != simulation.messages();
            for (Peer &peer : peers_) {
                if (is_plain_ && peer.trainer && !testing::Test::HasFailure()) look_at(peer, saves && is_message);
            }
        })) << "a trainer has not ended";
        EXPECT_EQ(simulation.misuse(), "");
    }

    /// Rule 6: no trainer has ended, and all have trained the state of this origin.
    void expect_all_trained(int origin) const {
        for (const Peer &peer : peers_) {
            if (peer.killed) continue;
            EXPECT_TRUE(peer.outcome) << peer.outcome.what();
            if (peer.can_miss_the_end && (peer.events & PCCL_TRAINER_LEFT) != 0) continue;
            EXPECT_EQ(peer.last.origin(), origin)
                << "at the peer that joined at step " << peer.first_step << " and made " << peer.steps << ". " << log;
        }
    }

    /// The state in a file.
    Sighting read(const std::string &path) {
        Model model(0.0F);
        train::Layout layout;
        train::OuterState state;
        train::LoadedFile file;
        std::uint64_t revision = 0;
        const auto parameters = model.parameters();
        EXPECT_TRUE(train::make_layout(parameters, config_.fragment_pattern, 1, layout));
        EXPECT_TRUE(state.open({}, "", layout, {.momentum = true}));
        const Status loaded = train::load_state(path, state, layout, parameters, revision, nullptr, {}, &file);
        EXPECT_TRUE(loaded) << "rule 4: " << loaded.what();
        whole({state.momentum, kElements}, "a file's momentum");
        return {whole({state.parameters, kElements}, "a file"),
                rounds_of(state.counters.run.outer_steps, state.counters.inner_steps), file.is_named ? file.lineage : 0};
    }

    Duration limit = std::chrono::minutes(10);
    std::string log;
    std::size_t refused_saves = 0, made_saves = 0;

private:
    /// AutoDiLoCo treats the elements of each quarter alike.
    float whole(std::span<const float> values, const char *what) const {
        for (std::size_t quarter = 0; quarter < 4 && is_adaptive(config_); ++quarter)
            Rules::whole(values.subspan(quarter * values.size() / 4, values.size() / 4), what);
        return is_plain_ ? Rules::whole(values, what) : values.front();
    }

    /// In gossip, a peer that is alone makes no outer step.
    std::uint64_t rounds_of(std::uint64_t outer_steps, std::uint64_t inner_steps) const {
        return train::traits_of(config_).is_gossip() ? inner_steps / config_.sync_every : outer_steps;
    }

    void look_at(Peer &peer, bool saves) {
        std::vector<float> outer(kElements);
        const Status shown = peer.trainer->outer_parameters(0, outer.data());
        if (shown) whole(outer, "the outer parameters");
        EXPECT_TRUE(shown || !peer.joined) << "rule 2: a trained state cannot be read: " << shown.what();
        if (!saves) return;
        const std::string path = folder_ / "at-a-message";
        const Status saved = peer.trainer->save(path);
        EXPECT_EQ(saved.code(), shown.code());
        ++(saved ? made_saves : refused_saves);
        if (std::filesystem::exists(path)) rules_.see(read(path));
    }

    Sighting sighting_of(Peer &peer) {
        std::vector<float> outer(kElements);
        EXPECT_TRUE(peer.trainer->outer_parameters(0, outer.data()));
        if (is_plain_ || !peer.role.is_broken) whole(peer.model.w, "the program's parameters");
        whole(peer.model.buffer, "a shared tensor");
        const pcclTrainerStatus_t status = peer.trainer->status();
        return {whole(outer, "the outer parameters"), rounds_of(status.outer_steps, status.inner_steps), status.lineage,
                peer.trainer->record().rollbacks};
    }

    void live(Peer &peer) {
        pcclTrainerConfig_t config = config_;
        config.min_peers = peer.role.min_peers;
        std::unique_ptr<train::Trainer> made;
        ASSERT_TRUE(train::Trainer::make(config, peer.process->collectives(), peer.model.parameters(), made));
        const pcclTensorInfo_t shared{"buffer", peer.model.buffer.data(), kBuffer, pcclFloat, pcclDeviceCpu, true};
        const pcclTensorInfo_t frozen{"frozen", &peer.model.frozen, 1, pcclFloat, pcclDeviceCpu, false};
        EXPECT_TRUE(made->share(&shared, 1) && made->share(&frozen, 1));
        if (!peer.role.loads.empty()) {
            std::filesystem::copy_file(peer.role.loads, peer.role.loads + ".own");
            EXPECT_TRUE(made->load(peer.role.loads + ".own"));
            std::filesystem::remove(peer.role.loads + ".own");
        }
        if (std::filesystem::exists(peer.role.disk)) {
            EXPECT_TRUE(made->load(peer.role.disk));
        }
        if (RunRecord record = made->record(); peer.role.rollbacks != 0) {
            record.rollbacks = peer.role.rollbacks;
            EXPECT_TRUE(made->set_up({.record = record}));
        }
        const bool confirms = peer.role.stops_in_save != Duration{};
        if (confirms) {
            EXPECT_TRUE(made->set_program({{}, {}, {}, [](const RunRecord &) { return false; }}));
        }
        if (peer.role.gives_length) {
            EXPECT_TRUE(made->set_up({.run_steps = peer.role.until}));
        }
        if (peer.role.resumes) {
            EXPECT_TRUE(made->set_up({.driver = train::Driver::directory}));
        }
        if (peer.role.starts_at != 0) {
            EXPECT_TRUE(made->set_up({.driver = train::Driver::participant}));
            if (peer.role.starts_at * kStep > now()) rules_.further_origin = Sighting{peer.model.w.front()}.origin();
            EXPECT_TRUE(made->set_up({.first_step = peer.role.starts_at}));
        }
        peer.trainer = std::move(made);
        std::optional<train::Trainer::Use> use(*peer.trainer);
        peer.outcome = peer.trainer->join();
        rules_.see(peer.at_join = peer.last = sighting_of(peer));
        if (peer.outcome) peer.joined = now();
        if (peer.outcome) repeat_steps_of_round(peer);
        peer.first_step = peer.trainer->status().inner_steps;
        constexpr std::uint32_t kEnds = PCCL_TRAINER_LEFT | PCCL_TRAINER_RUN_FINISHED;
        peer.events = peer.trainer->status().events & kEnds;
        const bool trains = peer.events == 0;
        use.reset();
        while (peer.outcome && !peer.killed &&
               (peer.role.counts_own_steps ? peer.steps : peer.trainer->status().inner_steps) <
                   std::min(peer.role.until, peer.role.breaks_at) &&
               (peer.events & kEnds) == 0)
            step(peer);
        if (peer.role.lingers != Duration{}) peer.process->spend(peer.role.lingers);
        const bool stops = peer.role.stops_at_end != Duration{};
        if (stops) {
            stop(peer, now(), now() + peer.role.stops_at_end);
            peer.process->spend(kStep);
        }
        use.emplace(*peer.trainer);
        if (peer.role.cause) {
            EXPECT_TRUE(peer.trainer->report({.stop_cause = peer.role.cause}));
        }
        if (peer.outcome && trains) peer.outcome = peer.trainer->finish(stops || peer.role.has_last_round);
        if (peer.outcome && !peer.killed && !peer.role.disk.empty()) {
            EXPECT_TRUE(peer.trainer->save(peer.role.disk));
        }
        if (confirms) {
            stop(peer, now(), now() + peer.role.stops_in_save);
            peer.process->spend(kStep);
            peer.trainer->confirm_end();
        }
        if (stops || peer.role.has_last_round) peer.last = sighting_of(peer);
        if (!peer.outcome) {  // rule 2: it keeps its state, and can save it
            const std::string path = folder_ / "after-a-failure";
            EXPECT_TRUE(peer.trainer->save(path));
            EXPECT_EQ(read(path).value, peer.last.value);
        }
        peer.at_end = peer.trainer->status();
        const std::unique_ptr<train::Trainer> ended = std::move(peer.trainer);
        ended->close();
        use.reset();
        peer.process->leave();
    }

    /// A member can found its group again within a round. The round then lacks its first steps, and the checkers need all.
    void repeat_steps_of_round(Peer &peer) const {
        const auto steps = static_cast<float>(peer.trainer->status().inner_steps % kEvery);
        if (is_plain_) std::ranges::fill(peer.model.w, peer.model.w.front() + steps / 64);
    }

    void step(Peer &peer) {
        peer.process->spend(peer.role.step + (peer.steps++ == 20 ? peer.role.pause : Duration{}));
        for (std::vector<float> *tensor : {&peer.model.w, &peer.model.buffer})
            std::ranges::transform(*tensor, tensor->begin(), [](float value) { return value + 1.0F / 64; });
        const Duration called = now();
        if (peer.role.is_broken) std::ranges::fill(peer.model.w, std::numeric_limits<float>::quiet_NaN());
        std::optional<train::Trainer::Use> use(*peer.trainer);
        peer.outcome = peer.trainer->step(false);
        peer.blocked += now() - called;
        std::uint32_t events = peer.trainer->status().events;
        const std::uint64_t step = peer.trainer->status().inner_steps, every = peer.role.evaluates_every;
        if (peer.outcome && every != 0 && step % every == 0 && (events & PCCL_TRAINER_LEFT) == 0) {
            const std::string attached = (events & PCCL_TRAINER_RUN_MODEL) != 0 ? peer.trainer->take_attachment() : "";
            use.reset();
            peer.process->spend(peer.role.step);  // the others can come to their next evaluation
            use.emplace(*peer.trainer);
            peer.outcome = peer.trainer->synchronize(std::to_string(peer.process->dead() ? 0 : peer.process->id().value));
            events |= peer.trainer->status().events;
            peer.evaluated[step] = {peer.model.w, attached.empty() ? peer.trainer->take_attachment() : attached};
        }
        peer.events |= events;
        if ((events & PCCL_TRAINER_OUTER_STEP) != 0) ++peer.outer_step_events;
        if ((events & PCCL_TRAINER_OUTER_STEP) != 0 && peer.trainer->status().inner_steps % config_.sync_every != 0)
            ++peer.early_steps;
        if ((events & PCCL_TRAINER_REJOINED) != 0) repeat_steps_of_round(peer);
        const Sighting before = std::exchange(peer.last, sighting_of(peer));
        rules_.see_call(before, peer.last, events);
        if (peer.outcome && peer.last.outer_steps != before.outer_steps && !peer.role.disk.empty()) {
            EXPECT_TRUE(peer.role.saves_exactly ? peer.trainer->save_exact(peer.role.disk) : peer.trainer->save(peer.role.disk));
        }
        const std::string path = checkpoint(peer.last.origin(), peer.last.outer_steps);
        if (peer.outcome && peer.last.outer_steps <= 16 && !std::filesystem::exists(path)) {
            EXPECT_TRUE(peer.trainer->save(path));
        }
    }

    const pcclTrainerConfig_t config_;
    const bool is_plain_;
    /// In memory if that is possible, because a save waits for the disk.
    const std::filesystem::path folder_ =
        std::filesystem::path(::access("/dev/shm", W_OK) == 0 ? "/dev/shm" : testing::TempDir()) /
        ("pccl-lineage-" + std::to_string(::getpid()));
    const std::filesystem::path home_ = std::filesystem::current_path();
    Rules rules_;
    std::deque<Peer> peers_;
    std::multimap<Duration, std::function<void()>> script_;

public:
    TrainerSimulation simulation;

private:
    const Time start_ = simulation.now();
};

}  // namespace pccl::sim::lineage
