// See train/core/reporter.h.
#include "train/core/reporter.h"

namespace pccl::train {

pcclTrainerStatus_t Reporter::first_status() {
    pcclTrainerStatus_t status{};
    status.non_finite_tensor = SIZE_MAX;
    return status;
}

pcclTrainerStatus_t Reporter::current_status() const {
    pcclTrainerStatus_t out = status_;
    out.outer_steps = model_.state().counters.run.scheduled_outer_steps();
    out.inner_steps = stop_.final_step().value_or(model_.state().counters.inner_steps);
    out.lineage = run_.lineage().id;
    out.lr_factor = out.momentum_exponent = 1.0;
    if (epochs_) epochs_.add_status(meter_.report().window, program_.run_steps, out);
    return out;
}

void Reporter::show_progress(bool by_program) {
    if (traits_.is_local() || life_.is_closed()) return;
    pcclTrainerStatus_t shown = current_status();
    if (traits_.is_gossip()) shown.outer_steps = shown.inner_steps / config_.sync_every;  // including rounds without a merge
    meter_.update(collectives_.clock().now(), shown, program_.run_steps, by_program);
    collectives_.show_training(meter_.report());
}

void Reporter::show_phase(TrainingReport::Phase phase) {
    meter_.set_phase(phase);
    show_progress();
}

void Reporter::note_saved(std::uint64_t inner_steps, const std::string &failure) {
    meter_.saved(collectives_.clock().now(), inner_steps, failure);
    show_progress(false);
}

void Reporter::end_reports() {
    warnings_.flush();
    if (meter_.report().phase != TrainingReport::Phase::training) return;
    meter_.set_phase(last_phase_);
    collectives_.show_training(meter_.report());
}

void Reporter::note_not_finite(std::uint64_t peer, std::size_t parameter, const std::string &words) {
    ++status_.non_finite_rounds;
    status_.non_finite_peer = peer;
    status_.non_finite_tensor = parameter;
    status_.events |= PCCL_TRAINER_NON_FINITE;
    warn("not finite", peer, words);
}

}  // namespace pccl::train
