// See train/methods/adaptive/plan_reports.h.
#include "train/methods/adaptive/plan_reports.h"

#include <algorithm>
#include <utility>

#include <pccl/extend.h>

#include "base/log.h"
#include "base/trainer_tags.h"
#include "base/units.h"

namespace pccl::train {

void PlanReports::show_plan(const Plan &plan) {
    pcclTrainerStatus_t &status = reporter_.status();
    const auto round = static_cast<std::uint32_t>(kSyncsPerRound * plan.interval);
    status.round_steps =
        plan.taken_steps > 1.5 * static_cast<double>(plan.interval) ? static_cast<std::uint32_t>(plan.round()) : round;
    status.overlap_steps = static_cast<std::uint32_t>(plan.overlap());
    status.bits = plan.bits_for(model_.layout().fragments.front().count, plan.members);
    const RateScale scale = epochs_.rate_scale();
    const Division division = epochs_ ? epochs_->division() : Division{};
    std::string choice = plan.choice_text() + division.choice_text();
    if (short_number(scale.factor()) != "1")
        choice += (division.divisor() > 1.0 ? " and " : ", with ") + short_number(scale.factor()) +
                  " times the program's learning rate";
    const std::string reason = plan.reason_text() + division.reason_text();
    reporter_.meter().set_plan(plan.members > 1 ? "R" + choice.substr(1) : "", "The reason: " + reason + ".");
    const auto is_far = [](double one, double other) { return std::max(one, other) >= 1.5 * std::min(one, other); };
    const bool has_new_scale = is_far(scale.factor(), logged_factor_) || is_far(division.divisor(), logged_divisor_);
    if (plan.differs_much(logged_plan_) || (has_logged_plan_ && has_new_scale)) {
        const std::string words = "AutoDiLoCo plans " + choice + ", because " + reason;
        logged_plan_ = plan;
        logged_factor_ = scale.factor();
        logged_divisor_ = division.divisor();
        if (std::exchange(has_logged_plan_, true))
            PCCL_LOG_INFO("%s", words.c_str());
        else
            pcclLogWarning(words.c_str());
        collectives_.show(trainer_tags::kPlannedRound, round);
    }
}

void PlanReports::show_speed(const Plan &plan, double step_s) {
    pcclTrainerStatus_t &status = reporter_.status();
    // A machine must become twice as fast to count as a help again, so that noise does not repeat the warning.
    const bool is_slow = program_.steps_made >= program_.steps_at_entry + 8 && step_s > kJitterS && plan.step_s > 0.0 &&
                         plan.step_s < (status.cannot_help ? 2 : 1) * kUselessSpeed * step_s;
    if (std::exchange(status.cannot_help, is_slow) == status.cannot_help) return;
    collectives_.show(trainer_tags::kCannotHelp, status.cannot_help ? 1.0 : 0.0);
    if (is_slow) {
        pcclLogWarning(("this machine cannot help much: its steps take " + short_number(step_s) +
                        " s, and those of the fastest " + short_number(plan.step_s) + " s. Nobody waits for it")
                           .c_str());
    }
}

/// With equal data, an average is at least as long as that of independent noise. Sites with different data pull against each
/// other.
void PlanReports::note_opposition(const AverageMeasures &measures) {
    if (!opposition_ || program_.data_weight() != 0.0 || epochs_ || !(measures.peers > 1.2) || !(measures.noise_square > 0.0))
        return;
    *opposition_ += (std::max(-1.0, 1.0 - measures.average_square / measures.noise_square) - *opposition_) / 64.0;
    if (*opposition_ < 0.25) return;
    opposition_.reset();
    pcclLogWarning("the peers' steps pull against each other, as with different data at each site. Mix the data if you can. "
                   "Otherwise `different_data=True` of Participant makes a site count by its data instead of its speed");
}

}  // namespace pccl::train
