// See train/outer/outer_trainer.h.
#include "train/outer/outer_trainer.h"

#include <algorithm>
#include <array>
#include <string>
#include <utility>

#include <pccl/extend.h>

#include "base/trainer_tags.h"
#include "train/average/host_step.h"
#include "train/average/sparse_average.h"
#include "train/config.h"
#include "train/simd/vector.h"

namespace pccl::train {
namespace {

constexpr std::uint64_t kFirstTag = trainer_tags::kRounds;
constexpr std::uint64_t kAttendanceTag = trainer_tags::kAttendance;
static_assert(kTagsPerAverage == trainer_tags::kPerAverage);
constexpr std::uint32_t kStaleRounds = 3;  // a peer without a finite contribution in this many rounds receives the run's state

}  // namespace

OuterTrainer::OuterTrainer(const pcclTrainerConfig_t &config, std::unique_ptr<Collectives> collectives,
                           std::vector<Parameter> parameters)
    : Trainer(config, std::move(collectives), std::move(parameters)), rule_(config_), auto_rule_(config_) {}

OuterTrainer::~OuterTrainer() {
    interrupted_ = true;
    attendance_.reset();
    averager_.reset();  // before the buffers that it uses
    source_.reset();
}

void OuterTrainer::stop() {
    if (attendance_) attendance_->end();
    averager_->close();
    source_.reset();
}

bool OuterTrainer::delayed() const { return method_.is_delayed(); }

Status OuterTrainer::open() {
    PCCL_TRY(Trainer::open());
    rounds_.emplace(config_, layout_.fragments.size(), delayed(), state_.counters);
    auto averaging = make_arithmetic(place_, parameters_, nullptr);
    if (!averaging) return averaging.error();
    averaging_ = std::move(*averaging);
    const std::uint32_t fragments = fragments_of(config_);  // a model of few elements has them all only after a thaw
    averages_.resize(fragments);
    planned_.resize(fragments);
    norms_.resize(fragments);
    contributed_at_.resize(fragments);
    health_ = StateHealth(fragments);
    if (method_.is_planned()) turns_ = std::make_unique<Turns>();
    if (place_.host() && !config_.sharded && (method_.is_sparse() || !collectives_->repairs()))
        streams_ = std::make_unique<AverageStreams>();
    Reducer *reducer = nullptr;
    if (config_.sharded) {
        sharded_ = std::make_unique<ShardedStep>(*collectives_, rule_, state_.parameters);
        reducer = sharded_.get();
    } else {
        if (method_.is_sparse())
            whole_ = std::make_unique<SparseAverage>(*collectives_, *averaging_, config_, streams_.get());
        else
            whole_ = std::make_unique<WholeAverage>(*collectives_, *averaging_, streams_.get());
        reducer = whole_.get();
    }
    averager_ = std::make_unique<Averager>(*collectives_, *reducer, *averaging_, interrupted_, kStaleRounds * fragments);
    if (state_.start) arithmetic_->copy(state_.parameters, state_.start, state_.size);
    if (config_.quorum != 0) {
        Attendance::Options options{config_.quorum, std::chrono::milliseconds(config_.grace_ms), kAttendanceTag,
                                    !consensus_.is_single_process()};
        if (turns_) options.tend = [this] { tend_turn(); };
        attendance_ = std::make_unique<Attendance>(*collectives_, options, [this](Presence p) { return stand_in(p); });
    }
    return arithmetic_->wait();
}

void OuterTrainer::add_shared(std::vector<pcclTensorInfo_t> &tensors) {
    if (turns_) return tensors.push_back({"pccl.plan", &turns_->plan, sizeof(Plan), pcclUint8, pcclDeviceCpu, false});
    pcclTensorInfo_t info{};
    if (shared_flights_.empty()) {
        if (!delayed() || config_.newcomers != pcclNewcomersSharePending) return;
        if (source_) source_->dropped(0);
        if (state_.counters.run.held != Held::average) {
            arithmetic_->zero(state_.average, state_.size);
            averages_.front().reset(state_.average, layout_.fragments.front().count);
            planned_.front() = {};
        }
        averages_.front().expand();
    } else {
        info.name = "pccl.flights";
        info.data = shared_flights_.data();
        info.count = shared_flights_.size() * sizeof(FlightRecord);
        info.datatype = pcclUint8;
        tensors.push_back(info);
    }
    if (method_.is_automatic()) {
        info.name = "pccl.pending_factors";
        info.data = planned_.data();
        info.count = planned_.size() * sizeof(StepFactors);
        info.datatype = pcclUint8;
        tensors.push_back(info);
    }
    info.name = "pccl.pending_average";
    info.data = state_.average;
    info.count = state_.average_size;
    info.datatype = pcclFloat;
    tensors.push_back(info);
}

bool OuterTrainer::is_due() { return participation_.answer(own_presence() >= Presence::called || has_schedule()); }

bool OuterTrainer::is_known_due() const { return presence_ >= Presence::called || (!participation_.is_late() && has_schedule()); }

/// True if the next step does more than to count, whatever the other programs do.
bool OuterTrainer::has_schedule() const {
    if (method_.is_local() || turns_) return false;
    if (config_.round_ms != 0) return true;
    const std::uint64_t next = state_.counters.inner_steps + 1;
    return lands_by(next) || rounds_->begins(next) || looks_at(next);
}

/// The question for the next outer step is asked halfway between two outer steps, so that its round trip is hidden behind inner
/// steps. Any time would be correct: only the order of questions matters.
bool OuterTrainer::asks_ahead(std::uint64_t step) const {
    const std::uint64_t ahead = rounds_->length() / layout_.fragments.size() / 2;
    return ahead != 0 && rounds_->begins(step + ahead);
}

Status OuterTrainer::advance(bool end_round) {
    if (turns_) return step_by_plan(end_round);
    if (!rounds_->adapts() && !auto_rule_.adapts_delay()) return count_step(end_round);
    Clock &clock = collectives_->clock();
    if (left_at_ != Clock::Time()) steps_s_ += std::chrono::duration<double>(clock.now() - left_at_).count();
    Status outcome = count_step(end_round);
    left_at_ = clock.now();
    return outcome;
}

Status OuterTrainer::count_step(bool end_round) {
    ++round_steps_;
    ++steps_made_;
    if (participation_.step(presence_ >= Presence::called)) PCCL_TRY(return_to_run());
    // A round was made after the program's last is_due(), so it has not prepared its parameters.
    if (participation_.is_late()) return {};
    end_round |= presence_ == Presence::over;
    std::uint64_t &step = state_.counters.inner_steps;
    if (method_.is_local()) {
        ++step;
        return {};
    }
    const std::chrono::milliseconds limit(config_.round_ms);
    end_round |= limit.count() != 0 && collectives_->clock().now() - round_start_ >= limit;
    PCCL_TRY(advance_to(end_round ? rounds_->end(step + 1) : step + 1));
    PCCL_TRY(land_due());
    // A newcomer that catches up can become ready at any moment, and an earlier answer would cost it a round.
    if (asks_ahead(step) && !(source_ && source_->has_followers())) membership_->ask_ahead();
    return begin_due();
}

/// An average that is a whole round late has the step of its launch, and begin_delayed() applies it.
bool OuterTrainer::lands_by(std::uint64_t step) const {
    if (flights_.empty() || flights_.front().apply_at > step) return false;
    return !delayed() || (auto_rule_.adapts_delay() && !rounds_->begins(flights_.front().apply_at));
}

Status OuterTrainer::land_due() {
    while (lands_by(state_.counters.inner_steps))
        PCCL_TRY(land());
    return {};
}

/// Applies the earliest average in flight if it is not a whole round late. The parameters merge with an average that
/// contains the program's steps. They follow any other average, so that these steps stay in them.
Status OuterTrainer::land() {
    const Flight flight = flights_.front();
    const Fragment &fragment = layout_.fragments[flight.fragment];
    const auto remember = [&] {
        arithmetic_->copy(state_.parameters + fragment.first, state_.base + fragment.first, fragment.count);
    };
    bool has_average = false;
    PCCL_TRY(collect(has_average));
    if (delayed()) return replace_guess(fragment, has_average);
    if (flight.contributed && method_.merge == Merge::carry) return carry(fragment, has_average);
    if (!is_absent() && !flight.contributed) remember();
    const bool replaces = flight.contributed && method_.merge == Merge::replace;
    bool published = false;
    if (has_average) PCCL_TRY(apply(fragment, replaces ? &published : nullptr));
    if (published) return {};
    if (!is_absent()) {
        flight.contributed ? merge(fragment) : follow(fragment, state_.base);
    } else if (flight.contributed) {
        remember();
        participation_.leave_unmerged(flight.fragment);
    }
    return {};
}

/// Begins the outer steps that are due after the present inner step.
Status OuterTrainer::begin_due() {
    bool begun = false;
    for (std::size_t i = 0; i < layout_.fragments.size(); ++i) {
        if (!rounds_->begins(i, state_.counters.inner_steps)) continue;
        PCCL_TRY(delayed() ? begin_delayed(i) : begin(i));
        begun = true;
    }
    if (!begun) return {};
    rounds_->begun();
    return boundary();
}

Status OuterTrainer::begin(std::size_t index, bool admits) {
    const Fragment &fragment = layout_.fragments[index];
    while (state_.one_fragment && !flights_.empty())  // only after a checkpoint with a longer overlap
        PCCL_TRY(land());
    if (admits) PCCL_TRY(admit_before_launch());
    claim_average(index);
    take_pseudo_gradient(fragment);
    PCCL_TRY(launch(index));
    return land_due();
}

/// The pseudo-gradient is measured from the start of this round, before the previous round's average moves the outer parameters.
Status OuterTrainer::begin_delayed(std::size_t index, bool admits) {
    const Fragment &fragment = layout_.fragments[index];
    bool has_average = state_.counters.run.held == Held::average && admission_.state() != Admission::State::receives_again;
    state_.counters.run.held = Held::nothing;
    if (!flights_.empty()) {
        PCCL_TRY(collect(has_average));
        if (health_.was_outlier()) publish(fragment, state_.start);  // this round began at the outlier, so its steps are dropped
    }
    take_pseudo_gradient(fragment);
    bool published = false;
    if (has_average) PCCL_TRY(apply(fragment, state_.start || admission_.synchronizes_again() ? nullptr : &published));
    if (admission_.synchronizes_again()) PCCL_TRY(resynchronize());
    if (!published) restart(fragment);
    if (admits) PCCL_TRY(admit_before_launch());
    claim_average(index);
    return launch(index);
}

bool OuterTrainer::is_optimistic() const {
    return state_.pseudo_gradient == state_.average && !method_.is_sparse() &&
           state_.size * sizeof(float) >= collectives_->large_state_bytes();
}

/// Parameters on a device are streamed only if the average reads them once.
bool OuterTrainer::computes_difference() const {
    if (!streams_ || state_.pseudo_gradient != state_.average) return false;
    return are_on_host(parameters_) || (is_optimistic() && membership_->world() > 1);
}

/// The memory of the fragment's last average will be overwritten. A launch must follow.
void OuterTrainer::claim_average(std::size_t index) {
    if (source_) source_->launching(index, state_.one_fragment);
    // Which pages an average writes depends on the members.
    if (std::exchange(launched_world_, membership_->world()) == membership_->world() || !computes_difference()) return;
    if (config_.quantization.algorithm != pcclQuantNone || method_.is_sparse()) state_.release(state_.average);
    if (state_.next_residual) state_.release(state_.next_residual);
}

/// A newcomer that resynchronizes receives the state after the members' outer step.
Status OuterTrainer::resynchronize() {
    const StateSource::Pause pause(source_.get());
    PCCL_TRY(arithmetic_->wait());
    const Stopwatch blocked(collectives_->clock(), status_.blocked_s);
    const bool receives = admission_.state() == Admission::State::receives_again;
    if (receives) membership_->changed();  // the members' revision increased as well
    SyncResult result;
    auto outcome = membership_->synchronize(
        receives ? PCCL_SHARED_STATE_SYNC_STRATEGY_RECEIVE_ONLY : PCCL_SHARED_STATE_SYNC_STRATEGY_SEND_ONLY, result);
    admission_.settle();
    const bool members_gone = receives && outcome.code() == pcclNoSharedStateAvailable;
    if (source_) source_->synchronized(membership_->lineage(), state_.counters.run.outer_steps, result.received);
    status_.tx_bytes += result.tx_bytes;
    status_.rx_bytes += result.rx_bytes;
    if (result.received) status_.events |= PCCL_TRAINER_STATE_RECEIVED;
    return members_gone ? Status{} : outcome;  // the pending average was lost with the other members
}

/// A pseudo-gradient that is not finite is replaced by zeros. It then affects neither the other peers nor the start of this
/// peer's next round.
void OuterTrainer::take_pseudo_gradient(const Fragment &fragment) {
    float *const out = pseudo_gradient_of(fragment);
    const bool computes = computes_difference();
    if (is_absent()) return computes ? void() : arithmetic_->zero(out, fragment.count);
    const float *start = state_.start ? state_.start : state_.parameters;
    health_.end_round(index_of(fragment));
    if (computes) return;
    if (health_.not_finite() == kAllFinite) {
        const std::size_t first = arithmetic_->subtract(fragment, start, out);
        if (first != fragment.count) health_.found_not_finite(first);
    }
    if (health_.not_finite() != kAllFinite) arithmetic_->zero(out, fragment.count);
}

/// A contribution with its memory, and with the calls that the averager makes.
Contribution OuterTrainer::buffers_for(std::size_t index) {
    const Fragment &fragment = layout_.fragments[index];
    Contribution c;
    c.send = pseudo_gradient_of(fragment);
    c.recv = state_.average + state_.place_of(fragment);
    c.result = &averages_[index];
    if (state_.next_residual) {
        c.residual = state_.residual + fragment.first;
        c.next_residual = state_.next_residual + fragment.first;
    }
    streamed_.reset();
    if (computes_difference()) {
        StreamedDifference *const streamed =
            are_on_host(parameters_) ? nullptr : &streamed_.emplace(bus_, fragment, state_.parameters);
        c.difference = &difference_.emplace(Difference{parameters_, fragment, state_.parameters, streamed});
    } else if (c.send == c.recv) {
        c.refill = [this, &fragment, out = c.send] { static_cast<void>(averaging_->subtract(fragment, state_.parameters, out)); };
    }
    c.optimistic = is_optimistic();
    if (method_.is_automatic()) {
        c.momentum = state_.momentum ? state_.momentum + fragment.first : nullptr;
        c.round = state_.counters.run.outer_steps / layout_.fragments.size();
        c.norms = norms_[index];
        c.run_steps = run_steps_;
        c.plan = [this, index, counters = state_.counters](const AverageMeasures &measures) {
            return auto_rule_.factors(counters, index, measures);
        };
    }
    if (source_) {
        c.arrived = [source = source_.get(), index, result = c.result,
                     fixed = rule_.factors(state_.counters)](const Average &average) {
            source->arrived(index, average.outcome && !average.nothing ? result : nullptr, average.factors.value_or(fixed));
        };
    }
    return c;
}

Status OuterTrainer::launch(std::size_t index, bool entering) {
    const Fragment &fragment = layout_.fragments[index];
    Contribution c = buffers_for(index);
    c.count = fragment.count;
    c.tag = kFirstTag + kTagsPerAverage * index;
    c.quantization = config_.quantization;
    c.weighted = config_.weighted;
    c.weight = weight_given_ ? weight_ : static_cast<double>(round_steps_);
    c.last = participation_.is_ending();
    c.very_last = last_launches_ == 1;
    c.stops = c.last && ending_ == Ending::stops_run;
    c.thaws = wants_thaw();
    if (c.last && round_steps_ == 0 && !weight_given_) c.weight = last_weight_;  // a further fragment with the same steps
    c.late = is_absent() || entering;
    c.entering = entering;
    c.steps = std::max(round_steps_, steps_made_ - contributed_at_[index]);
    c.average_s = average_s_;
    c.step_s = is_absent() ? 0.0 : steps_s_ / static_cast<double>(std::max<std::uint64_t>(round_steps_, 1));
    c.not_finite = c.late ? kAllFinite : health_.not_finite();
    c.verify = config_.verify_every != 0 && state_.counters.run.outer_steps % config_.verify_every == 0;
    if (c.verify) status_.digest = c.digest = common_digest();
    PCCL_TRY(arithmetic_->wait());  // the averager's thread uses the pseudo-gradient from here on
    if (c.is_streamed() && !c.late) PCCL_TRY(bus_.begin(status_.world_size));
    if (sharded_) {
        sharded_->set_factors(rule_.factors(state_.counters));
        status_.penalty = rule_.factors(state_.counters).penalty;
    }
    turns_ ? plan_contribution(c, index) : announce_arrival();
    averager_->launch(c);
    const std::uint32_t delay = method_.is_overlapped() ? config_.overlap_steps : auto_rule_.short_delay(state_.counters);
    flights_.push_back({index, state_.counters.inner_steps + delay, !is_absent()});
    round_start_ = collectives_->clock().now();
    if (is_absent() || turns_) return {};
    last_weight_ = c.weight;
    contributed_at_[index] = steps_made_;
    steps_s_ = 0.0;
    forget_round();
    return {};
}

/// The members of a planned schedule are at different inner steps.
std::uint64_t OuterTrainer::common_digest() {
    return arithmetic_->digest(state_, turns_ ? state_.counters.at_step(0) : state_.counters);
}

void OuterTrainer::announce_arrival() {
    if (attendance_ && participation_.waits()) attendance_->arrive(rounds_->ending());
}

/// The program's steps since its last contribution count no more.
void OuterTrainer::forget_round() {
    round_steps_ = 0;
    weight_ = 0.0;
    weight_given_ = false;
}

/// Waits for the earliest average in flight.
Status OuterTrainer::collect(bool &has_average) {
    Average average;
    {
        const Stopwatch blocked(collectives_->clock(), status_.blocked_s);
        average = averager_->wait();
    }
    const Fragment &fragment = layout_.fragments[flights_.front().fragment];
    flights_.pop_front();
    status_.tx_bytes += average.tx_bytes;
    status_.rx_bytes += average.rx_bytes;
    status_.communicating_s += average.seconds;
    if (streams_ && !(average.outcome && replaces_residual(average))) streams_->keep_residual();
    if (Status copied = bus_.drain(); !copied && average.outcome) average.outcome = std::move(copied);
    if (!average.outcome) return average.outcome;
    set_world_size(average.world);
    status_.contributors = average.world - std::min(average.entering, average.world);
    status_.late = average.late;
    if (average.seconds != 0.0 || !auto_rule_.adapts_delay()) average_s_ = average.seconds;  // a restored average has no time
    rounds_->adapt(average.average_s, average.step_s);
    if (average.world > 1) auto_rule_.adapt_delay(state_.counters, average.average_s, average.step_s);
    using Stale = StateHealth::Stale;
    health_.note({average.own_stale ? Stale::this_peer : average.stale ? Stale::others : Stale::nobody, average.diverged});
    has_average = !average.nothing;
    planned_[index_of(fragment)] = average.factors.value_or(StepFactors{});
    norms_[index_of(fragment)] = average.norms;
    note_outliers(fragment, average.outliers);
    note_agreement(average.measures);
    if (average.world > 1) advise_on_defaults();
    participation_.set_others_continue(average.continues);
    if (average.own_left_out || average.outliers.own) spoil_wanted();
    if (average.stops && average.world <= config_.min_peers && ending_ == Ending::open) ending_ = Ending::is_stopped;
    if (average.thaws) thawing_ = average.is_last ? Thawing::at_end : Thawing::at_boundary;
    if (replaces_residual(average) && streams_ && state_.pseudo_gradient == state_.average)
        streams_->commit_residual(average.world);
    else if (replaces_residual(average))
        arithmetic_->copy(state_.next_residual + fragment.first, state_.residual + fragment.first, fragment.count);
    return note_contributions(fragment, average);
}

bool OuterTrainer::replaces_residual(const Average &average) const {
    // A peer that is alone rounds nothing, unless it has lost the others during an average that was repaired.
    const bool rounded = average.world > 1 || (collectives_->repairs() && average.counted > 1);
    return state_.next_residual && !average.nothing && rounded;
}

StepFactors OuterTrainer::factors_of(std::size_t fragment) const {
    return method_.is_automatic() ? planned_[fragment] : rule_.factors(state_.counters);
}

Status OuterTrainer::apply(const Fragment &fragment, bool *published) {
    const StateSource::Pause pause(source_.get());
    StoredAverage &average = averages_[index_of(fragment)];
    float *p = state_.parameters + fragment.first;
    double squares = 0.0;
    std::size_t overflow = fragment.count;
    const StepFactors factors = factors_of(index_of(fragment));
    if (!sharded_) status_.penalty = factors.penalty;
    if (sharded_) {  // the gathered values are the parameters after the step
        squares = squared_distance(average.expand(), p, fragment.count);
        std::copy_n(average.expand(), fragment.count, p);
    } else if (place_.host()) {
        const bool publishes = published && !is_absent(), streams = publishes && !are_on_host(parameters_);
        if (streams) PCCL_TRY(bus_.begin(status_.world_size));
        const auto *const on_host = publishes && !streams ? &parameters_ : nullptr;
        overflow = HostStep{rule_, state_, fragment, average, factors, on_host, streams ? &bus_ : nullptr}.make(squares);
        if (publishes) *published = overflow == fragment.count;
    } else {
        float *momentum = state_.momentum ? state_.momentum + fragment.first : nullptr;
        overflow = arithmetic_->step(rule_, p, momentum, average.expand(), factors, fragment.count, squares);
        if (source_) PCCL_TRY(arithmetic_->wait());
    }
    if (source_ && overflow != fragment.count) source_->dropped(index_of(fragment));
    if (overflow != fragment.count) return note_step_overflow(fragment, overflow);
    if (source_) source_->applied(index_of(fragment), average, factors);
    if (method_.outer_step == OuterStep::penalized) rule_.moved(state_.counters, squares);
    if (method_.is_automatic()) AutoRule::applied(state_.counters, index_of(fragment), factors);
    if (turns_) state_.counters.run.model_steps = std::max(progress() + 1, turns_->verdict.plan.step);
    ++state_.counters.run.outer_steps;
    membership_->changed();
    status_.events |= PCCL_TRAINER_OUTER_STEP;
    return bus_.drain();
}

/// Waits for all averages in flight and applies them. A delayed method keeps its average for the next outer step unless
/// `newcomers` is pcclNewcomersDrain or a state must be repaired.
Status OuterTrainer::drain() {
    while (!flights_.empty() && !delayed())
        PCCL_TRY(land());
    while (!flights_.empty()) {
        const Fragment &fragment = layout_.fragments[flights_.front().fragment];
        bool has_average = false;
        PCCL_TRY(collect(has_average));
        if (config_.newcomers == pcclNewcomersDrain || health_.needs_repair()) {
            if (has_average) PCCL_TRY(apply(fragment));
            if (state_.start) arithmetic_->zero(pseudo_gradient_of(fragment), fragment.count);
            restart(fragment);
        } else {
            state_.counters.run.held = has_average ? Held::average : Held::nothing;
        }
    }
    return {};
}

Status OuterTrainer::on_synchronized(const SyncResult &result) {
    const Held held = state_.counters.run.held;
    const bool resumes = held == Held::resumed;
    thawing_ = Thawing::never;  // newcomers have not seen that average, and the next one asks again
    admission_.synchronized(held, delayed() && config_.newcomers == pcclNewcomersResync, result.newcomer);
    if (held != Held::average) state_.counters.run.held = Held::nothing;
    if (source_)
        source_->synchronized(membership_->lineage(), state_.counters.run.outer_steps, result.received || held == Held::average);
    if ((result.founded || averages_at(state_.counters.inner_steps)) && !resumes) quiet_at_ = state_.counters.inner_steps;
    if (result.newcomer || result.replaced) {  // a member that has received only shared tensors keeps its round
        averager_->renew();
        std::ranges::fill(norms_, NormHistory{});
        if (state_.residual && !result.resumed) arithmetic_->zero(state_.residual, state_.size);
        restart_from_outer_state();
        if (!turns_) publish_all();
    }
    loss_of_defaults_.restart();
    round_start_ = collectives_->clock().now();
    if (!is_absent() && (held != Held::before_launch || result.newcomer)) round_steps_ = 0;
    if (turns_)
        PCCL_TRY(restart_turns(result));
    else if (result.own)
        PCCL_TRY(resume(*result.own));
    if (resumes && method_.schedule != Schedule::synchronous) PCCL_TRY(resume_flights(result.own));
    if (!is_absent() && attendance_) attendance_->begin(present_round());
    return {};
}

/// The program gets the outer parameters next, and its round begins there.
void OuterTrainer::restart_from_outer_state() {
    health_.parameters_renewed();
    std::ranges::fill(contributed_at_, steps_made_);
    if (!state_.start) return;
    arithmetic_->copy(state_.parameters, state_.start, state_.size);
    if (state_.overlay_momentum) arithmetic_->zero(state_.overlay_momentum, state_.size);
}

void OuterTrainer::abandon() {
    if (attendance_) attendance_->end();
    for (; !flights_.empty(); flights_.pop_front())
        static_cast<void>(averager_->wait());
    source_.reset();
    state_.counters.run.held = Held::nothing;
    if (turns_) turns_ = std::make_unique<Turns>();
    if (sharded_) sharded_->forget();
    averager_->renew();
    thawing_ = Thawing::never;
    admission_.reset();
    participation_.reset();
    health_.reset();
    weight_ = 0.0;
    weight_given_ = false;
}

Status OuterTrainer::conclude() {
    if (method_.is_local()) return {};
    const Stopwatch blocked(collectives_->clock(), status_.blocked_s);
    if (attendance_) attendance_->end();
    if (turns_ && !flights_.empty()) announce_turn();
    on_quorum(false);
    participation_.reset();  // the program's parameters are replaced
    if (std::exchange(state_.counters.run.held, Held::nothing) == Held::average) {
        if (admission_.state() != Admission::State::receives_again) PCCL_TRY(apply(layout_.fragments.front()));
        if (admission_.synchronizes_again()) PCCL_TRY(resynchronize());
    }
    while (!flights_.empty()) {
        const Fragment &fragment = layout_.fragments[flights_.front().fragment];
        bool has_average = false;
        PCCL_TRY(collect(has_average));
        if (has_average) PCCL_TRY(apply(fragment));
    }
    if (thawing_ == Thawing::at_end) PCCL_TRY(thaw_parameters());
    if (config_.verify_every != 0) status_.digest = common_digest();
    // The program gets the outer parameters, so an exact checkpoint of this state has no open round.
    quiet_at_ = state_.counters.inner_steps;
    if (turns_) turns_ = std::make_unique<Turns>();
    forget_round();
    restart_from_outer_state();
    return {};
}

}  // namespace pccl::train
