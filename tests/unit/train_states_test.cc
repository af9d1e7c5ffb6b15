// The named states of a trainer and of its OuterRounds, and their transitions.
#include <gtest/gtest.h>

#include "train/core/life.h"
#include "train/core/participation.h"
#include "train/methods/outer/state_health.h"
#include "train/schedule/admission.h"

namespace pccl::train {
namespace {

class NamedStates : public testing::Test {
protected:
    NamedStates() { abort_on_broken_invariants(false); }
    ~NamedStates() override { abort_on_broken_invariants(aborted_); }

private:
    const bool aborted_ = aborts_on_broken_invariants();
};

TEST_F(NamedStates, LifeAllowsOnlyItsTransitions) {
    Life life;
    EXPECT_ANY_THROW(life.finish());
    life.begin_join();
    life.fail();
    EXPECT_EQ(life.phase(), Phase::made) << "it can still load a checkpoint";
    life.enter();
    EXPECT_ANY_THROW(life.begin_join());
    life.fail();
    EXPECT_ANY_THROW(life.enter());
    life.begin_departure();
    life.depart();
    life.close();
    EXPECT_EQ(life.phase(), Phase::closed);
    EXPECT_TRUE(life.has_left());
}

TEST_F(NamedStates, SynchronizationLeavesOneThingToDo) {
    using State = Admission::State;
    const auto after = [](Held held, bool resyncs, bool newcomer) {
        Admission admission;
        admission.synchronized(held, resyncs, newcomer);
        return admission.state();
    };
    EXPECT_EQ(after(Held::nothing, true, true), State::settled);
    EXPECT_EQ(after(Held::resumed, true, true), State::settled);
    EXPECT_EQ(after(Held::average, false, true), State::settled);
    EXPECT_EQ(after(Held::average, true, true), State::receives_again);
    EXPECT_EQ(after(Held::average, true, false), State::sends_again);
    EXPECT_EQ(after(Held::before_launch, true, true), State::entering);
}

TEST_F(NamedStates, AdmissionSettlesBeforeTheNextOne) {
    Admission admission;
    EXPECT_THROW(admission.settle(), BrokenInvariant);
    admission.synchronized(Held::average, true, false);
    EXPECT_THROW(admission.synchronized(Held::nothing, true, false), BrokenInvariant);
    admission.reset();
    EXPECT_FALSE(admission.synchronizes_again());
}

TEST_F(NamedStates, LateProgramsPostponeThreeAdmissions) {
    Admission admission;
    for (std::uint32_t i = 0; i < Admission::kMostSkipped; ++i)
        EXPECT_TRUE(admission.skips(true));
    EXPECT_TRUE(admission.has_skipped_most());
    EXPECT_FALSE(admission.skips(true));
    EXPECT_TRUE(admission.skips(true));
    EXPECT_FALSE(admission.skips(false));
}

TEST_F(NamedStates, LateProgramReturnsAtAStepThatIsCalled) {
    Participation participation;
    participation.begin(Participation::Rounds::stand_in);
    EXPECT_TRUE(participation.is_absent() && !participation.waits());
    EXPECT_THROW(participation.step(true), BrokenInvariant);
    participation.end();
    EXPECT_FALSE(participation.step(false));
    EXPECT_TRUE(participation.is_late());
    EXPECT_TRUE(participation.step(true));
    EXPECT_EQ(participation.program(), Participation::Program::returned);
    EXPECT_FALSE(participation.step(true));
    EXPECT_EQ(participation.program(), Participation::Program::present);
}

TEST_F(NamedStates, OnlyAPresentProgramContributesToTheLastRounds) {
    using Program = Participation::Program;
    for (const Program program : {Program::present, Program::late, Program::returned}) {
        Participation participation;
        participation.resume(program, {});
        participation.begin(Participation::Rounds::ending);
        EXPECT_EQ(participation.is_absent(), program != Program::present);
        EXPECT_TRUE(participation.waits());
        EXPECT_THROW(participation.begin(Participation::Rounds::stand_in), BrokenInvariant);
    }
}

TEST_F(NamedStates, ResetForgetsTheMissedRounds) {
    Participation participation;
    EXPECT_THROW(participation.leave_unmerged(0), BrokenInvariant);
    participation.begin(Participation::Rounds::stand_in);
    participation.leave_unmerged(1);
    participation.set_missed_outcome(Error{pcclMasterConnectionFailed, "lost"});
    participation.reset();
    EXPECT_TRUE(participation.unmerged().empty() && participation.missed_outcome());
    EXPECT_FALSE(participation.is_late() || participation.is_absent());
}

TEST_F(NamedStates, DamageAddsUpUntilTheRepair) {
    StateHealth health(1);
    health.note({});
    EXPECT_FALSE(health.needs_repair());
    health.note({StateHealth::Stale::this_peer, false});
    health.note({StateHealth::Stale::others, true});
    health.note({});
    const StateHealth::Damage damage = health.repair();
    EXPECT_TRUE(damage.stale == StateHealth::Stale::this_peer && damage.diverged);
    EXPECT_FALSE(health.needs_repair());
}

TEST_F(NamedStates, ReplacementSpoilsOneRoundOfItsFragment) {
    StateHealth health(2);
    health.set_replaced(1, 7);
    health.end_round(0);
    EXPECT_EQ(health.not_finite(), kAllFinite);
    health.end_round(1);
    EXPECT_EQ(health.not_finite(), 7U);
    EXPECT_THROW(health.found_not_finite(3), BrokenInvariant);
    health.set_replaced(0, 5);
    health.reset();
    EXPECT_TRUE(health.replaced(0) == kAllFinite && health.replaced(1) == kAllFinite && health.not_finite() == kAllFinite);
}

}  // namespace
}  // namespace pccl::train
