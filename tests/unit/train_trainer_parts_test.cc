// The parts of a trainer, without a Trainer: each is connected to a method that only records its calls.
#include <cstring>
#include <filesystem>
#include <string>
#include <vector>

#include <gmock/gmock.h>
#include <gtest/gtest.h>

#include "system/process.h"
#include "train/settings/config.h"
#include "train/trainer/ending.h"
#include "unit/train_fake_run.h"

namespace pccl::train {
namespace {

using testing::ElementsAre;
using testing::HasSubstr;

class RecordingMethod final : public Method {
public:
    explicit RecordingMethod(MembershipCalls &membership) : membership_(membership) {}

    std::vector<std::string> calls;
    /// While this is an error, enter() returns it.
    Status refusal;
    /// The method's part of an exact checkpoint.
    std::uint64_t secret = 0;
    bool accepts_checkpoints = true;

    Status open() override { return {}; }
    Status enter() override {
        calls.emplace_back("enter");
        return refusal ? membership_.enter() : refusal;
    }
    Status on_synchronized(const SyncResult &result) override {
        if (result.own) result.own->get("secret", &secret);
        return record("on_synchronized");
    }
    Status advance(bool) override { return record("advance"); }
    void abandon() override { calls.emplace_back("abandon"); }
    Status conclude() override { return record("conclude"); }
    Status conclude_with_last_round() override { return record("conclude_with_last_round"); }
    void stop() override { calls.emplace_back("stop"); }
    Status regrow(const Grow &) override { return record("regrow"); }
    void keep_held_steps() override { calls.emplace_back("keep_held_steps"); }
    Status keep(OwnState &own) override {
        own.put("secret", &secret);
        return {};
    }
    bool fits(const OwnState &) const override { return accepts_checkpoints; }

private:
    Status record(const char *call) {
        calls.emplace_back(call);
        return {};
    }

    MembershipCalls &membership_;
};

pcclTrainerConfig_t diloco_config() {
    pcclTrainerConfig_t config{};
    set_defaults(config, pcclMethodDiLoCo);
    return config;
}

/// The only peer of a run.
struct LonePeer {
    LonePeer() {
        run.attach(shared_state);
        thawer.attach(method);
        shared_state.attach(method);
        checkpointer.attach(method);
        membership.attach(method);
        EXPECT_TRUE(model.open(0));
    }

    void join() {
        ASSERT_TRUE(membership.enter());
        method.calls.clear();
        reporter.status().events = 0;
    }

    std::vector<float> weights{1.0F, 2.0F, 3.0F};
    FakeRun fake;
    const std::unique_ptr<Collectives> collectives = fake.peer(0);
    const OwnedConfig owned{diloco_config()};
    const pcclTrainerConfig_t &config = owned.values();
    Interrupts interrupts{*collectives};
    IslandConsensus consensus{nullptr, nullptr};
    Life life;
    ProgramFacts program;
    StopState stop;
    Participation participation;
    SharedEpochs epochs;
    Model model{owned, *collectives, participation, {{"w", weights.data(), weights.size(), pcclFloat}}};
    ModelDefinition definition{owned.description(), model.parameters()};
    SharedTensors tensors{program.hooks, participation};
    Safeguard safeguard;
    RunMembership run{*collectives, consensus, interrupts.flag(), {}, safeguard};
    FinalValues final_values{*collectives, interrupts.flag()};
    Checkpoints checkpoints{config, model.parameters(), model.layout(), model.place(), model.state()};
    Reporter reporter{config, *collectives, life, program, stop, epochs, model, run};
    Thawer thawer{config, *collectives, interrupts, model, run, definition, tensors, checkpoints, reporter, {}};
    SharedState shared_state{config,    *collectives, life,       program, epochs,      model,
                             safeguard, run,          definition, tensors, checkpoints, thawer};
    Checkpointer checkpointer{config,    interrupts, consensus, life,        program,  epochs, model,
                              safeguard, run,        tensors,   checkpoints, reporter, thawer};
    Membership membership{config, *collectives, interrupts, consensus,   life,         participation, program,      stop,
                          model,  run,          tensors,    checkpoints, final_values, reporter,      shared_state, checkpointer};
    RecordingMethod method{membership};
    DeadlineWatch deadline{*collectives, interrupts, consensus, method};
    Departure departure{config, *collectives, interrupts,   consensus,  life,   stop,    model,
                        run,    reporter,     checkpointer, membership, method, deadline};
    Ending ending{config, *collectives, interrupts, consensus,  life,   program,  stop,
                  model,  run,          reporter,   membership, method, deadline, departure};
};

Error lost_master() { return {pcclMasterConnectionFailed, "the master is lost"}; }

// ---- Membership

TEST(MembershipPart, EntryTellsTheMethodAndBeginsTraining) {
    LonePeer peer;
    ASSERT_TRUE(peer.membership.enter());
    EXPECT_THAT(peer.method.calls, ElementsAre("on_synchronized"));
    EXPECT_TRUE(peer.life.trains());
    EXPECT_EQ(peer.reporter.status().world_size, 1U);
}

TEST(MembershipPart, ChangeOfTheWorldSizeIsAnEvent) {
    LonePeer peer;
    peer.membership.set_world_size(2);
    EXPECT_EQ(peer.reporter.status().events, 0U) << "the first size is no growth";
    peer.membership.set_world_size(3);
    EXPECT_EQ(std::exchange(peer.reporter.status().events, 0U), PCCL_TRAINER_WORLD_GREW);
    peer.membership.set_world_size(1);
    EXPECT_EQ(peer.reporter.status().events, PCCL_TRAINER_WORLD_SHRANK);
}

TEST(MembershipPart, OnlyACutOffPeerJoinsAgain) {
    LonePeer peer;
    EXPECT_TRUE(peer.membership.joins_again_after(lost_master()));
    EXPECT_FALSE(peer.membership.joins_again_after(Error{pcclInvalidUsage, "refused"}));
    peer.interrupts.raise();
    EXPECT_FALSE(peer.membership.joins_again_after(lost_master()));
}

TEST(MembershipPart, ImpatientPeerTrainsOutsideTheRun) {
    LonePeer peer;
    peer.join();
    peer.method.refusal = lost_master();
    EXPECT_TRUE(peer.membership.rejoin(lost_master(), false));
    EXPECT_THAT(peer.method.calls, ElementsAre("keep_held_steps", "abandon", "enter"));
    EXPECT_FALSE(peer.membership.in_run());

    peer.method.refusal = {};
    EXPECT_TRUE(peer.membership.rejoin(lost_master(), false));
    EXPECT_TRUE(peer.membership.in_run());
    EXPECT_NE(peer.reporter.status().events & PCCL_TRAINER_REJOINED, 0U);
}

TEST(MembershipPart, PatientPeerFailsWithoutAMaster) {
    LonePeer peer;
    peer.join();
    peer.method.refusal = lost_master();
    EXPECT_EQ(peer.membership.rejoin(lost_master(), true).code(), pcclMasterConnectionFailed);
}

// ---- Ending

TEST(EndingPart, RunIsFinishedOnlyAtItsLength) {
    for (const std::uint64_t step : {9, 10}) {
        LonePeer peer;
        peer.program.run_steps = 10;
        peer.join();
        peer.program.steps_made = step;
        peer.model.state().counters.inner_steps = step;
        ASSERT_TRUE(peer.ending.finish(true));
        EXPECT_THAT(peer.method.calls, ElementsAre("conclude_with_last_round"));
        EXPECT_EQ(peer.ending.outcome().model, step == 10 ? Outcome::Model::final : Outcome::Model::open);
    }
}

TEST(EndingPart, EarlyStopFinishesTheRun) {
    LonePeer peer;
    peer.program.run_steps = 10;
    peer.join();
    peer.program.steps_made = 1;
    peer.ending.stop_for(StopCause::early_stop);
    EXPECT_EQ(peer.stop.own_stop(), Stop::finishes);
    ASSERT_TRUE(peer.ending.finish(false));
    EXPECT_EQ(peer.ending.outcome().model, Outcome::Model::final);
}

TEST(EndingPart, SignalledPeerLeavesAnOpenRun) {
    LonePeer peer;
    peer.join();
    peer.ending.stop_for(StopCause::signal);
    ASSERT_TRUE(peer.ending.finish(false));
    EXPECT_TRUE(peer.life.has_left());
    EXPECT_EQ(peer.reporter.status().events, PCCL_TRAINER_LEFT);
    EXPECT_EQ(peer.ending.outcome().model, Outcome::Model::open);
}

TEST(EndingPart, OrderToSaveDoesNotEndTraining) {
    LonePeer peer;
    peer.join();
    ASSERT_TRUE(peer.ending.obey({RunOrder::Kind::save, 1}));
    EXPECT_TRUE(peer.life.trains());
    EXPECT_TRUE(peer.ending.outcome().owes_save);
}

TEST(EndingPart, OwnReasonOutranksTheStopOfAnother) {
    StopState follower;
    follower.follow(Stop::none);
    EXPECT_FALSE(follower.is_stopped_by_other());
    follower.follow(Stop::halts);
    EXPECT_EQ(follower.reason(), StopReason::is_halted);
    EXPECT_EQ(follower.own_stop(), Stop::none);

    StopState signalled;
    signalled.set_reason(StopReason::is_signalled);
    signalled.follow(Stop::finishes);
    EXPECT_EQ(signalled.reason(), StopReason::is_signalled);
}

// ---- Checkpoints

class CheckpointerPart : public testing::Test {
protected:
    /// Saves an exact checkpoint in the middle of a round.
    void SetUp() override {
        LonePeer saver;
        saver.join();
        saver.method.secret = 42;
        saver.program.weight = 2.5;
        saver.program.weight_given = true;
        saver.weights[0] = 7.0F;
        ASSERT_TRUE(saver.checkpointer.save_exact(path_));
    }
    void TearDown() override { std::filesystem::remove(path_); }

    const std::string path_ = testing::TempDir() + "pccl-checkpointer-" + std::to_string(sys::process_id());
    LonePeer peer_;
};

TEST_F(CheckpointerPart, ExactCheckpointContinuesTheRound) {
    ASSERT_TRUE(peer_.checkpointer.load(path_));
    peer_.join();
    EXPECT_EQ(peer_.method.secret, 42U);
    EXPECT_EQ(peer_.program.weight, 2.5);
    EXPECT_EQ(peer_.weights[0], 7.0F);
    EXPECT_EQ(peer_.model.state().parameters[0], 1.0F);
}

TEST_F(CheckpointerPart, MethodCanRefuseItsParts) {
    peer_.method.accepts_checkpoints = false;
    EXPECT_FALSE(peer_.checkpointer.load(path_));
    EXPECT_EQ(peer_.weights[0], 1.0F);
}

TEST_F(CheckpointerPart, MemberLoadsNothing) {
    peer_.join();
    EXPECT_EQ(peer_.checkpointer.load(path_).code(), pcclInvalidUsage);
}

// ---- Epochs

TEST(EpochsPart, InvalidEpochsAreNotShared) {
    SharedEpochs epochs;
    EXPECT_THAT(epochs.begin({.samples = 100, .total = 300, .batch = 0}).what(), HasSubstr("batch is 0"));
    EXPECT_FALSE(epochs);
}

TEST(EpochsPart, CheckpointMustHaveTheSameData) {
    SharedEpochs saved;
    ASSERT_TRUE(saved.begin({.samples = 100, .total = 300, .batch = 4}));
    std::vector<std::uint64_t> words;
    OwnState own;
    EXPECT_THAT(saved.read_account(own, words).what(), HasSubstr("does not share epochs"));
    saved.keep_account(own);
    ASSERT_TRUE(saved.read_account(own, words));
    EXPECT_EQ(words, saved->account().pack());

    SharedEpochs other;
    ASSERT_TRUE(other.begin({.samples = 50, .total = 300, .batch = 4}));
    EXPECT_THAT(other.read_account(own, words).what(), HasSubstr("it has epochs of 100 samples"));
}

TEST(EpochsPart, NewcomerAdoptsTheAccountOfTheRun) {
    SharedEpochs member;
    SharedEpochs newcomer;
    ASSERT_TRUE(member.begin({.samples = 100, .total = 300, .batch = 4, .shuffle = 5}));
    ASSERT_TRUE(newcomer.begin({.samples = 100, .total = 300, .batch = 4, .shuffle = 9}));
    std::vector<pcclTensorInfo_t> sent;
    std::vector<pcclTensorInfo_t> received;
    member.add_account(sent);
    newcomer.add_account(received);
    for (std::size_t i = 0; i < sent.size(); ++i)
        std::memcpy(received[i].data, sent[i].data, sent[i].count * sizeof(std::uint64_t));
    ASSERT_TRUE(newcomer.accept_account());
    EXPECT_EQ(newcomer.shuffle(), 5U);
}

}  // namespace
}  // namespace pccl::train
