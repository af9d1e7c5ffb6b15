// The status of a run of trainers follows their steps and rounds.
#include <gmock/gmock.h>

#include "protocol/status/answers.h"
#include "unit/protocol_master.h"

namespace pccl::protocol {
namespace {

class TrainingHealth : public MasterTest {
protected:
    static constexpr std::uint64_t kSecond = 1'000'000;

    /// Three trainers with steps of a second and rounds of ten.
    TrainingHealth() : conns_(members(3)) {
        for (std::size_t i = 0; i < 3; ++i) {
            reports_.at(i).name = "lab-" + std::to_string(i + 1);
            reports_.at(i).published = {{"loss", 1.0 + static_cast<double>(i * i)}};
            of(i).phase = TrainingReport::Phase::training;
            of(i).fragments = of(i).lineage = 1;
            of(i).total_steps = 1000;
            of(i).longest_pause_us = kSecond;
            of(i).window = {20 * kSecond, 0, 20, 20, 2};
        }
        train(25);
    }
    TrainingReport &of(std::size_t i) { return reports_.at(i).training; }
    /// The first `stepping` programs make steps. All send `bytes` in each second.
    void train(int seconds, std::size_t stepping = 3, std::uint64_t bytes = 0) {
        for (int second = 0; second < seconds; ++second) {
            pass(1s);
            for (std::size_t i = 0; i < 3; ++i) {
                TrainingReport &own = of(i);
                own.now_us += kSecond;
                reports_.at(i).sent += bytes;
                if (i < stepping) own.step_at_us = own.now_us;
                if (stepping != 0 && ++own.inner_steps % 10 == 0 && own.void_averages == 0) {
                    ++own.outer_steps;
                    own.outer_step_at_us = own.now_us;
                }
                send(conns_[i], reports_.at(i));
            }
        }
    }
    void spoil(std::size_t i, TrainingReport::Flaw flaw) {
        of(i).flaw = flaw;
        of(i).flaw_at_us = of(i).now_us;
    }
    TrainingStatus training() const { return master_.status(now_).trainings.at(0); }
    void expect(const std::string &begin) const {
        const RunStatus status = master_.status(now_);
        EXPECT_THAT(name_of(status.health) + (": " + status.summary), testing::StartsWith(begin));
    }

    std::vector<ConnId> conns_;
    std::array<wire::PeerReport, 3> reports_;
};

TEST_F(TrainingHealth, RunTrainsBetweenItsRounds) {
    expect("training: Round 2 ended 5 s ago, with 3 contributors and a median loss of 2.");
    EXPECT_EQ(training().left_s, 975);
    EXPECT_EQ(training().round_s, 10);
}

TEST_F(TrainingHealth, HangIsOverdueAndThenAStall) {
    train(29, 0);
    expect("training");
    train(2, 0);
    expect("waiting: Round 3 is overdue: no program has made a step for 31 s");
    EXPECT_FALSE(training().left_s);
    pass(5min);
    expect("stalled: Round 3 is overdue");
    train(1);
    expect("training: Round");
}

TEST_F(TrainingHealth, LongAverageAndKnownPauseAreNoHang) {
    train(100, 0, 100'000);
    expect("training: Round");
    of(0).longest_pause_us = 100 * kSecond;
    train(150, 0);
    expect("training: Round");
}

TEST_F(TrainingHealth, CallWithoutProgressIsNamed) {
    for (wire::PeerReport &report : reports_) {
        report.waits_for = "the last steps";
        report.waited_s = 61;
        train(1);
        expect(&report == &reports_.back() ? "waiting: Peer 1 (lab-1), peer 2 (lab-2), peer 3 (lab-3) wait for the last steps"
                                           : "training: Peer 1 (lab-1)");
    }
    for (wire::PeerReport &report : reports_)
        report.waited_s = 0;
    train(1);
    expect("training: Round");
}

TEST_F(TrainingHealth, DivergedRunIsStalled) {
    for (std::size_t i = 0; i < 3; ++i)
        of(i).void_averages = 2;
    train(1);
    expect("stalled: The run has diverged: the outer step is infinite");
    for (std::size_t i = 0; i < 3; ++i)
        spoil(i, TrainingReport::Flaw::not_finite);
    train(3);
    expect("stalled: The run has diverged: every contribution");
}

TEST_F(TrainingHealth, OutlierIsNamedAndHasNoPartInTheLoss) {
    spoil(2, TrainingReport::Flaw::outlier);
    train(3);
    expect("training: Peer 3 (lab-3) is left out");
    EXPECT_EQ(training().loss, 1.5);
    EXPECT_TRUE(received<wire::Notice>(conns_[0]).empty());
}

TEST_F(TrainingHealth, ProgramThatNobodyAwaitsIsLeftOut) {
    train(45, 2);
    expect("training: Peer 3 (lab-3) is left out: its program has made no step for 45 s");
    EXPECT_EQ(master_.status(now_).members[0].share.value_or(Share{}).steps, 0.5);
}

TEST_F(TrainingHealth, OnlyAProgramThatMadeTheLastStepMayRest) {
    for (std::size_t i = 0; i < 3; ++i)
        of(i).total_steps = 25;
    train(100, 0);
    expect("training");
    for (std::size_t i = 0; i < 3; ++i)
        of(i).step_at_us = of(i).outer_step_at_us - kSecond;
    train(1, 0);
    expect("waiting: Round 3 is overdue");
}

TEST_F(TrainingHealth, SharedEpochsShowTheirSpeed) {
    for (std::size_t i = 0; i < 3; ++i) {
        of(i).epoch_samples = 20;
        of(i).window.inner_steps = 400;
    }
    train(5);
    EXPECT_EQ(training().epoch(), 1.5);
    const Answer end = answers_of(master_.status(now_), training()).at(1);
    EXPECT_EQ(end.answer + ". " + end.detail, "In about 49 s. Epoch 2 of 50, at 20 samples per second. Sample 30 of 1000.");
}

TEST_F(TrainingHealth, MachineIsSlowOnlyIfOthersWait) {
    of(1).window.own_steps = 5;
    train(1);
    expect("training: Round");
    of(1).window.own_steps = 20;
    of(0).window.waited_us = of(2).window.waited_us = 15 * kSecond;
    train(1);
    expect("training: Peer 2 (lab-2) slows the run: with its pauses, a step takes 1 s instead of 0.25 s, so the others wait for "
           "75 %");
}

TEST_F(TrainingHealth, CheckpointOutlastsItsPeerAndNotItsLineage) {
    of(2).checkpoint = TrainingReport::Checkpoint::saved;
    of(2).checkpoint_step = 20;
    of(2).checkpoint_at_us = 20 * kSecond;
    train(1);
    send(conns_[2], wire::Leave{});
    send(conns_[0], reports_[0]);
    EXPECT_EQ(training().checkpoint.name, "lab-3");
    EXPECT_EQ(training().checkpoint_age, 6s);
    of(0).lineage = 2;
    send(conns_[0], reports_[0]);
    EXPECT_EQ(training().checkpoint.kind, TrainingReport::Checkpoint::none);
}

TEST_F(TrainingHealth, NewcomerLearnsEachCauseOnce) {
    const ConnId newcomer = join();
    wire::PeerReport report;
    report.training.phase = TrainingReport::Phase::joining;
    send(newcomer, report);
    train(4);
    link_all();
    train(60);
    const auto notices = received<wire::Notice>(newcomer);
    ASSERT_EQ(notices.size(), 2U);
    EXPECT_THAT(notices[0].why, testing::HasSubstr("it connects to peer 1"));
    EXPECT_THAT(notices[1].why, testing::HasSubstr("at the end of their round"));
}

TEST_F(TrainingHealth, FetchHasARateAndAnEstimate) {
    const ConnId newcomer = join();
    send(newcomer, wire::CatchUp{true, 0, 8'000'000});
    link_all();
    train(20);
    send(newcomer, wire::CatchUp{true, 2'000'000, 8'000'000});
    EXPECT_THAT(master_.status(now_).newcomers.at(0).waits, testing::EndsWith("receives 100 kB/s, so the rest takes about 1m"));
}

}  // namespace
}  // namespace pccl::protocol
