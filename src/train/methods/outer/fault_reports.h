// Reports contributions that were left out or clipped, and outer steps that were not made: in the status, in the log and on the
// run's page.
#pragma once

#include <cstdint>

#include "train/average/averager.h"
#include "train/compute/auto_rule.h"
#include "train/core/model.h"
#include "train/core/reporter.h"

namespace pccl::train {

class FaultReports {
public:
    /// The references must outlive this object.
    FaultReports(const pcclTrainerConfig_t &config, Collectives &collectives, const Model &model, Reporter &reporter)
        : config_(config), collectives_(collectives), model_(model), reporter_(reporter) {}

    /// Fails if a value is not finite and the configuration asks for that. With `is_missed`, the program has missed the average.
    Status note_contributions(const Fragment &fragment, const Average &average, bool is_missed);
    void note_outliers(const Fragment &fragment, const Outliers &outliers);
    /// Warns once if all peers make the same steps.
    void note_agreement(const AutoRule &rule, const AverageMeasures &measures);
    Status note_step_overflow(const Fragment &fragment, std::size_t element);

private:
    const pcclTrainerConfig_t &config_;
    Collectives &collectives_;
    const Model &model_;
    Reporter &reporter_;
    /// The number of this peer's contributions that were outliers.
    std::uint64_t own_outliers_ = 0;
    /// The number of consecutive averages with equal steps, until the warning about them.
    std::size_t alike_averages_ = 0;
};

}  // namespace pccl::train
