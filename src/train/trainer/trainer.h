// A trainer: the calls that a program makes, for the C interface and for Python.
//
// It owns the objects of train/core, its Method, and the parts of this folder, and passes most calls on to one of them. Each gets
// references to the objects that it uses, and none knows the Trainer. One thread at a time may call it, except for interrupt().
#pragma once

#include <chrono>
#include <cstdint>
#include <memory>
#include <optional>
#include <span>
#include <string>
#include <utility>
#include <vector>

#include <pccl/train.h>

#include "train/methods/method.h"
#include "train/settings/owned_config.h"
#include "train/trainer/checkpointer.h"
#include "train/trainer/deadline_watch.h"
#include "train/trainer/departure.h"
#include "train/trainer/ending.h"
#include "train/trainer/membership.h"
#include "train/trainer/sampling.h"
#include "train/trainer/shared_state.h"
#include "train/trainer/stepper.h"

namespace pccl::train {

class Trainer final {
public:
    /// `config` is the result of read_config. Allocates the outer state and fills it from the parameters. The caller
    /// must share the memory of the `frozen` ones.
    static Status make(const pcclTrainerConfig_t &config, std::unique_ptr<Collectives> collectives,
                       std::vector<Parameter> parameters, std::unique_ptr<Trainer> &out, FrozenParameters frozen = {});
    ~Trainer();
    Trainer(const Trainer &) = delete;
    Trainer &operator=(const Trainer &) = delete;

    // ---- The program describes itself and its tensors.

    /// An error can leave the earlier fields of `setup` applied.
    Status set_up(const Setup &setup);
    /// An error leaves the trainer unchanged.
    Status report(const StepReport &report);
    /// Fails while this peer is in the run.
    Status set_program(ProgramHooks program);
    Status share(const pcclTensorInfo_t *tensors, std::size_t count);
    /// Replaces the lines that describe the model.
    Status define(const char *const *lines, std::size_t count);
    /// The elements at a new address.
    struct Extent {
        pcclDataType_t type = pcclFloat;
        std::size_t count = 0;
    };
    /// The tensor of this name, a parameter or a shared tensor, has the address `data` from now on. A parameter also has the type
    /// of `extent`, if that is given. An extent of another size than the tensor's is refused.
    Status relocate(const std::string &name, void *data, std::optional<Extent> extent = std::nullopt);
    /// With an adaptive schedule: `mover` has the values of exactly these parameters from now on, and must outlive the trainer.
    Status move_by_ranges(const std::vector<std::string> &names, const RangeMover *mover) {
        return model_.move_by_ranges(names, mover);
    }
    /// With an adaptive schedule: the elements that steps have written since the last call, except in a thaw.
    std::vector<Segment> take_written() { return model_.take_written(); }
    /// Newcomers fetch only while the program keeps its shared tensors filled. Returns whether some want to.
    bool offer_tensors(bool are_filled) { return method_->offer_tensors(are_filled); }
    /// The program has begun to train the frozen parameter at this place of the catalogue. It thaws after the next average that
    /// begins, with the mean of the members' values.
    Status thaw(std::size_t place) { return thawer_.want(place); }
    /// The local method has no averages, and thaws them now. Does nothing for the others.
    Status thaw_alone();

    // ---- Training

    Status join();
    /// Returns whether the next step may read and write the parameters. The step keeps to the last answer.
    bool next_step_is_due() { return stepper_.next_step_is_due(); }
    /// Returns next_step_is_due() without regard to a deadline for leaving the run, or to a return to it.
    bool is_due() { return method_->is_due(); }
    Status step(bool end_round) { return stepper_.step(end_round); }
    /// With an adaptive schedule: gives the program the run's model without a step. All members get one caller's `attachment`.
    Status synchronize(const std::string &attachment) { return stepper_.synchronize(attachment); }
    /// Returns the attachment of the model, after PCCL_TRAINER_RUN_MODEL.
    std::string take_attachment() { return method_->take_attachment(); }
    /// Until a call with null, a step only queues its work on the parameters, which are then valid on this stream alone.
    /// `buffer` is memory of their device that outlives the trainer. A trainer that was never given one allocates it.
    Queueing queue_on(void *stream, std::optional<std::span<std::byte>> buffer) {
        return method_->queue_on(life_.trains() ? stream : nullptr, buffer);
    }
    /// Returns the calls for the samples of shared epochs.
    Sampling &sampling() { return sampling_; }
    const Sampling &sampling() const { return sampling_; }
    void interrupt() { interrupts_.interrupt(); }

    // ---- The end

    /// With `last_round`, the inner steps since the last outer step are averaged first.
    Status finish(bool last_round = false) { return ending_.finish(last_round); }
    /// The program has come to its end without finish().
    void end_without_finish() { ending_.end_without_finish(); }
    /// After finish(): see train/program/final_values.h.
    Status make_equal(FinalValues::Values values, std::chrono::milliseconds patience);
    /// After finish(), with ProgramHooks::has_further_state: the final model is saved, which finishes the run.
    /// False: the run has continued without this peer meanwhile, and the status shows that it has left.
    bool confirm_end() { return ending_.confirm_end(); }
    /// After the last save: the run has another final model than this peer's. The trainer can be closed.
    void note_other_end() { ending_.note_other_end(); }
    /// After a join() that has found no run to train: the program has loaded the final model, of this inner step.
    void take_final_model(std::uint64_t step) { ending_.take_final_model(step); }
    /// Aborts everything in flight. The trainer does not use the communicator afterwards, and keeps its state.
    void close();

    // ---- Checkpoints, as Checkpointer describes them

    Status save(const std::string &path) const { return checkpointer_.save(path); }
    Status save_exact(const std::string &path) { return checkpointer_.save_exact(path); }
    Status load(const std::string &path) { return checkpointer_.load(path); }
    Status load(const Snapshot &from) { return checkpointer_.load(from); }
    Status snapshot(const SnapshotRoom &room, SnapshotRest *rest = nullptr) { return checkpointer_.snapshot(room, rest); }
    /// A departure discards the inner steps that no average has. It first makes a snapshot with them in this room.
    void set_departure_room(SnapshotRoom room) { checkpointer_.set_departure_room(std::move(room)); }
    Status outer_parameters(std::size_t index, float *out) const { return checkpointer_.outer_parameters(index, out); }

    // ---- Facts

    pcclTrainerStatus_t status() const { return reporter_.current_status(); }
    RunFacts run_facts() const;
    RunRecord record() const { return run_.record(); }
    /// Returns what this peer received at its last join. It is empty unless the program has a record.
    const Introduction &introduction() const { return membership_.introduction(); }
    const std::vector<Parameter> &parameters() const { return model_.parameters(); }
    const Model &model() const { return model_; }
    const SharedEpochs &epochs() const { return epochs_; }
    const Life &life() const { return life_; }
    const Method &method() const { return *method_; }
    /// Fails in the child of a fork, which does not have the outer state.
    Status check_process() const;

    /// While it exists, the program uses the trainer, and no round is made without it (attendance.h). It must surround all calls
    /// above except interrupt().
    class Use {
    public:
        explicit Use(const Trainer &trainer) : method_(trainer.method()) { method_.begin_use(); }
        ~Use() { method_.end_use(); }
        Use(const Use &) = delete;
        Use &operator=(const Use &) = delete;

    private:
        const StepHooks &method_;
    };

private:
    Trainer(const pcclTrainerConfig_t &config, std::unique_ptr<Collectives> collectives, std::vector<Parameter> parameters,
            FrozenParameters frozen);
    std::unique_ptr<Method> make_method();
    Status start_at(std::uint64_t inner_steps);
    Status share_epochs(const Epochs &epochs);
    Status divide_accumulation(std::uint64_t batches);

    // Each object uses only objects above it, except that four of them call the method back. The constructor connects them.
    const OwnedConfig owned_config_;
    const pcclTrainerConfig_t &config_ = owned_config_.values();
    const MethodTraits &traits_ = traits_of(config_);
    const std::unique_ptr<Collectives> collectives_;
    Interrupts interrupts_;
    IslandConsensus consensus_;
    Life life_;
    ProgramFacts program_;
    StopState stop_;
    Participation participation_;
    SharedEpochs epochs_;
    Model model_;
    ModelDefinition definition_;
    SharedTensors tensors_;
    Safeguard safeguard_;
    RunMembership run_;
    FinalValues final_values_;
    Checkpoints checkpoints_;
    Reporter reporter_;
    Thawer thawer_;
    SharedState shared_state_;
    Checkpointer checkpointer_;
    Membership membership_;
    std::unique_ptr<Method> method_;
    DeadlineWatch deadline_;
    Departure departure_;
    Ending ending_;
    Stepper stepper_;
    Sampling sampling_;
};

}  // namespace pccl::train
