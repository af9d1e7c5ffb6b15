// See train/trainer.h.
#include "train/trainer.h"

#include <xxhash.h>

#include <algorithm>
#include <chrono>
#include <cmath>
#include <cstdint>
#include <cstring>
#include <span>
#include <thread>
#include <utility>

#include <pccl/extend.h>

#include "api/trainer_calls.h"
#include "base/arguments.h"
#include "base/float_mode.h"
#include "base/resources.h"
#include "base/trainer_tags.h"
#include "device/copy.h"
#include "train/average/averager.h"
#include "train/config.h"
#include "train/definition.h"
#include "train/epochs/epoch_share.h"
#include "train/memory_need.h"
#include "train/simd/vector.h"
#include "train/state/parameter_access.h"

namespace pccl::train {

Trainer::Trainer(const pcclTrainerConfig_t &config, std::unique_ptr<Collectives> collectives, std::vector<Parameter> parameters)
    : config_(config), method_(traits_of(config_)), collectives_(std::move(collectives)), parameters_(std::move(parameters)),
      consensus_(config.island_consensus, config.agree_context) {
    if (!consensus_.is_single_process()) config_.rejoin_ms = 0;  // an island rejoins as a whole
    description_ = describe(config_);
    definition_ = definition_names(lines_of(parameters_), parameters_);
    if (config_.state_file) state_file_ = config_.state_file;
    config_.state_file = nullptr;
    config_.uncorrected = nullptr;  // the method has a copy
    status_.non_finite_tensor = SIZE_MAX;
    RunMembershipOptions options;
    options.min_peers = config_.min_peers;
    options.rejoin = std::chrono::milliseconds(config_.rejoin_ms);
    options.optimize_topology = config_.optimize_topology;
    options.barrier_tag = trainer_tags::kBarrier;
    if (config_.name && *config_.name) options.name = XXH3_64bits(config_.name, std::strlen(config_.name));
    config_.name = nullptr;  // the description has it
    options.founder_leads = method_.is_gossip();
    membership_ = std::make_unique<RunMembership>(
        *collectives_, consensus_, interrupted_, options, [this] { return shared_state(); }, static_cast<JoinHooks &>(*this),
        safeguard_);
}

Status Trainer::open() {
    if (config_.outer_state_device == pcclDeviceCuda) {
        place_ = parameters_.front().place;
        if (place_.host())
            return invalid(
                "`outer_state_device` is pcclDeviceCuda, and the parameters are in host memory. Use pcclDeviceCpu, or move "
                "them to a device");
    }
    if (config_.reduce) {  // the caller's options need not outlive this call
        pcclReduceOptionsInit(&reduce_);
        std::memcpy(&reduce_, config_.reduce, std::min(config_.reduce->struct_size, sizeof reduce_));
        reduce_.struct_size = sizeof reduce_;
        config_.reduce = &reduce_;
    }
    auto arithmetic = make_arithmetic(place_, parameters_, config_.stream);
    if (!arithmetic) return arithmetic.error();
    arithmetic_ = std::move(*arithmetic);
    PCCL_TRY(allocate(parameters_, layout_, state_));
    index_parameters();
    take_parameters();
    return arithmetic_->wait();
}

/// Makes an outer state of zeros. If frozen parameters leave too few tensors for the fragments, the tensors are cut.
Status Trainer::allocate(const std::vector<Parameter> &parameters, Layout &layout, OuterState &state) const {
    const std::uint32_t fragments = fragments_for(config_, parameters);
    const bool cuts = parameters.size() < fragments && fragments <= parameters_.size() + frozen_.size();
    PCCL_TRY(make_layout(parameters, cuts ? pcclFragmentsEven : config_.fragment_pattern, fragments, layout));
    for (const Parameter &parameter : parameters)
        PCCL_TRY(check_place(parameter));
    const Buffers buffers = buffers_of(config_);
    const bool allocates = place_.host() && state_file_.empty() && !config_.state_buffer;
    if (const auto available = allocates ? available_memory() : std::nullopt)
        PCCL_TRY(check_fit(config_, layout, are_on_host(parameters), *available));
    PCCL_TRY(state.open(config_, state_file_, layout, buffers, place_));
    state.keeps_survey =
        place_.host() && buffers.average && !config_.sharded && state.size * sizeof(float) >= collectives_->large_state_bytes();
    if (!place_.host()) arithmetic_->zero(state.parameters, OuterState::bytes(layout, buffers) / sizeof(float));
    return {};
}

void Trainer::index_parameters() {
    parameter_names_.clear();
    for (std::size_t i = 0; i < parameters_.size(); ++i)
        parameter_names_[parameters_[i].name] = i;
    segments_.clear();
    for (const Fragment &fragment : layout_.fragments)
        segments_.insert(segments_.end(), fragment.segments.begin(), fragment.segments.end());
    std::ranges::stable_sort(segments_, {}, &Segment::parameter);
}

/// A device that holds the outer state computes with the parameters at their addresses.
Status Trainer::check_place(const Parameter &parameter) const {
    if (place_.host() || parameter.place == place_) return {};
    return invalid(
        "'" + parameter.name + "' is not on device " + std::to_string(place_.device) +
        ", which holds the outer state. Move all parameters to one device, or set `outer_state_device` to pcclDeviceCpu");
}

void Trainer::take_parameters() const {
    state_.forget_survey();
    for (const Fragment &fragment : layout_.fragments)
        arithmetic_->load(fragment, state_.parameters);
}

Status Trainer::join() {
    const FloatMode mode;  // for values that must be equal at all peers: norms, penalties, averages of weights
    if (life_.is_closed()) return closed_error();
    if (life_.trains()) return Error{pcclInvalidUsage, "the trainer has joined already"};
    for (const Parameter &parameter : parameters_)
        PCCL_TRY(check_place(parameter));
    if (!epochs_ && !method_.is_local() && checkpoints_.exact() && checkpoints_.exact()->has("samples"))
        return invalid(
            "the loaded checkpoint is of a run that shares its epochs. Call pcclTrainerShareEpochs before you load it");
    deadline_.stop();
    const bool has_failed = life_.phase() == Phase::failed;
    const bool resumes = setup_.driver == Driver::directory && !life_.has_joined();
    membership_->set_intent(has_failed ? Intent::returns : resumes ? Intent::resumes : Intent::starts);
    life_.begin_join();
    last_phase_ = TrainingReport::Phase::none;
    in_run_ = {};
    ending_ = Ending::open;
    interrupted_ = false;
    status_.events = 0;
    if (method_.is_local()) {
        life_.enter();
        checkpoints_.forget();
        return {};
    }
    const Busy busy(*this, "its admission, and the run's state");
    if (life_.has_joined())
        abandon();
    else if (!checkpoints_.is_loaded())
        take_parameters();  // the caller may have changed them since the trainer was made
    // After a failed step the members are in their round, and admit this peer only as a newcomer.
    if (has_failed && consensus_.is_single_process() && collectives_->connected()) PCCL_TRY(collectives_->disconnect());
    consensus_.begin();
    watch_deadline();
    Status outcome = enter();
    membership_->set_intent(Intent::returns);
    if (resumes && !outcome && outcome.error().reason == ErrorReason::run_finished) return end_without_joining(outcome.error());
    if (outcome) outcome = agree_to_watch_deadline();
    outcome = leave(consensus_.conclude(std::move(outcome)));
    if (outcome) return outcome;
    deadline_.stop();
    // Not before the consensus: the master would remove the other processes of an island, which would try to connect again.
    if (outcome.error().reason == ErrorReason::run_finished) PCCL_TRY(collectives_->disconnect());
    if (!deadline_.has_passed()) return outcome;
    return Error{pcclInvalidUsage, "this peer has not joined the run, because its machine goes away. End the program"};
}

/// Each group of an island elects its part of the model by itself.
Status Trainer::check_parts_agree() {
    const std::uint64_t own = state_.counters.inner_steps;
    std::uint64_t least = own + 1, most = own;
    PCCL_TRY(consensus_.smallest(IslandConsensus::Topic::step, least));
    PCCL_TRY(consensus_.largest(IslandConsensus::Topic::step, most));
    if (least == most + 1) return {};
    return Error{pcclInvalidUsage, "the parts of this island's model do not belong together: this process has inner step " +
                                       std::to_string(own) + ", and another has " +
                                       std::to_string(own == most ? least - 1 : most) +
                                       ". They have loaded different checkpoints, or the last member was lost while they joined. "
                                       "Start all processes again, with the parts of one checkpoint or with none"};
}

/// The text that names the first tensor of the outer state that is not finite; empty if all are finite.
std::string Trainer::not_finite_in_state() const {
    for (const Fragment &fragment : layout_.fragments) {
        for (const float *buffer : {state_.parameters, state_.momentum}) {
            const std::size_t first =
                buffer ? arithmetic_->first_not_finite(buffer + fragment.first, fragment.count) : fragment.count;
            if (first != fragment.count)
                return (buffer == state_.momentum ? "the outer momentum of " : "") + words_of(fragment, first);
        }
    }
    return "";
}

Status Trainer::enter() {
    const Stopwatch blocked(collectives_->clock(), status_.blocked_s);
    show_phase(TrainingReport::Phase::joining);
    const std::string unusable = not_finite_in_state();
    PCCL_TRY(arithmetic_->wait());
    if (!unusable.empty()) {
        pcclLogWarning(
            (unusable + " is infinite or not a number. This peer receives the run's state and does not send its own").c_str());
    }
    prepare_tensors();
    step_before_join_ = state_.counters.inner_steps;
    const Lineage loaded = membership_->lineage();
    OwnState unequal;
    std::uint64_t offered = 0;
    if (const OwnState *exact = checkpoints_.exact()) PCCL_TRY(prepare_resumption(*exact, unequal, offered));
    SyncResult result;
    Status outcome = join_guarded(result, unusable.empty());
    if (outcome.code() == pcclNoSharedStateAvailable && !unusable.empty()) {
        return invalid("no member has finite initial parameters: at this peer " + unusable +
                       " is infinite or not a number. Initialize the parameters, or load another checkpoint");
    }
    if (outcome.code() == pcclInvalidUsage) return explain_refusal(outcome.error(), shared_state());
    PCCL_TRY(outcome);
    life_.enter();
    common_word_ = 0;
    steps_at_entry_ = steps_made_;
    meter_.joined(collectives_->clock().now(), status(), layout_.fragments.size());
    const bool is_own_run = loaded.id == membership_->lineage().id && loaded.rollbacks == membership_->lineage().rollbacks;
    if (checkpoints_.is_loaded() && (is_own_run || !result.received) && step_before_join_ <= inner_progress())
        meter_.checkpoint(collectives_->clock().now(), TrainingReport::Checkpoint::loaded, step_before_join_);
    show_progress();
    result.resumed = checkpoints_.is_loaded() && !result.received;
    const std::optional<OwnState> own = checkpoints_.forget();
    if (own) {  // received bytes prove nothing here: the first peers of a run also exchange tensors that may differ
        result.resumed = arithmetic_->digest(state_, state_.counters) == offered;
        result.own = result.resumed ? &*own : nullptr;
    }
    PCCL_TRY(record_sync(result));
    PCCL_TRY(result.own ? complete_resumption(*result.own, unequal) : arithmetic_->wait());
    return check_parts_agree();
}

Status Trainer::guard_state() {
    std::vector<Safeguard::Tensor> tensors;
    for (const pcclTensorInfo_t &shared : shared_) {
        PCCL_TRY(device::wait_for(shared.data, config_.stream));
        tensors.push_back({shared.name, shared.data, api::bytes_of(shared), shared.allow_content_inequality});
    }
    safeguard_.end();  // after an exception in the last join, or after parameters have thawed
    safeguard_.begin(state_, std::move(tensors), collectives_->large_state_bytes(),
                     [this] { return !life_.has_joined() && (!checkpoints_.is_loaded() || checkpoints_.can_reload()); });
    return {};
}

/// Leaves the run's state after success, and this peer's own after a failure.
Status Trainer::join_guarded(SyncResult &result, bool usable) {
    const StateClaim own = membership_->joining_claim();
    PCCL_TRY(guard_state());
    const Status outcome = membership_->join(result, usable);
    const Result<bool> restored = outcome ? false : restore_own_state();
    safeguard_.end();
    if (!restored) return restored.error();
    if (const std::string torn = safeguard_.torn(); !torn.empty())
        pcclLogWarning(("the join has failed after it had overwritten " + torn + " with values of the run").c_str());
    const bool is_foreign = own.lineage.id != membership_->lineage().id;
    // With shared epochs, a state with the run's samples is not newer, even if it has counted more averages.
    const bool has_more_averages = own.outer_steps > progress() && (!epochs_ || own.inner_steps != inner_progress());
    const bool is_further =
        has_more_averages || (own.inner_steps > inner_progress() && (is_foreign || own.outer_steps == progress()));
    const bool is_kept = setup_.driver == Driver::directory;
    if (outcome && !is_kept && is_foreign && life_.has_joined()) checkpoints_.keep_superseded(own.lineage.id, own.outer_steps);
    if (outcome && !is_foreign && own.lineage.rollbacks < membership_->lineage().rollbacks) {
        const std::string file = checkpoints_.is_loaded() && !is_kept ? ". " + checkpoints_.keep_displaced(own.outer_steps) : "";
        pcclLogWarning(("an operator has rolled the run back, so this peer continues at " + text_of(inner_progress()) +
                        ". Its own state of " + text_of(own.inner_steps) + " is from before the run's last roll-back" + file)
                           .c_str());
    } else if (outcome && checkpoints_.is_loaded() && (is_further || (is_foreign && own.standing == Standing::loaded))) {
        pcclLogWarning(
            ("the run's state (" + lineage_text(membership_->lineage().id) + ", " + text_of(inner_progress()) +
             ") has replaced the loaded checkpoint, which is " + (is_foreign ? "of another run (" : "newer (") +
             lineage_text(own.lineage.id) + ", " + text_of(own.inner_steps) + "). " +
             (is_kept ? "To keep it, copy its folder out of `checkpoint_dir`" : checkpoints_.keep_displaced(own.outer_steps)))
                .c_str());
    }
    return outcome;
}

Result<bool> Trainer::restore_own_state() {
    return safeguard_.restore([this] { return rebuild_outer_state(); });
}

/// Updates this peer's membership in the run after a failure.
Status Trainer::leave(Status outcome) {
    if (!outcome) life_.fail();
    if (!outcome) show_phase(TrainingReport::Phase::none);
    return outcome;
}

void Trainer::show_progress(bool by_program) const {
    if (method_.is_local() || life_.is_closed()) return;
    pcclTrainerStatus_t shown = status();
    if (method_.is_gossip()) shown.outer_steps = shown.inner_steps / config_.sync_every;  // including rounds without a merge
    meter_.update(collectives_->clock().now(), shown, run_steps_, by_program);
    collectives_->show_training(meter_.report());
}

void Trainer::show_phase(TrainingReport::Phase phase) {
    meter_.set_phase(phase);
    show_progress();
}

Status Trainer::check_end_of_round() const {
    if (config_.weighted) return {};
    return Error{pcclInvalidUsage,
                 "pcclTrainerEndRound needs `weighted`, because peers then make different numbers of steps. Set `weighted`"};
}

Status Trainer::step(bool end_round) {
    const FloatMode mode;
    if (life_.is_closed()) return closed_error();
    if (life_.has_left()) {
        return Error{pcclInvalidUsage,
                     "this peer has left the run, on request or because that has ended. End the program, or call "
                     "pcclTrainerJoin to return"};
    }
    if (!life_.trains()) return Error{pcclInvalidUsage, "this peer is not in the run. Call pcclTrainerJoin first"};
    if (end_round) PCCL_TRY(check_end_of_round());
    PCCL_TRY(membership_->check_may_step());
    status_.events = 0;
    const bool may_write = next_step_ != NextStep::rests || end_round;
    if (next_step_ == NextStep::rests) next_step_ = NextStep::undecided;
    deadline_.step_begins();
    if (may_write) look_at_deadline();
    if (may_write) look_at_membership();
    if (!method_.is_local()) meter_.step(collectives_->clock().now());
    const Status outcome = make_step(end_round);
    show_progress();
    deadline_.step_ends((status_.events & PCCL_TRAINER_OUTER_STEP) != 0);
    return depart_if_over(outcome, may_write);
}

Status Trainer::make_step(bool end_round) {
    PCCL_TRY(leave(attend()));
    PCCL_TRY(leave(await_host_parameters(parameters_, config_.stream)));
    const bool is_due_anyway = end_round || is_known_due();
    // Otherwise an island need not agree on this step's outcome.
    const bool together = is_due_anyway || next_step_ == NextStep::leaves || next_step_ == NextStep::claims;
    // The other events of missed rounds belong to the step that changes the parameters.
    status_.events = together ? std::exchange(missed_events_, 0U) : missed_events_ & PCCL_TRAINER_MISSED_ROUND;
    const Busy busy(*this);
    if (program_.prepare_tensors && !method_.is_local()) final_values_.roll().answer(state_.counters.inner_steps + 1);
    Status outcome = advance_or_rejoin(end_round, is_due_anyway);
    if (outcome && together && !method_.is_local()) membership_->report_progress(false);
    if (outcome && together) outcome = arithmetic_->wait_for_own_work();
    if (status_.events & PCCL_TRAINER_OUTER_STEP)
        collectives_->show(trainer_tags::kOuterStep, static_cast<double>(status().outer_steps));
    const RunOrder order = outcome ? next_order() : RunOrder{};
    if (!together && consensus_.is_single_process() && !order.ends_training()) PCCL_TRY(obey(order));
    if (!together) return leave(outcome ? ask_island_about_deadline() : std::move(outcome));
    return end_step(std::move(outcome), order, !is_due_anyway || !may_depart());
}

/// The processes of an island agree on the outcome, and on whether they leave or obey an order.
Status Trainer::end_step(Status outcome, RunOrder order, bool within_round) {
    bool leaves = next_step_ == NextStep::leaves || (may_depart() && collectives_->leave_requested()) || would_miss_deadline();
    if (outcome && leaves && stays_for_newcomers()) {
        if (within_round && collectives_->news().is_alone) outcome = serve_newcomers();
        leaves = !stays_for_newcomers();
    }
    bool rests = must_rest() && (run_steps_ == 0 || state_.counters.inner_steps < run_steps_);
    bool acts = leaves || rests || order.kind != RunOrder::Kind::none;
    PCCL_TRY(leave(consensus_.conclude(std::move(outcome), acts)));
    if (!acts) return {};
    PCCL_TRY(leave(arithmetic_->wait()));
    std::uint64_t word = order.word();
    PCCL_TRY(leave(consensus_.any(IslandConsensus::Topic::order, leaves)));
    PCCL_TRY(leave(consensus_.largest(IslandConsensus::Topic::order, word)));
    order = RunOrder::of_word(word);
    PCCL_TRY(leave(consensus_.any(IslandConsensus::Topic::order, rests)));
    if (rests && !leaves && order.kind == RunOrder::Kind::none) return leave(rest_and_return());
    return leaves && !order.ends_training() ? depart(within_round) : obey(order);
}

Status Trainer::synchronize(const std::string &attachment) {
    if (life_.is_closed()) return closed_error();
    if (!life_.trains()) return Error{pcclInvalidUsage, "this peer is not in the run. Call pcclTrainerJoin first"};
    Status outcome = attend();
    if (outcome) outcome = await_host_parameters(parameters_, config_.stream);
    status_.events = std::exchange(missed_events_, 0U);
    if (outcome) {
        const Busy busy(*this);
        while (joins_again_after(outcome = in_run_ ? show_model(attachment) : in_run_)) {
            outcome = rejoin(outcome, true);
            if (!outcome) break;
        }
        outcome = consensus_.conclude(outcome ? arithmetic_->wait() : outcome);
    }
    show_progress();
    return depart_if_over(leave(std::move(outcome)), true);
}

Status Trainer::without_program(const std::function<Status()> &round) {
    const Busy busy(*this);
    const auto events = std::exchange(status_.events, 0U);
    const double blocked = status_.blocked_s;
    Status outcome = round();
    if (outcome) outcome = arithmetic_->wait_for_own_work();
    missed_events_ |= std::exchange(status_.events, events);
    status_.blocked_s = blocked;  // the program did not wait
    show_progress(false);
    return outcome;
}

void Trainer::close() {
    if (life_.is_closed()) return;
    life_.close();
    deadline_.stop();
    interrupted_ = true;
    stop();
    final_values_.roll().await_posts();
    membership_->close();
    end_reports();
}

void Trainer::end_reports() {
    warnings_.flush();
    if (meter_.report().phase != TrainingReport::Phase::training) return;
    meter_.set_phase(last_phase_);
    collectives_->show_training(meter_.report());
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
    state_.counters.inner_steps = inner_steps;
    if (config_.communication_share != 0.0F) state_.counters.run.round_end = inner_steps + config_.sync_every;
    // A later revision wins against peers that begin at step 0. In gossip the first peer of a run wins.
    if (checkpoints_.is_loaded() || method_.is_gossip()) return {};
    membership_->set_revision(inner_steps != 0 ? 1 : 0);
    // A loop has this step from a checkpoint without an outer state. Peers with one such checkpoint must not be rivals.
    if (setup_.driver != Driver::program && inner_steps != 0 && !method_.is_local())
        membership_->loaded({.lineage = Lineage::id_from(inner_steps * kSpread), .state = RunState::running}, true);
    return {};
}

Status Trainer::end_training(bool last_round) {
    Status outcome = consensus_.conclude(last_round ? conclude_with_last_round() : conclude());
    life_.finish();
    warnings_.flush();
    if (outcome) deadline_.stop();
    if (outcome) membership_->retire();
    if (outcome) method_.is_local() ? take_parameters() : publish_all();
    return outcome ? arithmetic_->wait() : outcome;
}

Status Trainer::outer_parameters(std::size_t index, float *out) const {
    if (index >= parameters_.size()) return invalid("there is no parameter " + std::to_string(index));
    if (!out) return invalid("out is NULL");
    update_for_reading();
    // Every method reports the parameters of a checkpoint until the round in which it was saved has ended.
    const bool follows = trains_locally() && state_.counters.inner_steps >= loaded_until_;
    return safeguard_.read(state_, [&](const OuterState &whole) -> Status {
        const auto first = std::ranges::lower_bound(segments_, index, {}, &Segment::parameter);
        for (const Segment &segment : std::span(first, std::ranges::upper_bound(segments_, index, {}, &Segment::parameter))) {
            if (follows) {
                arithmetic_->load({segment.flat, segment.count, {segment}}, state_.parameters);
                PCCL_TRY(arithmetic_->wait());
            }
            PCCL_TRY(device::copy_now(out + segment.first, whole.parameters + segment.flat, segment.count * sizeof(float)));
        }
        return {};
    });
}

Status Trainer::check_process() const {
    if (!state_.is_lost()) return {};
    return Error{pcclInvalidUsage, "this trainer belongs to the parent of this forked process, which has not inherited its outer "
                                   "state. Make the call in the parent"};
}

void Trainer::interrupt() {
    interrupted_ = true;
    if (busy_thread_ == std::this_thread::get_id()) {  // called from the wait hook, which runs repeatedly
        if (busy_) collectives_->abort();
        return;
    }
    // The abort is repeated, because a call that had not begun at the first abort would still wait.
    while (busy_) {
        collectives_->abort();
        std::this_thread::sleep_for(std::chrono::milliseconds(5));
    }
}

pcclTrainerStatus_t Trainer::status() const {
    pcclTrainerStatus_t out = status_;
    out.outer_steps = state_.counters.run.scheduled_outer_steps();
    out.inner_steps = final_step_.value_or(state_.counters.inner_steps);
    out.lineage = membership_->lineage().id;
    out.lr_factor = out.momentum_exponent = 1.0;
    if (epochs_) add_epoch_status(out);
    return out;
}

std::string Trainer::words_of(const Fragment &fragment, std::size_t element) const {
    if (element >= fragment.count) return "the weight";
    const Place place = place_in(fragment, element);
    return "'" + parameters_[place.parameter].name + "' (element " + std::to_string(place.element) + ")";
}

void Trainer::note_not_finite(std::uint64_t peer, std::size_t parameter, const std::string &words) {
    ++status_.non_finite_rounds;
    status_.non_finite_peer = peer;
    status_.non_finite_tensor = parameter;
    status_.events |= PCCL_TRAINER_NON_FINITE;
    warn("not finite", peer, words);
}

Status Trainer::record_sync(const SyncResult &result) {
    status_.tx_bytes += result.tx_bytes;
    status_.rx_bytes += result.rx_bytes;
    if (result.received) status_.events |= PCCL_TRAINER_STATE_RECEIVED;
    set_world_size(membership_->world());
    if (!result.synchronized) return {};
    final_values_.roll().begin(membership_->lineage().founding);
    PCCL_TRY(on_synchronized(result));
    return membership_->needs().introduction ? introduce_peers(result.newcomer) : Status{};
}

void Trainer::set_world_size(std::uint32_t world) {
    membership_->set_world_size(world);
    if (status_.world_size != 0 && world > status_.world_size) status_.events |= PCCL_TRAINER_WORLD_GREW;
    if (world < status_.world_size) status_.events |= PCCL_TRAINER_WORLD_SHRANK;
    status_.world_size = world;
}

void Trainer::publish(const Fragment &fragment, const float *from) {
    if (is_absent()) return;
    written_.insert(fragment.first);
    arithmetic_->store(fragment, from ? from : state_.parameters);
}

void Trainer::publish_all() {
    for (const Fragment &fragment : layout_.fragments)
        publish(fragment);
}

}  // namespace pccl::train
