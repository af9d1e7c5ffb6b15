// Everything that a trainer shows of itself: the program's status, the operators' TrainingReport, and warnings that can recur.
//
// One thread at a time uses it. The events of a round without the program wait for the program's next step.
#pragma once

#include <cstdint>
#include <string>
#include <utility>

#include "train/core/life.h"
#include "train/core/model.h"
#include "train/core/program_facts.h"
#include "train/core/shared_epochs.h"
#include "train/core/stop_state.h"
#include "train/run/collectives.h"
#include "train/run/lasting_warnings.h"
#include "train/run/progress_meter.h"
#include "train/run/run_membership.h"
#include "train/settings/method_table.h"

namespace pccl::train {

class Reporter {
public:
    /// The arguments must outlive this object.
    Reporter(const pcclTrainerConfig_t &config, Collectives &collectives, const Life &life, const ProgramFacts &program,
             const StopState &stop, const SharedEpochs &epochs, const Model &model, const RunMembership &run)
        : config_(config), collectives_(collectives), life_(life), program_(program), stop_(stop), epochs_(epochs), model_(model),
          run_(run) {}

    /// Returns the counts and events that the trainer and its method write. current_status() adds the other fields.
    pcclTrainerStatus_t &status() { return status_; }
    pcclTrainerStatus_t current_status() const;
    ProgressMeter &meter() { return meter_; }

    /// Returns the PCCL_TRAINER_* flags of rounds that were made without the program.
    std::uint32_t missed_events() const { return missed_events_; }
    void add_missed_events(std::uint32_t events) { missed_events_ |= events; }
    std::uint32_t take_missed_events() { return std::exchange(missed_events_, 0U); }

    /// Sends the master the present report. `by_program` means that a call of the program is ending.
    void show_progress(bool by_program = true);
    void show_phase(TrainingReport::Phase phase);
    /// Records that a save of this inner step has ended. `failure` is its error message, or "" after success.
    void note_saved(std::uint64_t inner_steps, const std::string &failure);
    /// Sets the phase that end_reports() shows. It is safe while another thread makes a round.
    void set_last_phase(TrainingReport::Phase phase) { last_phase_ = phase; }
    /// Logs the open warnings, and shows that this peer no longer trains.
    void end_reports();

    /// Warns of a condition that can recur in every round. `peer` is its cause, or 0.
    void warn(const char *condition, std::uint64_t peer, const std::string &words) {
        warnings_.warn(collectives_.clock().now(), condition + std::to_string(peer), words);
    }
    /// Counts a contribution or an average that was not finite, and logs `words`. `peer` is 0 if only the average was not finite.
    void note_not_finite(std::uint64_t peer, std::size_t parameter, const std::string &words);
    void flush_warnings() { warnings_.flush(); }

private:
    static pcclTrainerStatus_t first_status();

    const pcclTrainerConfig_t &config_;
    const MethodTraits &traits_ = traits_of(config_);
    Collectives &collectives_;
    const Life &life_;
    const ProgramFacts &program_;
    const StopState &stop_;
    const SharedEpochs &epochs_;
    const Model &model_;
    const RunMembership &run_;
    pcclTrainerStatus_t status_ = first_status();
    std::uint32_t missed_events_ = 0;
    ProgressMeter meter_;
    TrainingReport::Phase last_phase_ = TrainingReport::Phase::none;
    LastingWarnings warnings_;
};

}  // namespace pccl::train
