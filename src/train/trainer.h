// The common part of all training methods: the parameters, the outer state, the membership in the run, and the actions when this
// peer falls out of the run.
//
// A method adds its actions at each step. One thread at a time may call it, except for interrupt().
#pragma once

#include <algorithm>
#include <atomic>
#include <cstdint>
#include <functional>
#include <limits>
#include <memory>
#include <optional>
#include <set>
#include <string>
#include <thread>
#include <unordered_map>
#include <vector>

#include <pccl/train.h>

#include "base/result.h"
#include "train/average/contribution_summary.h"
#include "train/checkpoint/checkpoints.h"
#include "train/compute/arithmetic.h"
#include "train/life.h"
#include "train/method.h"
#include "train/program/final_values.h"
#include "train/program/program.h"
#include "train/run/collectives.h"
#include "train/run/island_consensus.h"
#include "train/run/lasting_warnings.h"
#include "train/run/leave_deadline.h"
#include "train/run/progress_meter.h"
#include "train/run/run_membership.h"
#include "train/state/frozen.h"
#include "train/state/layout.h"
#include "train/state/outer_state.h"
#include "train/trainer_interface.h"

namespace pccl::train {

/// Adds the time between its construction and its destruction to `total`, in seconds. A stopwatch within another adds nothing
/// more.
class Stopwatch {
public:
    Stopwatch(Clock &clock, double &total) : clock_(clock), total_(total), before_(total), start_(clock.now()) {}
    ~Stopwatch() { total_ = before_ + std::chrono::duration<double>(clock_.now() - start_).count(); }
    Stopwatch(const Stopwatch &) = delete;
    Stopwatch &operator=(const Stopwatch &) = delete;

private:
    Clock &clock_;
    double &total_;
    const double before_;
    const Clock::Time start_;
};

inline Error closed_error() { return {pcclInvalidUsage, "this trainer is closed. Make a new one"}; }

class EpochShare;
struct RateScale;

class Trainer : JoinHooks {
public:
    /// `config` is the result of read_config. Allocates the outer state and fills it from the parameters. The caller
    /// must share the memory of the `frozen` ones.
    static Status make(const pcclTrainerConfig_t &config, std::unique_ptr<Collectives> collectives,
                       std::vector<Parameter> parameters, std::unique_ptr<Trainer> &out, FrozenParameters frozen = {});
    ~Trainer() override { end_reports(); }
    Trainer(const Trainer &) = delete;
    Trainer &operator=(const Trainer &) = delete;

    /// An error can leave the earlier fields of `setup` applied.
    Status set_up(const Setup &setup);
    /// An error leaves the trainer unchanged.
    Status report(const StepReport &report);
    RunFacts run_facts() const;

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
    Status move_by_ranges(const std::vector<std::string> &names, const RangeMover *mover);
    /// With an adaptive schedule: the elements that steps have written since the last call, except in a thaw.
    std::vector<Segment> take_written();
    /// Newcomers fetch only while the program keeps its shared tensors filled. Returns whether some want to.
    virtual bool offer_tensors(bool /*are_filled*/) { return false; }
    /// The program has begun to train the frozen parameter at this place of the catalogue. It thaws after the next average that
    /// begins, with the mean of the members' values.
    Status thaw(std::size_t place);
    /// The local method has no averages, and thaws them now. Does nothing for the others.
    Status thaw_alone();
    const std::vector<Parameter> &parameters() const { return parameters_; }
    /// Only while this peer is not in the run.
    Status set_program(ProgramHooks program);
    /// Returns what this peer received at its last join. It is empty unless the program has a record.
    const Introduction &introduction() const { return introduction_; }
    /// After finish(): see train/program/final_values.h.
    Status make_equal(FinalValues::Values values, std::chrono::milliseconds patience);
    Status join();
    Status step(bool end_round);
    /// With an adaptive schedule: gives the program the run's model without a step. All members get one caller's `attachment`.
    Status synchronize(const std::string &attachment);
    /// After PCCL_TRAINER_RUN_MODEL.
    virtual std::string take_attachment() { return {}; }
    struct Queueing {
        bool queues = false;            ///< if not, the program must wait for its devices before the step
        std::size_t staging_bytes = 0;  ///< the size of the buffer that queueing needs
    };
    /// Until a call with null, a step only queues its work on the parameters, which are then valid on this stream alone.
    /// `buffer` is memory of their device that outlives the trainer. A trainer that was never given one allocates it.
    virtual Queueing queue_on(void * /*stream*/, std::optional<std::span<std::byte>> /*buffer*/) { return {}; }
    /// `last_round`: the inner steps since the last outer step are averaged first.
    Status finish(bool last_round = false);
    /// The program has come to its end without finish().
    void end_without_finish();
    RunRecord record() const { return membership_->record(); }
    /// After finish(), with ProgramHooks::has_further_state: the final model is saved, which finishes the run.
    /// False: the run has continued without this peer meanwhile, and the status shows that it has left.
    bool confirm_end();
    /// After the last save: the run has another final model than this peer's. The trainer can be closed.
    void note_other_end();
    /// After a join() that has found no run to train: the program has loaded the final model, of this inner step.
    void take_final_model(std::uint64_t step);
    /// Aborts everything in flight. The trainer does not use the communicator afterwards, and keeps its state.
    void close();
    Status save(const std::string &path) const;
    /// Waits for the averages in flight, and writes an exact checkpoint.
    Status save_exact(const std::string &path);
    Status load(const std::string &path);
    Status load(const Snapshot &from);
    /// After join(): as save_exact(), to memory. After the end of training it is as save().
    Status snapshot(const SnapshotRoom &room);
    /// A departure discards the inner steps that no average has. It first makes a snapshot with them in this room.
    void set_departure_room(SnapshotRoom room) { departure_room_ = std::move(room); }
    Status outer_parameters(std::size_t index, float *out) const;
    void interrupt();
    /// Fails in the child of a fork, which does not have the outer state.
    Status check_process() const;
    pcclTrainerStatus_t status() const;
    const Life &life() const { return life_; }
    /// True if the next step may read and write the parameters. The step keeps to the last answer.
    bool next_step_is_due();
    /// As next_step_is_due(), without regard to a deadline for leaving the run.
    virtual bool is_due() { return true; }

    // Shared epochs, as in pccl/epochs.h.
    using Places = std::vector<std::pair<std::uint64_t, std::uint64_t>>;  ///< the first place and the count of each range
    /// The most samples for which a member has asked, as of the last average. 0: not known.
    std::uint64_t longest_length() const;
    /// That of the run.
    std::uint64_t shuffle() const;
    Status upcoming_samples(std::uint64_t epoch, std::uint64_t most, Places &out) const;
    /// Leaves the parameters alone. If it gives nothing before the epoch has ended, await_samples() must follow.
    Status take_samples(std::uint64_t epoch, std::uint64_t most, Places &out);
    /// Makes syncs until it has taken samples, the epoch has ended, or this peer must end. At the end of an epoch, all members
    /// get one caller's `attachment` with the model.
    Status await_samples(std::uint64_t epoch, std::uint64_t most, const std::string &attachment, Places &out);
    /// As await_samples(), with the events of this call only.
    Status next_samples(std::uint64_t epoch, std::uint64_t most, Places &out);

    /// While it exists, the program uses the trainer, and no round is made without it (attendance.h). For all functions above
    /// except interrupt().
    class Use {
    public:
        explicit Use(const Trainer &trainer) : trainer_(trainer) { trainer_.begin_use(); }
        ~Use() { trainer_.end_use(); }
        Use(const Use &) = delete;
        Use &operator=(const Use &) = delete;

    private:
        const Trainer &trainer_;
    };

protected:
    Trainer(const pcclTrainerConfig_t &config, std::unique_ptr<Collectives> collectives, std::vector<Parameter> parameters);
    virtual Status open();
    /// Joins the run, for the first time or again.
    virtual Status enter();
    Status connect() override { return collectives_->connect(); }
    std::uint64_t progress() const override { return state_.counters.run.outer_steps; }
    std::uint64_t inner_progress() const override { return agreed_step_.value_or(state_.counters.inner_steps); }
    std::uint64_t length() const override { return run_steps_; }
    bool counts_samples() const override { return epochs_ != nullptr; }
    /// The only member admits the newcomers that are ready, in the middle of its round.
    virtual Status serve_newcomers() { return {}; }
    /// Before a departure: averages the steps that a lone member has kept out of the outer state.
    virtual Status send_held_steps() { return {}; }
    /// As send_held_steps(), without the communicator. It reads the parameters.
    virtual void keep_held_steps() {}
    /// Makes the outer state complete, and keeps background work from changing it until the next step.
    virtual void settle_state() {}
    /// The run seems to be faster without this peer.
    virtual bool must_rest() const { return false; }
    /// Leaves the run, and blocks until this peer is in it again.
    virtual Status rest_and_return() { return {}; }
    /// A shared tensor has a new address.
    virtual void on_relocated(const std::string & /*name*/, void * /*data*/) {}

    /// Takes StepReport::cost_s.
    virtual void add_cost(double /*seconds*/) {}
    /// Whether the program may end a round itself.
    virtual Status check_end_of_round() const;
    /// Called after each inner step. After is_cut_off(), this peer is out of the run.
    virtual Status advance(bool end_round) = 0;
    /// Called after members have agreed on the state, when this peer joined or when others were admitted.
    virtual Status on_synchronized(const SyncResult &result) = 0;
    /// Discards everything in flight: this peer is out of the run.
    virtual void abandon() = 0;
    /// Called after the last step: applies the averages in flight.
    virtual Status conclude() = 0;
    /// As conclude(), after an average of the inner steps that no average contains yet.
    virtual Status conclude_with_last_round() = 0;
    /// The method's part of synchronize().
    virtual Status show_model(const std::string & /*attachment*/) { return {}; }
    /// The method's part of await_samples().
    virtual Status sync_for_samples(const std::string & /*attachment*/) { return {}; }
    /// The program asks for its first samples of an epoch.
    virtual void on_epoch_begins() {}
    /// Ends all background work and all use of the communicator.
    virtual void stop() = 0;
    /// Adds the method's parts to an exact checkpoint. It must not change the course of training.
    virtual Status keep(OwnState &own) = 0;
    /// Whether the method's parts of an exact checkpoint have valid sizes and indices. Each part can be missing.
    virtual bool fits(const OwnState &own) const = 0;
    /// Prepares the counters of an exact checkpoint for the synchronization in which this peer joins.
    virtual void offer(const OwnState &own) = 0;
    /// Whether members hold the same parameters and counters. If not, only newcomers receive them.
    virtual bool members_agree() const { return true; }
    /// Adds the tensors of the shared state other than parameters, momentum and counters.
    virtual void add_shared(std::vector<pcclTensorInfo_t> &) {}
    /// Called first in a step and at the end of training. Returns when all programs of the island make this call.
    virtual Status attend() { return {}; }
    /// is_due() for the step that attend() has begun. The answer is the same in all processes of an island.
    virtual bool is_known_due() const { return true; }
    /// False if an operator's request to leave has to wait for the end of the round.
    virtual bool may_depart() const { return true; }
    /// The inner steps until the next outer step, including the one that makes it.
    virtual std::uint64_t steps_to_outer_step() const { return 1; }
    virtual double most_seconds_to_outer_step() const { return std::numeric_limits<double>::infinity(); }
    /// True while a round is made that leaves the program's parameters alone.
    virtual bool is_absent() const { return false; }
    /// True while a round is made outside the program's calls. The program may be changing the shared tensors.
    virtual bool stands_in() const { return false; }
    /// False: the next synchronization leaves out the program's shared tensors.
    virtual bool offers_program_tensors() const { return true; }
    /// Makes room for the messages of the method and of make_equal().
    virtual Status open_mailbox() { return {}; }
    virtual void begin_use() const {}
    virtual void end_use() const {}

    /// Parameters thaw. The method ends its use of the buffers, calls `grow`, and moves its own buffers from the state `before`.
    virtual Status regrow(const std::function<Status(OuterState &before, Growth &growth)> &grow) = 0;

    // In trainer_thaw.cc.
    bool wants_thaw() const {
        return std::ranges::any_of(frozen_, [](const auto &entry) { return entry.second.is_wanted; });
    }
    /// An average has left this peer out, so its steps on parameters that have not thawed are of no use either.
    void spoil_wanted();
    /// A ThawVote for each entry of the catalogue. `with_wanted`: the parameters that the program has begun to train count.
    std::vector<std::uint64_t> thaw_votes(ThawVote for_trained, bool with_wanted) const;
    /// Thaws the parameters for which these votes decide, with this peer's values. `added` gets their segments.
    Status thaw_here(std::span<const std::uint64_t> votes, std::vector<Segment> *added = nullptr);
    /// All members call this, while no average is in flight and no program is late. They thaw what any of them trains.
    Status thaw_together(std::vector<Segment> &added);
    /// Copies the earlier elements of a flat buffer, if the method has it.
    void carry_over(const Growth &growth, const float *from, float *to);
    const FrozenParameters &frozen() const { return frozen_; }

    /// Makes a round on another thread than the program's. Its events are reported by the program's next step.
    Status without_program(const std::function<Status()> &round);
    bool joins_again_after(const Status &outcome) const { return is_cut_off(outcome) && config_.rejoin_ms != 0 && !interrupted_; }
    bool shares_tensors() const { return !shared_.empty(); }
    std::span<const pcclTensorInfo_t> shared_tensors() const { return shared_; }
    /// The settings and the model, as peers compare them.
    std::string definition() const { return description_ + definition_.back(); }

    /// The text that names an element of a fragment that is not finite, for logs.
    std::string words_of(const Fragment &fragment, std::size_t element) const;
    /// Counts a contribution or an average that was not finite, and logs `words`. `peer` is 0 if only the average was not finite.
    void note_not_finite(std::uint64_t peer, std::size_t parameter, const std::string &words);
    /// For a condition that can recur in every round. `peer` is its cause, or 0.
    void warn(const char *condition, std::uint64_t peer, const std::string &words) {
        warnings_.warn(collectives_->clock().now(), condition + std::to_string(peer), words);
    }

    /// Counts a synchronization and acts on its effects.
    Status record_sync(const SyncResult &result);
    /// Records the present number of members.
    void set_world_size(std::uint32_t world);
    /// Writes a fragment of the outer parameters, or of `from`, to the caller's tensors. They are left alone in a round without
    /// the program.
    void publish(const Fragment &fragment, const float *from = nullptr);
    void publish_all();
    void show_phase(TrainingReport::Phase phase);

    pcclTrainerConfig_t config_;
    const MethodTraits &method_;
    std::unique_ptr<Collectives> collectives_;
    std::vector<Parameter> parameters_;
    Layout layout_;
    device::Place place_;  ///< of the outer state
    OuterState state_;
    std::unique_ptr<Arithmetic> arithmetic_;  ///< of the thread that calls the trainer
    std::atomic<bool> interrupted_{false};
    IslandConsensus consensus_;
    Safeguard safeguard_;
    std::unique_ptr<RunMembership> membership_;
    pcclTrainerStatus_t status_{};
    mutable ProgressMeter meter_;
    std::shared_ptr<EpochShare> epochs_;  ///< or NULL
    double weight_ = 0.0;                 ///< sum of the caller's weights since the last contribution
    bool weight_given_ = false;
    WeightUnit weight_unit_ = WeightUnit::batches;
    enum class Ending : std::uint8_t {
        open,
        stops_run,
        is_stopped,
        halts_run,
        is_halted,
        is_signalled,
        is_unconfirmed,
        is_left_behind
    };
    std::uint64_t steps_made_ = 0;               ///< by this program, including those outside the run
    std::uint64_t run_steps_ = 0;                ///< 0: not known
    std::uint64_t steps_at_entry_ = 0;           ///< `steps_made_` when it last entered the run
    std::atomic<Ending> ending_ = Ending::open;  ///< note_finished() reads it during a round without the program

    Stop own_stop() const {
        return ending_ == Ending::stops_run ? Stop::finishes : ending_ == Ending::halts_run ? Stop::halts : Stop::none;
    }
    /// The order to end that all members have learnt from one average.
    RunOrder common_order() const { return RunOrder::of_word(common_word_); }
    std::atomic<std::uint64_t> common_word_ = 0;
    /// While members that are at different inner steps regroup: the step that they all offer.
    std::optional<std::uint64_t> agreed_step_;
    Setup setup_{.driver = Driver::program};  ///< Each field has the last value that the program has given it.
    StepReport reported_;                     ///< Each field has the last value that the program has reported.
    double data_weight() const { return setup_.data_weight.value_or(0.0); }
    bool scales_rate() const { return setup_.scales_rate.value_or(false); }
    RateScale rate_scale() const;
    std::set<std::size_t> written_;    ///< fragments, by their first element
    std::uint32_t missed_events_ = 0;  ///< PCCL_TRAINER_* flags of rounds made without the program

private:
    std::vector<pcclTensorInfo_t> shared_state();
    void take_parameters() const;
    bool trains_locally() const { return method_.is_local() && life_.trains(); }
    Status check_place(const Parameter &parameter) const;
    std::string not_finite_in_state() const;
    Status leave(Status outcome);
    Status start_at(std::uint64_t inner_steps);
    Status make_step(bool end_round);
    Status end_step(Status outcome, RunOrder order, bool within_round);
    void show_progress(bool by_program = true) const;
    void end_reports();
    Status end_training(bool last_round = false);
    Status check_parts_agree();
    Status join_guarded(SyncResult &result, bool usable);
    Result<bool> restore_own_state() override;

    Status allocate(const std::vector<Parameter> &parameters, Layout &layout, OuterState &state) const;
    void index_parameters();
    Status guard_state();

    // In trainer_thaw.cc.
    Status set_optional(OptionalParameters optional);
    Status match_parameters(Standing standing) override;
    Status grow(std::span<const std::uint64_t> votes, bool drops_optional, OuterState &before, Growth &growth);
    void unshare_thawed(std::span<const std::uint64_t> votes);
    Status add_up(const std::vector<float> &own, std::vector<float> &sum);
    Status average_in_place(float *values, std::size_t count, bool counts);

    // In trainer_program.cc.
    Needs needs() const override;
    std::optional<bool> is_behind_directory(bool would_lead) override;
    DirectoryFacts directory() const override { return setup_.directory.value_or(DirectoryFacts{}); }
    void take_shared_state() override;
    void prepare_tensors() const;
    Status introduce_peers(bool newcomer);

    // In trainer_checkpoints.cc.
    void update_for_reading() const;
    Status write(const std::string &path, const OwnState *own) const;
    template <class Source> Status load_from(const Source &source);
    Status complete_own(OwnState &own) const;
    Status copy_to(const SnapshotRoom &room, bool is_exact);
    void snapshot_before_departure();
    Status prepare_resumption(const OwnState &own, OwnState &unequal, std::uint64_t &digest);
    Status complete_resumption(const OwnState &own, const OwnState &unequal);
    Status rebuild_outer_state();
    Status keep_wanted(OwnState &own) const;
    Status resume_wanted(const OwnState &own);

    // In trainer_epochs.cc.
    Status share_epochs(const Epochs &epochs);
    Status divide_accumulation(std::uint64_t batches);
    Status check_shares_epochs() const;
    bool has_ended(std::uint64_t epoch) const;
    Status sync_while_waiting(const std::string &attachment);
    void add_epoch_status(pcclTrainerStatus_t &status) const;
    void add_account(std::vector<pcclTensorInfo_t> &tensors);
    Status accept_shared_state() override;
    void keep_account(OwnState &own) const;
    Status read_account(const OwnState &own, std::vector<std::uint64_t> &words) const;

    // In trainer_rejoin.cc.
    void look_at_membership();
    Status advance_or_rejoin(bool end_round, bool is_due);
    Status rejoin(const Status &cause, bool patient);

    // In trainer_departure.cc.
    void watch_deadline();
    Status agree_to_watch_deadline();
    bool would_miss_deadline() const { return deadline_.comes_before(steps_to_outer_step(), most_seconds_to_outer_step()); }
    void look_at_deadline();
    bool stays_for_newcomers();
    Status publish_after_departure();
    Status ask_island_about_deadline();
    Status depart(bool within_round);
    Status depart_at_deadline(bool may_write);
    Status depart_alone(bool may_write, const std::string &why);
    void note_left_behind();
    /// Shows in the status that this peer has left, and tells pccl-run whether its run is unfinished.
    void show_departure();
    Status depart_if_over(Status outcome, bool may_write);

    // In trainer_ending.cc.
    void stop_for(StopCause cause);
    Outcome outcome() const;
    void note_saved(std::uint64_t inner_steps, const std::string &failure) const;
    RunOrder next_order() const;
    Status obey(const RunOrder &order);
    Status finish_training(bool last_round);
    RunState state_after_loop() const;
    void note_finished();
    Status end_loop(bool last_round);
    Status check_end();
    void give_up_end();
    Status end_without_joining(const Error &why);

    enum class NextStep : std::uint8_t {
        undecided,
        rests,   ///< the program has learnt that it leaves the parameters alone
        claims,  ///< it tries to join the run again
        leaves   ///< it leaves the run, in all processes of an island
    };

    std::string description_, state_file_;
    std::vector<std::string> lines_;             ///< that describe the model
    std::vector<std::string> definition_;        ///< names of the shared state
    PackedCounters shared_counters_{};           ///< during a synchronization
    std::vector<std::uint64_t> shared_account_;  ///< as `shared_counters_`
    pcclReduceOptions_t reduce_{};
    std::vector<pcclTensorInfo_t> shared_;  ///< the caller's tensors; shared_names_ owns their names
    std::unordered_map<std::string, std::size_t> shared_names_, parameter_names_;  ///< with their indices
    std::size_t shared_name_bytes_ = 0;                                            ///< of `shared_` in an offer
    std::vector<Segment> segments_;                                                ///< of all fragments, by parameter
    FrozenParameters frozen_;
    OptionalParameters optional_;
    ProgramHooks program_;
    SnapshotRoom departure_room_;
    Introduction introduction_;
    std::optional<std::uint64_t> stream_;  ///< from the first join on, if the program has a record
    std::uint64_t step_before_join_ = 0;
    std::optional<std::uint64_t> final_step_;  ///< from take_final_model()
    FinalValues final_values_{*collectives_, interrupted_};
    Life life_;
    LastingWarnings warnings_;
    TrainingReport::Phase last_phase_ = TrainingReport::Phase::none;  ///< for the status, when the trainer closes
    Checkpoints checkpoints_{config_, parameters_, layout_, place_, state_};
    std::uint64_t loaded_until_ = 0;  ///< the local method reports the loaded parameters before this inner step
    std::atomic<bool> busy_{false};   ///< a call that may block is running
    std::atomic<std::thread::id> busy_thread_;
    Status in_run_;           ///< or why this peer makes inner steps outside the run
    Clock::Time next_claim_;  ///< while it does
    NextStep next_step_ = NextStep::undecided;
    std::uint64_t steps_to_question_ = 0;  ///< of an island about its deadline; 0: none of its processes can have one
    LeaveDeadline deadline_;               ///< last, because its thread uses the other members

    friend class Busy;
};

/// While it exists, a call is running that interrupt() can end.
class Busy {
public:
    explicit Busy(Trainer &trainer, const char *waits_for = "the other members' part of an average")
        : trainer_(trainer), wait_(trainer.collectives_->open_wait(waits_for, OpenWaits::Progress::bytes)) {
        trainer_.busy_thread_ = std::this_thread::get_id();
        trainer_.busy_ = true;
    }
    ~Busy() { trainer_.busy_ = false; }
    Busy(const Busy &) = delete;
    Busy &operator=(const Busy &) = delete;

private:
    Trainer &trainer_;
    const OpenWait wait_;
};

}  // namespace pccl::train
