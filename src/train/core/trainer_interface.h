// The three structs through which a program and its trainer exchange facts: the setup, the report of a step, and the state of
// the run.
//
// A field of Setup or StepReport that is empty changes nothing, so a caller names only the facts that it has. The C interface and
// the Python binding fill the same structs. To add a value, add its field and a row to fields(), and read it from
// ProgramFacts::setup or ProgramFacts::reported, which keep the last value of each field.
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

/// Says whether the program itself or Python's Participant runs a trainer's loop. That decides how the trainer behaves when the
/// run ends or pauses.
enum class Driver : std::uint8_t {
    program,
    /// Python's Participant runs the loop. A step with PCCL_TRAINER_RUN_FINISHED does not leave the run, and the caller must call
    /// finish() next.
    participant,
    /// A Participant with a checkpoint directory runs the loop. Beyond `participant`, it resumes and saves by itself, and calls
    /// note_saved(). So join() succeeds without a membership if the run has ended, and a paused peer stays connected.
    directory
};

/// Why a program ends its loop before the run's length. Without a cause, nobody waits for it, and the run can continue.
enum class StopCause : std::uint8_t {
    /// The program declares the run finished. Members that would have fewer than `min_peers` without this peer learn of that.
    early_stop,
    /// The peer leaves because of a signal, and the members wait for another peer if they need one.
    signal,
    /// The program stops without declaring the run finished. If fewer than `min_peers` members would be left, they stop too, but
    /// the run can be resumed later.
    halt
};

/// The unit in which a program weighs its steps, with an adaptive schedule.
enum class WeightUnit : std::uint8_t {
    /// The program has chosen its own unit for all its peers.
    of_program,
    samples,
    /// The weight counts batches of an unknown size. If other members count samples, a step weighs as much as one of theirs.
    batches
};

/// What the end of training means for a program's checkpoints.
struct Outcome {
    enum class Model : std::uint8_t {
        /// The run can continue from this peer's model.
        open,
        /// The run has finished with this peer's model.
        final,
        /// The run has continued or ended without this peer.
        behind
    };
    Model model = Model::open;
    /// Whether an operator waits for the program to save, and to call note_saved().
    bool owes_save = false;
};

/// The epochs that the peers of a run share, as in pccl/epochs.h.
struct Epochs {
    std::uint64_t samples = 0;  ///< The number of samples in one epoch.
    std::uint64_t total = 0;    ///< The number of samples in the whole run.
    std::uint64_t batch = 0;
    std::uint64_t seed = 0;
    std::uint64_t length = samples;  ///< The size of the data set, from which an epoch can take fewer samples.
    std::uint64_t order = 0;         ///< A hash of the sampler's output, which peers compare.
    /// The run takes this as SampleAccount::Data::shuffle if this peer is its first member.
    std::uint64_t shuffle = 0;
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
    /// The island to which this process belongs, and the sharding plan (cut) of the model that it expects.
    std::optional<wire::Seat> island = {};
    /// The kind of code that runs the loop. A framework's callback sets Driver::directory only after the join, because its
    /// program chooses the checkpoint.
    std::optional<Driver> driver = {};
    std::optional<Epochs> epochs = {};
    /// With shared epochs, the run may scale the learning rate. Only true is valid.
    std::optional<bool> scales_rate = {};
    /// The batches of one step on one machine, which the run may divide. It needs `scales_rate`.
    std::optional<std::uint64_t> accumulation = {};
    /// The limits for dividing a step's gradient accumulation. The run obeys them from its next plan on.
    std::optional<StepTraits> step_traits = {};
    /// The inner step at which the program ends, or 0 if that is not known. The members use the largest one.
    std::optional<std::uint64_t> run_steps = {};
    /// The amount of data at this peer, which an adaptive schedule uses as its weight. With 0, the samples of its steps are the
    /// weight.
    std::optional<double> data_weight = {};
    /// The inner step at which the run begins if this peer is its first member.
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
    /// An amount that is added to the weight of the peer's next contribution, in `weight_unit` or else in the program's own unit.
    std::optional<double> weight = {};
    std::optional<WeightUnit> weight_unit = {};
    /// The program has spent this time on copies for the trainer, which an adaptive schedule keeps small.
    std::optional<double> cost_s = {};
    /// The optimizer's step has taken this time. It needs shared epochs.
    std::optional<double> update_s = {};
    /// The number of steps for which a gradient lasts in the inner optimizer's momentum. 0 means about ten, and a million gives
    /// plain averages.
    std::optional<std::uint64_t> inner_memory = {};
    /// Whether the program's loss is rising. The factor of a scaled learning rate falls while this is true at any member.
    std::optional<bool> has_rising_loss = {};
    /// The program knows that its learning rate has not jumped at the beginning of this shared epoch.
    std::optional<bool> has_steady_rate = {};
    /// The program has got `shard_position` samples of the shard at this place. With `has_read_shard`, those are all.
    std::optional<std::uint64_t> shard = {};
    std::optional<std::uint64_t> shard_position = {};
    std::optional<bool> has_read_shard = {};
    /// Makes each pass over a stream an epoch. These four are the fields of PassReport, and the last three come together.
    std::optional<std::uint64_t> pass_step_batches = {};
    std::optional<std::uint64_t> pass_extent = {};
    std::optional<bool> has_pass_ended = {};
    std::optional<std::uint64_t> pass_probe = {};
    /// A hash of the first batches of a program that draws its own, below 2^62. A peer with the hash of an earlier member fails.
    std::optional<std::uint64_t> first_batches = {};
    /// The program is about to end its loop early, with finish(true).
    std::optional<StopCause> stop_cause = {};
    /// A save of this inner step has ended. It has succeeded unless the same report has a `save_failure`.
    std::optional<std::uint64_t> saved_step = {};
    std::optional<std::string> save_failure = {};

    static constexpr auto fields() {
        return std::tuple(
            Field{"weight", &StepReport::weight}, Field{"weight_unit", &StepReport::weight_unit},
            Field{"cost_s", &StepReport::cost_s}, Field{"update_s", &StepReport::update_s},
            Field{"inner_memory", &StepReport::inner_memory}, Field{"has_rising_loss", &StepReport::has_rising_loss},
            Field{"has_steady_rate", &StepReport::has_steady_rate}, Field{"shard", &StepReport::shard},
            Field{"shard_position", &StepReport::shard_position}, Field{"has_read_shard", &StepReport::has_read_shard},
            Field{"pass_step_batches", &StepReport::pass_step_batches}, Field{"pass_extent", &StepReport::pass_extent},
            Field{"has_pass_ended", &StepReport::has_pass_ended}, Field{"pass_probe", &StepReport::pass_probe},
            Field{"first_batches", &StepReport::first_batches}, Field{"stop_cause", &StepReport::stop_cause},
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
    bool is_stopped = false;  ///< Another program's early stop has ended the run for this peer.
    /// Identifies the unbroken group of which this peer is a member; see Lineage::founding.
    std::uint64_t founding = 0;
    /// Whether other peers may still be training.
    bool has_trainers = true;
    bool is_finished = false;     ///< The master knows this peer's run as finished.
    std::uint32_t rollbacks = 0;  ///< An operator has rolled the run back this often.
    /// After a join that has failed because of this peer's sharding plan (cut), the plan that the run uses.
    std::string cut;

    static constexpr auto fields() {
        return std::tuple(Field{"record", &RunFacts::record}, Field{"outcome", &RunFacts::outcome},
                          Field{"is_stopped", &RunFacts::is_stopped}, Field{"founding", &RunFacts::founding},
                          Field{"has_trainers", &RunFacts::has_trainers}, Field{"is_finished", &RunFacts::is_finished},
                          Field{"rollbacks", &RunFacts::rollbacks}, Field{"cut", &RunFacts::cut});
    }
};

}  // namespace pccl::train
