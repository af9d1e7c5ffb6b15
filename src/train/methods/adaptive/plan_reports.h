// Shows AutoDiLoCo's plan in the status, in the log and on the run's page, and warns of machines and data that gain little.
#pragma once

#include <optional>

#include "train/compute/step_factors.h"
#include "train/core/reporter.h"
#include "train/schedule/planner.h"

namespace pccl::train {

/// A machine below this share of the fastest one's speed cannot help much.
constexpr double kUselessSpeed = 0.125;

class PlanReports {
public:
    /// The references must outlive this object.
    PlanReports(Collectives &collectives, const ProgramFacts &program, const SharedEpochs &epochs, const Model &model,
                Reporter &reporter)
        : collectives_(collectives), program_(program), epochs_(epochs), model_(model), reporter_(reporter) {}

    /// Logs the plan only if it differs much from the last one that was logged.
    void show_plan(const Plan &plan);
    /// Makes the next plan count as new, because this peer has left the run.
    void forget_plan() { logged_plan_ = {}; }
    /// Shows whether this machine, whose steps take `step_s`, is too slow to help.
    void show_speed(const Plan &plan, double step_s);
    /// Warns once if the members' steps cancel each other.
    void note_opposition(const AverageMeasures &measures);

private:
    Collectives &collectives_;
    const ProgramFacts &program_;
    const SharedEpochs &epochs_;
    const Model &model_;
    Reporter &reporter_;
    bool has_logged_plan_ = false;
    Plan logged_plan_;
    /// The learning-rate factor in the last log line about the plan.
    double logged_factor_ = 1.0;
    /// The divisor of the gradient accumulation in the last log line about the plan.
    double logged_divisor_ = 1.0;
    /// A running mean of how much the members' steps cancel each other. It is empty after its warning.
    std::optional<double> opposition_ = 0.0;
};

}  // namespace pccl::train
