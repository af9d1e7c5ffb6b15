// How a Trainer checks the facts that its program gives it, and passes them to its parts. See train/core/trainer_interface.h.
#include "train/trainer/trainer.h"

#include <cmath>

#include "base/arguments.h"

namespace pccl::train {

Status Trainer::set_up(const Setup &setup) {
    if (setup.definition) {
        std::vector<const char *> lines;
        lines.reserve(setup.definition->size());
        for (const std::string &line : *setup.definition)
            lines.push_back(line.c_str());
        PCCL_TRY(define(lines.data(), lines.size()));
    }
    if (setup.optional_parameters) PCCL_TRY(thawer_.set_optional(*setup.optional_parameters));
    if (setup.island && !traits_.is_local()) {
        if (wire::FetchCalls *const calls = collectives_->fetch_calls()) calls->take_seat(*setup.island);
    }
    if (setup.driver) {
        program_.setup.driver = setup.driver;
        reporter_.meter().set_has_directory(setup.driver == Driver::directory);
    }
    if (setup.epochs) PCCL_TRY(share_epochs(*setup.epochs));
    if (setup.scales_rate) {
        if (!epochs_ || life_.has_joined()) {
            return Error{pcclInvalidUsage,
                         "the learning rate cannot be scaled now. Call this between pcclTrainerShareEpochs and pcclTrainerJoin"};
        }
        program_.setup.scales_rate = setup.scales_rate;
    }
    if (setup.accumulation) PCCL_TRY(divide_accumulation(*setup.accumulation));
    if (setup.step_traits && epochs_) epochs_->step_traits = *setup.step_traits;
    if (setup.run_steps) program_.run_steps = *setup.run_steps;
    if (setup.first_step) PCCL_TRY(start_at(*setup.first_step));
    if (setup.record) run_.set_record(*setup.record);
    if (setup.directory) reporter_.meter().set_uploaded(setup.directory->uploaded);
    update(program_.setup, setup);
    program_.setup.definition.reset();  // `definition_` has it
    return {};
}

Status Trainer::start_at(std::uint64_t inner_steps) {
    constexpr std::uint64_t kSpread = 0x9e3779b97f4a7c15;
    if (life_.has_joined())
        return Error{pcclInvalidUsage,
                     "the trainer has joined already, and has the run's step. Set the step before pcclTrainerJoin"};
    if (checkpoints_.exact())
        return Error{pcclInvalidUsage, "the trainer has loaded an exact checkpoint, which sets the step. Do not set another one"};
    if (inner_steps > INT64_MAX) return invalid("inner_steps is " + std::to_string(inner_steps) + ". Pass a number below 2^63");
    if (epochs_) epochs_->adopt({epochs_->account().data(), std::min(inner_steps, SampleAccount::kMostPlaces)});
    model_.state().counters.inner_steps = inner_steps;
    if (config_.communication_share != 0.0F) model_.state().counters.run.round_end = inner_steps + config_.sync_every;
    // A later revision wins against peers that begin at step 0. In gossip the first peer of a run wins.
    if (checkpoints_.is_loaded() || traits_.is_gossip()) return {};
    run_.set_revision(inner_steps != 0 ? 1 : 0);
    // A loop has this step from a checkpoint without an outer state. Peers with one such checkpoint must not be rivals.
    if (program_.setup.driver != Driver::program && inner_steps != 0 && !traits_.is_local())
        run_.loaded({.lineage = Lineage::id_from(inner_steps * kSpread), .state = RunState::running}, true);
    return {};
}

Status Trainer::share_epochs(const Epochs &epochs) {
    if (config_.method != pcclMethodAutoDiLoCo)
        return invalid(std::string(traits_.name) + " cannot share epochs. Use pcclMethodAutoDiLoCo, or pcclTrainerSetTotalSteps");
    if (life_.has_joined() || checkpoints_.is_loaded() || epochs_ || model_.state().counters.inner_steps != 0)
        return Error{pcclInvalidUsage, "the trainer has a state already. Share epochs once, directly after pcclCreateTrainer"};
    PCCL_TRY(epochs_.begin(epochs));
    definition_.add_to_description(epochs_.description());
    program_.run_steps = epochs.total;
    program_.weight_unit = WeightUnit::samples;
    reporter_.meter().set_epoch_samples(epochs.samples);
    return {};
}

Status Trainer::divide_accumulation(std::uint64_t batches) {
    if (!program_.scales_rate() || life_.has_joined() || epochs_->step_batches() != 0) {
        return Error{
            pcclInvalidUsage,
            "the accumulation cannot be divided now. Call this once, between pcclTrainerScaleLearningRate and pcclTrainerJoin"};
    }
    if (batches == 0 || batches > Accumulation::kMostBatches)
        return invalid("the accumulation is " + std::to_string(batches) + ". Pass a number from 1 to 65535");
    epochs_->state_accumulation(batches);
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
        program_.weight += *report.weight;
        program_.weight_given = true;
        program_.weight_unit = report.weight_unit.value_or(WeightUnit::of_program);
    }
    if (report.shard && epochs_) {
        epochs_->note_shard(*report.shard, report.shard_position.value_or(0), report.has_read_shard.value_or(false),
                            program_.steps_made);
    }
    if (report.pass_step_batches && epochs_) epochs_->end_epochs_with_passes(*report.pass_step_batches);
    if (report.pass_extent && epochs_)
        epochs_->note_extent(*report.pass_extent, report.has_pass_ended.value_or(false), report.pass_probe.value_or(0));
    if (report.first_batches && epochs_) epochs_->first_batches = *report.first_batches;
    if (report.cost_s) method_->add_cost(*report.cost_s);
    if (report.stop_cause) ending_.stop_for(*report.stop_cause);
    if (report.saved_step) reporter_.note_saved(*report.saved_step, report.save_failure.value_or(""));
    update(program_.reported, report);
    return {};
}

Status Trainer::set_program(ProgramHooks program) {
    if (life_.trains()) return Error{pcclInvalidUsage, "the trainer has joined already"};
    program_.hooks = std::move(program);
    return {};
}

Status Trainer::define(const char *const *lines, std::size_t count) {
    if (life_.has_joined())
        return Error{pcclInvalidUsage, "the trainer has joined already. Describe the model before pcclTrainerJoin"};
    if (!lines && count != 0) return invalid("lines is NULL");
    std::vector<std::string> copied;
    for (std::size_t i = 0; i < count; ++i) {
        if (!lines[i]) return invalid("lines[" + std::to_string(i) + "] is NULL");
        copied.emplace_back(lines[i]);
    }
    definition_.set_lines(std::move(copied));
    return {};
}

Status Trainer::relocate(const std::string &name, void *data, std::optional<Extent> extent) {
    if (!data) return invalid("data is NULL");
    const auto check_count = [&](std::size_t count) -> Status {
        if (!extent || extent->count == count) return {};
        return invalid("'" + name + "' cannot move: it has " + std::to_string(count) + " elements, and the new address has " +
                       std::to_string(extent->count) + ". Make a new trainer for a tensor of another size");
    };
    if (Parameter *const found = model_.find(name)) {
        Parameter &p = *found;
        Parameter moved = p;
        moved.data = data;
        moved.type = extent ? extent->type : p.type;
        PCCL_TRY(check_count(p.count));
        if (parameter_bytes(moved.type) == 0) return invalid("'" + name + "' is not of pcclFloat, pcclFloat16 or pcclBFloat16");
        moved.place = device::place_of(data);
        // Frameworks move the model to the host after training. Checkpoints read it anywhere, and join() checks again.
        const Phase phase = life_.phase();
        const bool computes = !life_.has_joined() || phase == Phase::training || phase == Phase::departing ||
                              (traits_.is_local() && life_.trains());
        if (computes) PCCL_TRY(model_.check_place(moved));
        p = std::move(moved);
        return {};
    }
    if (pcclTensorInfo_t *const found = tensors_.find(name)) {
        PCCL_TRY(check_count(found->count));
        found->data = data;
        method_->on_relocated(name, data);
        return {};
    }
    return invalid("no parameter and no shared tensor has the name '" + name + "'");
}

Status Trainer::thaw_alone() {
    return traits_.is_local() ? thawer_.thaw_here(thawer_.thaw_votes(ThawVote::required, true)) : Status{};
}

Status Trainer::share(const pcclTensorInfo_t *tensors, std::size_t count) {
    if (life_.has_joined())
        return Error{pcclInvalidUsage, "the trainer has joined already. Share tensors before pcclTrainerJoin"};
    return tensors_.add(tensors, count);
}

}  // namespace pccl::train
