// How a Trainer takes a Setup and a StepReport, and tells the state of its run. See trainer_interface.h.
#include <cmath>

#include "base/arguments.h"
#include "train/epochs/epoch_share.h"
#include "train/trainer.h"

namespace pccl::train {

Status Trainer::set_up(const Setup &setup) {
    if (setup.definition) {
        std::vector<const char *> lines;
        lines.reserve(setup.definition->size());
        for (const std::string &line : *setup.definition)
            lines.push_back(line.c_str());
        PCCL_TRY(define(lines.data(), lines.size()));
    }
    if (setup.optional_parameters) PCCL_TRY(set_optional(*setup.optional_parameters));
    if (setup.island && !method_.is_local()) {
        if (wire::FetchCalls *const calls = collectives_->fetch_calls()) calls->take_seat(*setup.island);
    }
    if (setup.driver) {
        setup_.driver = setup.driver;
        meter_.set_has_directory(setup.driver == Driver::directory);
    }
    if (setup.epochs) PCCL_TRY(share_epochs(*setup.epochs));
    if (setup.scales_rate) {
        if (!epochs_ || life_.has_joined()) {
            return Error{pcclInvalidUsage,
                         "the learning rate cannot be scaled now. Call this between pcclTrainerShareEpochs and pcclTrainerJoin"};
        }
        setup_.scales_rate = setup.scales_rate;
    }
    if (setup.accumulation) PCCL_TRY(divide_accumulation(*setup.accumulation));
    if (setup.step_traits && epochs_) epochs_->step_traits = *setup.step_traits;
    if (setup.run_steps) run_steps_ = *setup.run_steps;
    if (setup.first_step) PCCL_TRY(start_at(*setup.first_step));
    if (setup.record) membership_->set_record(*setup.record);
    if (setup.directory) meter_.set_uploaded(setup.directory->uploaded);
    update(setup_, setup);
    setup_.definition.reset();  // `lines_` has it
    return {};
}

Status Trainer::report(const StepReport &report) {
    if (report.weight && !config_.weighted)
        return Error{pcclInvalidUsage, "contributions have equal weights in this configuration. Set `weighted` to use weights"};
    if (report.weight && (!std::isfinite(*report.weight) || *report.weight < 0.0))
        return invalid("weight is negative, infinite or not a number");
    if (report.update_s) {
        const double seconds = *report.update_s;
        if (!epochs_) return Error{pcclInvalidUsage, "this trainer shares no epochs. Call pcclTrainerShareEpochs first"};
        if (!(seconds >= 0.0 && seconds <= 86400.0))
            return invalid("the time of the optimizer's step is " + std::to_string(seconds) +
                           " s. Pass a number from 0 to 86400");
        epochs_->update_s = seconds;
    }
    if (report.weight) {
        weight_ += *report.weight;
        weight_given_ = true;
        weight_unit_ = report.weight_unit.value_or(WeightUnit::of_program);
    }
    if (report.cost_s) add_cost(*report.cost_s);
    if (report.stop_cause) stop_for(*report.stop_cause);
    if (report.saved_step) note_saved(*report.saved_step, report.save_failure.value_or(""));
    update(reported_, report);
    return {};
}

RunFacts Trainer::run_facts() const {
    RunFacts facts;
    facts.record = record();
    facts.outcome = outcome();
    facts.is_stopped = ending_ == Ending::is_stopped || ending_ == Ending::is_halted;
    if (life_.is_closed()) return facts;
    const RunNews news = collectives_->news();
    facts.founding = membership_->lineage().founding;
    facts.has_trainers = news.runs.empty() || news.has_trainers;
    facts.is_finished = entry_for(news.runs, RunRecord{.lineage = facts.record.lineage}).record.state == RunState::finished;
    facts.rollbacks = membership_->run_rollbacks();
    if (!method_.is_local() && !life_.trains()) facts.cut = collectives_->last_news().cut;
    return facts;
}

}  // namespace pccl::train
