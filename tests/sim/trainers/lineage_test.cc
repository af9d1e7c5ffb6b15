// A trained model is never lost: outages that remove all members, founders, peers with checkpoints, and a save at every message.
// rules.h checks every state that a program or a file shows.
#include <deque>
#include <filesystem>

#include <gmock/gmock.h>
#include <pccl/extend.h>
#include <unistd.h>

#include "sim/trainers/fixture.h"
#include "sim/trainers/rules.h"
#include "train/trainer.h"

namespace pccl::sim::lineage {
namespace {

using Process = TrainerSimulation::Process;
using std::chrono::milliseconds;
using std::chrono::seconds;
using testing::HasSubstr;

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
};

struct Peer {
    Peer(Role given, int origin) : role(std::move(given)), model(kOriginStep * static_cast<float>(origin)) {}

    const Role role;
    Model model;
    Process *process = nullptr;
    std::unique_ptr<train::Trainer> trainer;  ///< while it lives
    Status outcome;
    Sighting last, at_join;
    std::uint32_t events = 0;  ///< of its steps
    std::optional<Duration> joined;
    bool killed = false;
};

class Scene {
public:
    explicit Scene(const pcclTrainerConfig_t &config, std::uint64_t seed = 1)
        : config_(config), rules_(config.method == pcclMethodDiLoCo, config.method != pcclMethodGossip),
          simulation(seed, {}, milliseconds(1)) {
        simulation.large_bytes = kElements * sizeof(float);
        std::filesystem::create_directories(folder_);
        pcclSetLogReceiver([](int, const char *text, void *to) { *static_cast<std::string *>(to) += text; }, &log);
    }
    ~Scene() {
        pcclSetLogReceiver(nullptr, nullptr);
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
                clock.spend(milliseconds(20));
        });
        std::uint64_t messages = 0;
        EXPECT_TRUE(simulation.run(std::chrono::minutes(10), [&] {
            while (!script_.empty() && script_.begin()->first <= now())
                script_.extract(script_.begin()).mapped()();
            const bool is_message = std::exchange(messages, simulation.messages()) != simulation.messages();
            for (Peer &peer : peers_) {
                if (peer.trainer && !testing::Test::HasFailure()) look_at(peer, saves && is_message);
            }
        })) << "a trainer has not ended";
        EXPECT_EQ(simulation.misuse(), "");
    }

    /// Rule 6: no trainer has ended, and all have trained the state of this origin.
    void expect_all_trained(int origin) const {
        for (const Peer &peer : peers_) {
            if (peer.killed) continue;
            EXPECT_TRUE(peer.outcome) << peer.outcome.what();
            EXPECT_EQ(peer.last.origin(), origin);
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
        Rules::whole({state.momentum, kElements}, "a file's momentum");
        return {Rules::whole({state.parameters, kElements}, "a file"),
                rounds_of(state.counters.outer_steps, state.counters.inner_steps), file.is_named ? file.lineage : 0};
    }

    std::string log;
    std::size_t refused_saves = 0, made_saves = 0;

private:
    /// In gossip, a peer that is alone makes no outer step.
    std::uint64_t rounds_of(std::uint64_t outer_steps, std::uint64_t inner_steps) const {
        return config_.method == pcclMethodGossip ? inner_steps / kEvery : outer_steps;
    }

    void look_at(Peer &peer, bool saves) {
        std::vector<float> outer(kElements);
        const Status shown = peer.trainer->outer_parameters(0, outer.data());
        if (shown) Rules::whole(outer, "the outer parameters");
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
        Rules::whole(peer.model.w, "the program's parameters");
        Rules::whole(peer.model.buffer, "a shared tensor");
        const pcclTrainerStatus_t status = peer.trainer->status();
        return {Rules::whole(outer, "the outer parameters"), rounds_of(status.outer_steps, status.inner_steps), status.lineage};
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
        peer.trainer = std::move(made);
        peer.outcome = peer.trainer->join();
        rules_.see(peer.at_join = peer.last = sighting_of(peer));
        if (peer.outcome) peer.joined = now();
        while (peer.outcome && peer.trainer->status().inner_steps < peer.role.until)
            step(peer);
        const bool stops = peer.role.stops_at_end != Duration{};
        if (stops) {
            stop(peer, now(), now() + peer.role.stops_at_end);
            peer.process->spend(kStep);
        }
        if (peer.outcome) peer.outcome = peer.trainer->finish(stops);
        if (stops) peer.last = sighting_of(peer);
        if (!peer.outcome) {  // rule 2: it keeps its state, and can save it
            const std::string path = folder_ / "after-a-failure";
            EXPECT_TRUE(peer.trainer->save(path));
            EXPECT_EQ(read(path).value, peer.last.value);
        }
        const std::unique_ptr<train::Trainer> ended = std::move(peer.trainer);
        ended->close();
        peer.process->leave();
    }

    void step(Peer &peer) {
        peer.process->spend(peer.role.step);
        for (std::vector<float> *tensor : {&peer.model.w, &peer.model.buffer})
            std::ranges::fill(*tensor, tensor->front() + 1.0F / 64);
        peer.outcome = peer.trainer->step(false);
        const std::uint32_t events = peer.trainer->status().events;
        peer.events |= events;
        const Sighting before = std::exchange(peer.last, sighting_of(peer));
        rules_.see_call(before, peer.last, events);
        const std::string path = checkpoint(peer.last.origin(), peer.last.outer_steps);
        if (peer.outcome && peer.last.outer_steps <= 16 && !std::filesystem::exists(path)) {
            EXPECT_TRUE(peer.trainer->save(path));
        }
    }

    const pcclTrainerConfig_t config_;
    /// In memory if that is possible, because a save waits for the disk.
    const std::filesystem::path folder_ =
        std::filesystem::path(::access("/dev/shm", W_OK) == 0 ? "/dev/shm" : testing::TempDir()) /
        ("pccl-lineage-" + std::to_string(::getpid()));
    Rules rules_;
    std::deque<Peer> peers_;
    std::multimap<Duration, std::function<void()>> script_;

public:
    TrainerSimulation simulation;

private:
    const Time start_ = simulation.now();
};

class Lineage : public TrainerTest {
protected:
    static pcclTrainerConfig_t settings() {
        pcclTrainerConfig_t config = defaults(kEvery);
        config.rejoin_ms = 600'000;
        if (config.method == pcclMethodDiLoCo) config.outer_momentum = 0.5F;
        return config;
    }
    static bool is_gossip() { return GetParam().method == pcclMethodGossip; }
};

TEST_P(Lineage, TrainedStateWinsAfterAnOutage) {
    for (int moment = 0; moment < 12 && !HasFailure(); moment += thinning()) {
        SCOPED_TRACE("moment " + std::to_string(moment));
        Scene scene(settings(), 1 + static_cast<std::uint64_t>(moment));
        Peer &a = scene.add({}), &b = scene.add({.at = milliseconds(10)});
        const Duration outage = seconds(2) + milliseconds(23 * moment);
        // A fresh peer comes before the outage, during it, or after the master has removed the members.
        Peer &fresh = scene.add({.at = moment % 3 == 0 ? outage - milliseconds(40) : outage + seconds(moment % 3 == 1 ? 3 : 12)});
        scene.at(outage, [&] {
            scene.simulation.cut_off(*a.process, seconds(15));
            scene.simulation.cut_off(*b.process, seconds(15) + milliseconds(100 * moment));
        });
        if (moment % 2 == 1) scene.at(outage + seconds(13), [&] { scene.simulation.restart_master(milliseconds(100)); });
        scene.run();
        scene.expect_all_trained(0);
        EXPECT_NE(a.events & b.events & PCCL_TRAINER_REJOINED, 0U);
        EXPECT_GT(fresh.at_join.outer_steps, 0U);
    }
}

TEST_P(Lineage, WaitingPeerIsToldWhy) {
    Scene scene(settings());
    scene.stop(scene.add({}), seconds(2), seconds(30));
    Peer &fresh = scene.add({.at = seconds(20)});
    scene.run();
    scene.expect_all_trained(0);
    EXPECT_GT(fresh.joined, seconds(30));
    EXPECT_THAT(scene.log, HasSubstr("this peer waits: lost members may return with the trained state (peer 1; lineage"));
}

TEST_P(Lineage, LongWaitForMinPeersIsLoggedOnce) {
    const std::string warning = "this peer waits for more members: the run has 1 of the 2 that `min_peers` requires";
    for (const seconds wait : {seconds(1), seconds(7)}) {
        Scene scene(settings());
        scene.add({.until = 16, .min_peers = 2});
        scene.add({.at = wait, .until = 16, .min_peers = 2});
        scene.run();
        EXPECT_EQ(scene.log.find(warning) != std::string::npos, wait > seconds(2)) << scene.log;
        EXPECT_EQ(scene.log.find(warning), scene.log.rfind(warning)) << scene.log;
    }
}

TEST_P(Lineage, MemberThatReturnsTooLateKeepsItsState) {
    for (const bool by_operator : {false, true}) {
        Scene scene(settings());
        const Duration founding = by_operator ? seconds(20) : seconds(1) + kRemoved + kWait;
        Peer &trained = scene.add({});
        scene.stop(trained, seconds(2), founding + seconds(8));  // the new run has more steps by then
        Peer &fresh = scene.add({.at = seconds(15)});
        if (by_operator) scene.at(founding, [&] { scene.simulation.command({wire::RunAction::end_wait, 0}); });
        scene.run(by_operator);
        EXPECT_TRUE(fresh.outcome && fresh.last.origin() == 1 &&
                    (fresh.events & (PCCL_TRAINER_STATE_RECEIVED | PCCL_TRAINER_REJOINED)) == 0);
        EXPECT_TRUE(fresh.joined > founding - seconds(2) && fresh.joined < founding + seconds(1));
        EXPECT_EQ(trained.outcome.code(), pcclInvalidUsage);
        for (const Peer *peer : {&trained, &fresh})
            EXPECT_THAT(trained.outcome.what(), HasSubstr(lineage_text(static_cast<std::uint32_t>(peer->last.lineage))));
    }
}

TEST_P(Lineage, NewRunBeginsAtOnceAfterAKillOrAFinish) {
    for (const bool kills : {false, true}) {
        Scene scene(settings());
        Peer &lost = scene.add({}), &last = scene.add({.at = milliseconds(10), .until = kills ? 4000U : 120U});
        // The finish ends the wait for a lost member. A member that has returned is not awaited when it is killed.
        scene.stop(lost, seconds(3), kills ? seconds(15) : seconds(40));
        if (kills) scene.at(seconds(18), [&] { scene.kill(lost), scene.kill(last); });
        Peer &fresh = scene.add({.at = seconds(25), .until = 16});
        scene.run();
        EXPECT_EQ(fresh.at_join.origin(), 2);
        EXPECT_LT(fresh.joined, seconds(26));
    }
}

TEST_P(Lineage, FurthestStateOfTheLineageWinsAfterAnOutage) {
    for (const std::uint64_t saved : {1U, 6U, 7U}) {
        SCOPED_TRACE("checkpoint of outer step " + std::to_string(saved));
        Scene scene(settings());
        Peer &member = scene.add({.until = 80});
        scene.stop(member, milliseconds(2100), seconds(16));
        Peer &loaded = scene.add({.at = seconds(15), .loads = scene.checkpoint(0, saved), .until = 80, .step = 4 * kStep});
        scene.run(saved == 1);
        scene.expect_all_trained(0);
        EXPECT_LT(loaded.joined, seconds(16)) << "a peer with the lineage does not wait";
        EXPECT_TRUE(saved != 1 || (loaded.events & PCCL_TRAINER_REJOINED) != 0);
    }
}

TEST_P(Lineage, NewcomersWithCheckpointsNeverVote) {
    for (const int newer : {-2, 0, 3}) {
        SCOPED_TRACE(newer);
        Scene scene(settings());
        // A first run leaves the checkpoints. The second one continues from outer step 4, in rounds of two seconds.
        scene.add({.until = 40});
        Peer &member = scene.add({.at = seconds(3), .loads = scene.checkpoint(0, 4), .until = 60, .step = milliseconds(500)});
        for (int i = 0; i < 2; ++i) {
            const std::string file = scene.checkpoint(0, static_cast<std::uint64_t>(std::int64_t{4} + newer));
            scene.add({.at = milliseconds(3100 + i), .loads = file, .until = 60, .step = milliseconds(500)});
        }
        scene.add({.at = seconds(8), .until = 60, .step = milliseconds(500)});
        scene.run(newer == 0);
        scene.expect_all_trained(0);
        EXPECT_EQ(member.events & (PCCL_TRAINER_STATE_RECEIVED | PCCL_TRAINER_REJOINED), 0U);
    }
}

TEST_P(Lineage, MemberThatReceivesASharedTensorKeepsItsRound) {
    Scene scene(settings());
    Peer &first = scene.add({.until = 100}), &second = scene.add({.at = milliseconds(10), .until = 100});
    scene.at(seconds(3), [&] { second.model.frozen = 1.0F; });
    scene.add({.at = seconds(3), .until = 100});
    scene.run();
    scene.expect_all_trained(0);
    EXPECT_NE(second.events & PCCL_TRAINER_STATE_RECEIVED, 0U);
    // Nesterov's momentum of 0.5 makes 25 rounds count as 49.
    const float value = first.last.value;
    EXPECT_TRUE(GetParam().method != pcclMethodDiLoCo || std::abs(value - 0.7F * 1.0F / 16 * (2 * 25 - 1)) < 0.01F) << value;
}

TEST_P(Lineage, LivingRunReplacesACheckpointOfAnotherRun) {
    Scene scene(settings());
    scene.add({.until = 60});
    scene.add({.at = seconds(5), .until = 60});
    Peer &loaded = scene.add({.at = milliseconds(5500), .loads = scene.checkpoint(0, 14), .until = 60});
    scene.run();
    EXPECT_TRUE(loaded.outcome && loaded.at_join.origin() == 1);
    EXPECT_THAT(scene.log, HasSubstr("has replaced the loaded checkpoint, which is of another run"));
}

TEST_P(Lineage, FoundersTakeTheFurthestCheckpointOfOneLineage) {
    Scene scene(settings());
    scene.add({.until = 40});
    Peer &fresh = scene.add({.at = seconds(4), .until = 60, .min_peers = 3});
    scene.add({.at = milliseconds(4100), .loads = scene.checkpoint(0, 2), .until = 60, .min_peers = 3});
    scene.add({.at = milliseconds(4200), .loads = scene.checkpoint(0, 7), .until = 60, .min_peers = 3});
    scene.run(true);
    scene.expect_all_trained(0);
    EXPECT_TRUE(fresh.at_join.outer_steps == 7 || (is_gossip() && fresh.at_join.outer_steps == 2));
}

TEST_P(Lineage, LargerStepCountOfAnotherRunIsNotFurther) {
    Scene scene(settings());
    scene.add({.until = 40});
    scene.add({.at = seconds(3), .until = 16});
    Peer &first = scene.add({.at = seconds(6), .loads = scene.checkpoint(1, 2), .until = 80, .min_peers = 2});
    Peer &other = scene.add({.at = milliseconds(6100), .loads = scene.checkpoint(0, 9), .min_peers = 2});
    scene.add({.at = seconds(8), .until = 80, .min_peers = 2});
    scene.run();
    EXPECT_TRUE(first.outcome && first.last.origin() == 1);
    EXPECT_EQ(other.outcome.code(), pcclInvalidUsage);
    EXPECT_TRUE(other.last.origin() == 0 && other.last.outer_steps == 9);
}

/// The only member dies at any moment of the transfer.
TEST_P(Lineage, JoiningPeerKeepsItsOwnStateIfTheRunEnds) {
    std::size_t refused = 0, kept = 0;
    for (int moment = 0; moment < 180 && !HasFailure(); moment += 2 * thinning() + 1) {
        for (const bool returns : {false, true}) {
            SCOPED_TRACE("moment " + std::to_string(moment) + (returns ? ", a former member" : ", a checkpoint"));
            Scene scene(settings());
            Peer &member = scene.add({});
            Peer &joining = returns ? scene.add({.at = milliseconds(10), .until = 100})
                                    : scene.add({.at = seconds(13), .loads = scene.checkpoint(0, 3), .until = 100});
            if (returns) scene.stop(joining, seconds(2), seconds(13));
            // The count of messages reaches into the synchronization, which takes no time of its own.
            std::uint64_t first = 0;
            scene.at(seconds(13), [&] { first = scene.simulation.messages(); });
            for (int ms = 0; ms < 2000; ++ms) {
                scene.at(seconds(13) + milliseconds(ms), [&] {
                    if (!member.killed && scene.simulation.messages() >= first + static_cast<std::uint64_t>(moment) / 3)
                        scene.kill(member);
                });
            }
            scene.run(moment % 4 == 0);
            scene.expect_all_trained(0);
            refused += scene.refused_saves;
            kept += !returns && joining.at_join.outer_steps == 3 ? 1 : 0;
        }
    }
    EXPECT_GT(kept, 0U);
    EXPECT_EQ(refused != 0, is_large_path()) << "only a large state that has a file has no copy";
}

TEST_P(Lineage, PeerThatIsRemovedInItsLastRoundKeepsItsModel) {
    Scene scene(settings());
    scene.add({});
    Peer &ending = scene.add({.at = milliseconds(10), .until = 42, .stops_at_end = seconds(15)});
    scene.run();
    scene.expect_all_trained(0);
    EXPECT_THAT(scene.log, HasSubstr("finishes alone"));
    EXPECT_EQ(ending.model.w.front(), ending.last.value);
}

TEST_P(Lineage, TimeToJoinAgainCountsFromEachRemoval) {
    pcclTrainerConfig_t config = settings();
    config.rejoin_ms = 5'000;
    Scene scene(config);
    scene.stop(scene.add({.until = 40, .min_peers = 2}), seconds(10), seconds(25));
    scene.add({.at = seconds(30), .until = 40, .min_peers = 2});
    scene.run();
    scene.expect_all_trained(0);
}

TEST_P(Lineage, TrainerWithoutLinksJoinsAgain) {
    Scene scene(settings());
    Peer &a = scene.add({.until = 1200}), &b = scene.add({.at = milliseconds(10), .until = 1200});
    scene.at(seconds(2), [&] { scene.simulation.block_link(*a.process, *b.process, seconds(40)); });
    scene.run();
    EXPECT_THAT(scene.log, HasSubstr("this peer is out of the run and joins again"));
    EXPECT_EQ(scene.log.find("call pcclConnect"), std::string::npos) << scene.log;
    scene.expect_all_trained(0);
    EXPECT_THAT(scene.log, HasSubstr("no ring includes it"));
    EXPECT_NE(b.events & PCCL_TRAINER_REJOINED, 0U);
}

INSTANTIATE_TEST_SUITE_P(Methods, Lineage,
                         testing::Values(Case{"DiLoCo", pcclMethodDiLoCo}, Case{"Async", pcclMethodAsyncDiLoCo},
                                         Case{"CO2", pcclMethodCO2, pcclNewcomersResync}, Case{"Gossip", pcclMethodGossip}),
                         [](const auto &test) { return test.param.name; });

}  // namespace
}  // namespace pccl::sim::lineage
