// See train/methods/outer/fragment_sync.h.
#include "train/methods/outer/fragment_sync.h"

#include <algorithm>
#include <cmath>
#include <utility>

#include "base/assert.h"
#include "base/trainer_tags.h"
#include "train/average/host_step.h"
#include "train/average/sparse_average.h"
#include "train/compute/auto_rule.h"
#include "train/compute/squares.h"
#include "train/simd/vector.h"

namespace pccl::train {
namespace {

static_assert(kTagsPerAverage == trainer_tags::kPerAverage);
constexpr std::uint32_t kStaleRounds = 3;  // a peer without a finite contribution in this many rounds receives the run's state

/// A lone member's outer step leads to the parameters that it has sent, except for rounding. Taking those very values gives its
/// program the bits that it has without PCCL.
void drop_rounding(OuterState &state, const Fragment &fragment) {
    constexpr double kSquaredRounding = 1e-12;
    float *const outer = state.parameters + fragment.first;
    const float *const sent = state.base + fragment.first;
    const double distance = squared_distance(outer, sent, fragment.count);
    if (!std::isfinite(distance) || distance > kSquaredRounding * sum_of_squares(sent, fragment.count)) return;
    state.begin_change();
    std::copy_n(sent, fragment.count, outer);
}

}  // namespace

FragmentSync::FragmentSync(const Owner &owner, std::unique_ptr<Arithmetic> averaging)
    : config_(owner.config), method_(traits_of(config_)), collectives_(owner.collectives), parameters_(owner.parameters),
      layout_(owner.layout), state_(owner.state), arithmetic_(owner.arithmetic), place_(owner.place), rule_(config_),
      averaging_(std::move(averaging)) {
    const std::uint32_t fragments = fragments_of(config_);  // a model of few elements has them all only after a thaw
    averages_.resize(fragments);
    factors_.resize(fragments);
    norms_.resize(fragments);
    if (place_.host() && !config_.sharded && (method_.is_sparse() || !collectives_.repairs()))
        streams_ = std::make_unique<AverageStreams>();
    if (config_.sharded)
        sharded_ = std::make_unique<ShardedStep>(collectives_, rule_, state_.parameters);
    else if (method_.is_sparse())
        whole_ = std::make_unique<SparseAverage>(collectives_, *averaging_, config_, streams_.get());
    else
        whole_ = std::make_unique<WholeAverage>(collectives_, *averaging_, streams_.get());
    averager_ = std::make_unique<Averager>(collectives_, sharded_ ? *sharded_ : *whole_, *averaging_, owner.interrupted,
                                           kStaleRounds * fragments);
}

bool FragmentSync::is_optimistic() const {
    return state_.pseudo_gradient == state_.average && !method_.is_sparse() &&
           state_.size * sizeof(float) >= collectives_.large_state_bytes();
}

/// Parameters on a device are streamed only if the average reads them once.
bool FragmentSync::computes_difference(std::uint32_t members) const {
    if (!streams_ || state_.pseudo_gradient != state_.average) return false;
    return are_on_host(parameters_) || (is_optimistic() && members > 1);
}

void FragmentSync::claim(std::size_t fragment, std::uint32_t members) {
    if (source_) source_->launching(fragment, state_.one_fragment);
    // Which pages an average writes depends on the members.
    if (std::exchange(launched_members_, members) == members || !computes_difference(members)) return;
    if (config_.quantization.algorithm != pcclQuantNone || method_.is_sparse()) state_.release(state_.average);
    if (state_.next_residual) state_.release(state_.next_residual);
}

void FragmentSync::add_buffers(std::size_t index, Contribution &c, std::uint32_t members) {
    const Fragment &fragment = layout_.fragments[index];
    c.count = fragment.count;
    c.send = pseudo_gradient_of(fragment);
    c.recv = state_.average + state_.place_of(fragment);
    c.result = &averages_[index];
    if (state_.next_residual) {
        c.residual = state_.residual + fragment.first;
        c.next_residual = state_.next_residual + fragment.first;
    }
    streamed_.reset();
    if (computes_difference(members)) {
        StreamedDifference *const streamed =
            are_on_host(parameters_) ? nullptr : &streamed_.emplace(bus_, fragment, state_.parameters);
        c.difference = &difference_.emplace(Difference{parameters_, fragment, state_.parameters, streamed});
    } else if (c.send == c.recv) {
        c.refill = [this, &fragment, out = c.send] { static_cast<void>(averaging_->subtract(fragment, state_.parameters, out)); };
    }
    c.optimistic = is_optimistic();
    if (!method_.is_automatic()) return;
    c.momentum = state_.momentum ? state_.momentum + fragment.first : nullptr;
    c.round = state_.counters.run.outer_steps / layout_.fragments.size();
    c.norms = norms_[index];
    for (std::size_t other = 0; other < norms_.size(); ++other) {
        if (other != index && norms_[other].last.word() > c.other_norm.word()) c.other_norm = norms_[other].last;
    }
    // A peer that is wrong in other fragments must not set the usual norm of one that has never moved.
    const bool is_wrong = std::ranges::find(norms_, NormHistory::kWrong, &NormHistory::clipped) != norms_.end();
    if (c.is_uneven && is_wrong && !c.norms.last) c.norms.add(c.other_norm);
    c.may_jump &= std::ranges::max(norms_, {}, &NormHistory::clipped).clipped == 0;
}

void FragmentSync::digest_later(Contribution &c, const Counters &counters) {
    c.await_values = [this, counters, first = std::move(c.await_values)](Contribution &own) {
        first(own);
        own.digest = digest_.emplace(averaging_->digest(state_, counters));
    };
}

Status FragmentSync::launch(std::size_t fragment, Contribution c, std::uint32_t members) {
    add_buffers(fragment, c, members);
    c.tag = trainer_tags::kRounds + kTagsPerAverage * fragment;
    const StepFactors factors = rule_.factors(state_.counters);
    c.arrived = [source = source_.get(), fragment, result = c.result, factors,
                 then = std::move(c.arrived)](const Average &average) {
        if (source)
            source->arrived(fragment, average.outcome && !average.nothing ? result : nullptr, average.factors.value_or(factors));
        if (then) then(average);
    };
    PCCL_TRY(arithmetic_.wait_for_own_work());  // the averager's thread uses the pseudo-gradient from here on
    if (c.is_streamed() && !c.late) PCCL_TRY(bus_.begin(members));
    if (sharded_) {
        sharded_->set_factors(factors);
        penalty_ = factors.penalty;
    }
    averager_->launch(c);
    pending_.push_back(fragment);
    return {};
}

FragmentSync::Collected FragmentSync::collect() {
    PCCL_ASSERT(has_pending());
    Collected out{pending_.front(), averager_->wait(), std::exchange(digest_, std::nullopt)};
    pending_.pop_front();
    Average &average = out.average;
    if (streams_ && !(average.outcome && replaces_residual(average))) streams_->keep_residual();
    if (Status copied = bus_.drain(); !copied && average.outcome) average.outcome = std::move(copied);
    if (!average.outcome) return out;
    factors_[out.fragment] = average.factors.value_or(StepFactors{});
    norms_[out.fragment] = average.norms;
    const Fragment &fragment = layout_.fragments[out.fragment];
    if (replaces_residual(average) && streams_ && state_.pseudo_gradient == state_.average)
        streams_->commit_residual(average.world);
    else if (replaces_residual(average))
        arithmetic_.copy(state_.next_residual + fragment.first, state_.residual + fragment.first, fragment.count);
    return out;
}

bool FragmentSync::replaces_residual(const Average &average) const {
    // A peer that is alone rounds nothing, unless it has lost the others during an average that was repaired.
    const bool rounded = average.world > 1 || (collectives_.repairs() && average.counted > 1);
    return state_.next_residual && !average.nothing && rounded;
}

FragmentSync::Stepped FragmentSync::step(std::size_t index, const StepFactors &factors, bool may_publish, std::uint32_t members,
                                         Arithmetic &arithmetic) {
    state_.readers.await();
    const StateSource::Pause pause(source_.get());
    const Fragment &fragment = layout_.fragments[index];
    StoredAverage &average = averages_[index];
    float *p = state_.parameters + fragment.first;
    Stepped out;
    std::size_t overflow = fragment.count;
    if (sharded_) {  // the gathered values are the parameters after the step
        out.squares = squared_distance(average.expand(), p, fragment.count);
        std::copy_n(average.expand(), fragment.count, p);
    } else if (place_.host()) {
        const bool streams = may_publish && !are_on_host(parameters_);
        if (streams) out.outcome = bus_.begin(members);
        if (!out.outcome) return out;
        const auto *const on_host = may_publish && !streams ? &parameters_ : nullptr;
        overflow = HostStep{rule_, state_, fragment, average, factors, on_host, streams ? &bus_ : nullptr}.make(out.squares);
        out.result.is_published = may_publish && overflow == fragment.count;
    } else {
        float *momentum = state_.momentum ? state_.momentum + fragment.first : nullptr;
        overflow = arithmetic.step(rule_, p, momentum, average.expand(), factors, fragment.count, out.squares);
        out.outcome = arithmetic.wait_for_own_work();
        if (!out.outcome) return out;
    }
    if (overflow != fragment.count) {
        if (source_) source_->dropped(index);
        out.result.overflow = overflow;
        return out;
    }
    // A follower repeats this step, and would not get the same bits.
    if (method_.schedule == Schedule::adaptive && members == 1 && place_.host() && !has_followers())
        drop_rounding(state_, fragment);
    if (source_) source_->applied(index, average, factors);
    out.result.is_made = true;
    return out;
}

bool FragmentSync::step_ahead(std::size_t index, const Average &average) {
    ahead_ = step(index, average.factors.value_or(StepFactors{}), false, average.world, *averaging_);
    state_.take_survey();  // otherwise the next digest would read the whole state on the program's thread
    return ahead_->result.is_made;
}

Status FragmentSync::apply(std::size_t index, bool may_publish, std::uint32_t members, OuterStepResult &result) {
    const StepFactors factors = method_.is_automatic() ? factors_[index] : rule_.factors(state_.counters);
    if (!sharded_) penalty_ = factors.penalty;
    const Stepped stepped =
        ahead_ ? *std::exchange(ahead_, std::nullopt) : step(index, factors, may_publish, members, arithmetic_);
    result = stepped.result;
    if (!result.is_made) return stepped.outcome;
    if (method_.outer_step == OuterStep::penalized) rule_.moved(state_.counters, stepped.squares);
    if (method_.is_automatic()) AutoRule::applied(state_.counters, index, factors);
    ++state_.counters.run.outer_steps;
    return bus_.drain();
}

void FragmentSync::restore(std::size_t fragment, Average average) {
    if (method_.is_automatic()) average.factors = factors_[fragment];
    average.norms = norms_[fragment];
    averager_->restore(std::move(average));
    pending_.push_back(fragment);
}

void FragmentSync::renew() {
    averager_->renew();
    std::ranges::fill(norms_, NormHistory{});
}

void FragmentSync::regrow(const Growth &growth) {
    for (std::size_t i = 0; i < layout_.fragments.size() && state_.average; ++i)
        averages_[i].reset(state_.average + state_.place_of(layout_.fragments[i]), layout_.fragments[i].count);
    std::ranges::fill(norms_, NormHistory{});
    if (sharded_) sharded_->regrow(growth, state_.parameters);
}

void FragmentSync::abandon() {
    for (; has_pending(); pending_.pop_front())
        static_cast<void>(averager_->wait());
    ahead_.reset();
    digest_.reset();
    source_.reset();
    if (sharded_) sharded_->forget();
    averager_->renew();
}

void FragmentSync::close() {
    averager_->close();
    source_.reset();
}

}  // namespace pccl::train
