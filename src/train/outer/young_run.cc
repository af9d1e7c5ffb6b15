// Admissions within a round, so that peers that start together do not wait for the end of the first one.
//
// Guarantee: the steps at which the members look for newcomers depend on the settings only. A member that skips such steps,
// because it finishes or ends its round by the clock, still makes their calls.
#include "train/outer/outer_trainer.h"

namespace pccl::train {
namespace {

constexpr std::uint64_t kLookEvery = 4, kYoungSteps = 128;
/// A newcomer may lack this many steps of a round, and waits for an outer step that is this near.
constexpr std::uint64_t kFewSteps = 8;

}  // namespace

/// With a quorum, the members are not at one step.
bool OuterTrainer::looks_at(std::uint64_t step) const {
    return !attendance_ && step != 0 && step <= kYoungSteps && step % kLookEvery == 0 &&
           step + kFewSteps <= config_.sync_every / layout_.fragments.size();
}

bool OuterTrainer::averages_at(std::uint64_t step) const { return looks_at(step) && step > kFewSteps; }

/// Counts the inner steps up to `last`. Newcomers keep waiting if no member `continues`.
Status OuterTrainer::advance_to(std::uint64_t last, bool continues) {
    std::uint64_t &step = state_.counters.inner_steps;
    while (step < std::min(last, kYoungSteps)) {
        if (looks_at(++step)) PCCL_TRY(admit_within_round(averages_at(step), continues));
    }
    step = last;
    return {};
}

Status OuterTrainer::serve_newcomers() {
    if (!consensus_.is_single_process() || admission_.synchronizes_again()) return {};
    if (turns_)
        PCCL_TRY(ask_for_full_round(Wish::model));  // its first turn admits them
    else
        PCCL_TRY(admit_within_round(false, true));
    return arithmetic_->wait();
}

/// `averages`: an outer step comes first. Otherwise newcomers begin without the members' steps, and would dilute many of them.
Status OuterTrainer::admit_within_round(bool averages, bool continues) {
    bool wait = false;
    {
        const Stopwatch blocked(collectives_->clock(), status_.blocked_s);
        PCCL_TRY(membership_->newcomers_wait(wait));
    }
    if (!wait) return {};
    std::uint64_t anyone_continues = continues ? 1 : 0;
    PCCL_TRY(membership_->highest({&anyone_continues, 1}));
    continues = anyone_continues != 0;
    PCCL_TRY(consensus_.any(IslandConsensus::Topic::continuation, continues));
    if (!continues) return {};
    for (std::size_t i = 0; averages && i < layout_.fragments.size(); ++i)
        PCCL_TRY(delayed() ? begin_delayed(i, false) : begin(i, false));
    const std::uint64_t steps = round_steps_;
    PCCL_TRY(boundary(true));
    round_steps_ = steps;
    return {};
}

}  // namespace pccl::train
