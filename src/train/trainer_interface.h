// The three structs through which a program and its trainer exchange facts: the setup, the report of a step, and the state of
// the run.
//
// A field of Setup or StepReport that is empty changes nothing, so a caller names only the facts that it has. The C interface and
// the Python binding fill the same structs. To add a value, add its field and a row to fields(), and read it from
// Trainer::setup_ or Trainer::reported_, which keep the last value of each field.
#pragma once

#include <cstdint>
#include <optional>
#include <string>
#include <tuple>
#include <vector>

#include "base/lineage.h"
#include "train/epochs/own_accumulation.h"
#include "train/program/program.h"
#include "train/state/frozen.h"
#include "wire/fetch_calls.h"

namespace pccl::train {

/// The code that runs a trainer's loop.
enum class Driver : std::uint8_t {
    program,
    /// A step with PCCL_TRAINER_RUN_FINISHED does not leave the run. The caller must call finish() next.
    participant,
    /// As `participant`. It resumes and saves by itself, and calls note_saved(). So join() succeeds without a membership if the
    /// run has ended, and a paused peer stays connected.
    directory
};

/// Why a program ends its loop before the run's length. Without a cause, nobody waits for it, and the run can continue.
enum class StopCause : std::uint8_t {
    early_stop,  ///< the run is finished. Members that would have fewer than `min_peers` without this peer learn of that
    signal,      ///< the peer leaves, and the members wait for another if they need one
    halt         ///< those members end as after an early stop, and the run can continue later
};

/// The unit in which a program weighs its steps, with an adaptive schedule.
enum class WeightUnit : std::uint8_t {
    of_program,  ///< it has chosen one for all its peers
    samples,
    batches  ///< of an unknown size. Beside members that count samples, a step counts as one of theirs
};

/// What the end of training means for a program's checkpoints.
struct Outcome {
    enum class Model : std::uint8_t {
        open,   ///< the run can continue from it
        final,  ///< the run has finished with it
        behind  ///< the run has continued or ended without this peer
    };
    Model model = Model::open;
    bool owes_save = false;  ///< an operator waits for note_saved()
};

/// The epochs that the peers of a run share, as in pccl/epochs.h.
struct Epochs {
    std::uint64_t samples = 0;  ///< The number of samples in one epoch.
    std::uint64_t total = 0;    ///< The number of samples in the whole run.
    std::uint64_t batch = 0;
    std::uint64_t seed = 0;
    std::uint64_t length = samples;  ///< The size of the data set, from which an epoch can take fewer samples.
    std::uint64_t order = 0;         ///< A hash of the sampler's output, which peers compare.
    std::uint64_t shuffle = 0;       ///< The run takes this as SampleAccount::Data::shuffle if this peer founds it.
};

/// A field of a struct, with the name that it has in Python.
template <class Struct, class Value> struct Field {
    const char *name;
    Value Struct::*member;
};
template <class Struct, class Value> Field(const char *, Value Struct::*) -> Field<Struct, Value>;

/// What a program decides about its training, mostly before it joins. Trainer::set_up() applies the fields in this order.
struct Setup {
    /// These lines describe the model, and peers compare them when they join.
    std::optional<std::vector<std::string>> definition = {};
    std::optional<OptionalParameters> optional_parameters = {};
    /// This process's place in an island, and the cut of the model that it expects.
    std::optional<wire::Seat> island = {};
    /// A callback sets Driver::directory only after the join, because its program chooses the checkpoint.
    std::optional<Driver> driver = {};
    std::optional<Epochs> epochs = {};
    /// With shared epochs, the run may scale the learning rate. Only true is valid.
    std::optional<bool> scales_rate = {};
    /// The batches of one step on one machine, which the run may divide. It needs `scales_rate`.
    std::optional<std::uint64_t> accumulation = {};
    /// The run obeys these limits of a divided step from its next plan on.
    std::optional<StepTraits> step_traits = {};
    /// The inner step at which the program ends, or 0 if that is not known. The members use the largest one.
    std::optional<std::uint64_t> run_steps = {};
    /// With an adaptive schedule, this peer counts by this amount of data. With 0, it counts by the samples of its steps.
    std::optional<double> data_weight = {};
    /// A run that this peer founds begins at this inner step.
    std::optional<std::uint64_t> first_step = {};
    /// The loaded state has the name, the length, the RunState and the roll-backs of this record.
    std::optional<RunRecord> record = {};
    std::optional<DirectoryFacts> directory = {};

    static constexpr auto fields() {
        return std::tuple(Field{"definition", &Setup::definition}, Field{"optional_parameters", &Setup::optional_parameters},
                          Field{"island", &Setup::island}, Field{"driver", &Setup::driver}, Field{"epochs", &Setup::epochs},
                          Field{"scales_rate", &Setup::scales_rate}, Field{"accumulation", &Setup::accumulation},
                          Field{"step_traits", &Setup::step_traits}, Field{"run_steps", &Setup::run_steps},
                          Field{"data_weight", &Setup::data_weight}, Field{"first_step", &Setup::first_step},
                          Field{"record", &Setup::record}, Field{"directory", &Setup::directory});
    }
};

/// What a program has observed or decided since its last report.
struct StepReport {
    /// This is added to the weight of the peer's next contribution, in `weight_unit` or else in the program's own unit.
    std::optional<double> weight = {};
    std::optional<WeightUnit> weight_unit = {};
    /// The program has spent this time on copies for the trainer, which an adaptive schedule keeps small.
    std::optional<double> cost_s = {};
    /// The optimizer's step has taken this time. It needs shared epochs.
    std::optional<double> update_s = {};
    /// The inner optimizer repeats a gradient for this many steps. 0 means about ten, and a million gives plain averages.
    std::optional<std::uint64_t> inner_memory = {};
    /// The factor of a scaled learning rate falls while this is true at any member.
    std::optional<bool> has_rising_loss = {};
    /// The program knows that its learning rate has not jumped at the beginning of this shared epoch.
    std::optional<bool> has_steady_rate = {};
    /// The program is about to end its loop early, with finish(true).
    std::optional<StopCause> stop_cause = {};
    /// A save of this inner step has ended. It has succeeded unless the same report has a `save_failure`.
    std::optional<std::uint64_t> saved_step = {};
    std::optional<std::string> save_failure = {};

    static constexpr auto fields() {
        return std::tuple(Field{"weight", &StepReport::weight}, Field{"weight_unit", &StepReport::weight_unit},
                          Field{"cost_s", &StepReport::cost_s}, Field{"update_s", &StepReport::update_s},
                          Field{"inner_memory", &StepReport::inner_memory},
                          Field{"has_rising_loss", &StepReport::has_rising_loss},
                          Field{"has_steady_rate", &StepReport::has_steady_rate}, Field{"stop_cause", &StepReport::stop_cause},
                          Field{"saved_step", &StepReport::saved_step}, Field{"save_failure", &StepReport::save_failure});
    }
};

/// Copies the fields of `newer` that are not empty. `Facts` is Setup or StepReport.
template <class Facts> void update(Facts &facts, const Facts &newer) {
    const auto copy = [&](auto field) {
        if (newer.*field.member) facts.*field.member = newer.*field.member;
    };
    std::apply([&](auto... fields) { (copy(fields), ...); }, Facts::fields());
}

/// The state of the run, as this peer knows it. A closed trainer knows only the first three fields.
struct RunFacts {
    RunRecord record;
    Outcome outcome;
    bool is_stopped = false;      ///< Another program's early stop has ended the run for this peer.
    std::uint64_t founding = 0;   ///< The founding of this peer's group, as in Lineage.
    bool has_trainers = true;     ///< Others may still train.
    bool is_finished = false;     ///< The master knows this peer's run as finished.
    std::uint32_t rollbacks = 0;  ///< An operator has rolled the run back this often.
    std::string cut;              ///< After a failed join, the cut of the model for which the run has refused this peer's.

    static constexpr auto fields() {
        return std::tuple(Field{"record", &RunFacts::record}, Field{"outcome", &RunFacts::outcome},
                          Field{"is_stopped", &RunFacts::is_stopped}, Field{"founding", &RunFacts::founding},
                          Field{"has_trainers", &RunFacts::has_trainers}, Field{"is_finished", &RunFacts::is_finished},
                          Field{"rollbacks", &RunFacts::rollbacks}, Field{"cut", &RunFacts::cut});
    }
};

}  // namespace pccl::train
