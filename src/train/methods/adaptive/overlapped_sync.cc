// See train/methods/adaptive/overlapped_sync.h.
#include "train/methods/adaptive/overlapped_sync.h"

#include <algorithm>
#include <array>

#include "base/float_mode.h"
#include "base/resources.h"
#include "device/copy.h"
#include "train/simd/steps.h"
#include "train/simd/vector.h"

namespace pccl::train {
namespace {

constexpr std::size_t kBlockElements = std::size_t{1} << 16U;
constexpr std::size_t kBlocksPerThread = 4;
/// This many elements stay in the first-level cache between two passes.
constexpr std::size_t kCachedElements = 2048;

}  // namespace

OverlappedSync::OverlappedSync(const FragmentSync::Owner &owner, FragmentSync &sync)
    : owner_(owner), sync_(sync), staging_(owner.parameters, owner.place) {}

/// The passes have a queue of their own. So they must follow a reset that the GPU's arithmetic has only queued, and the program's
/// stream if they are not queued on that.
Status OverlappedSync::await_writers(const Fragment &fragment) {
    PCCL_TRY(owner_.arithmetic.wait_for_own_work());
    if (owner_.arithmetic.queued_on()) return {};
    return device::wait_for(owner_.parameters[fragment.segments.front().parameter].data, owner_.config.stream);
}

// ---- 1. The copy

Result<bool> OverlappedSync::take(const Fragment &fragment, std::chrono::duration<double> grace) {
    drop_correction();
    if (are_on_host(owner_.parameters) && !owner_.state.keeps_survey) return false;
    staging_.reserve(owner_.layout);
    if (!owner_.place.host() && !staging_.holds_all(owner_.layout)) return false;
    PCCL_TRY(await_writers(fragment));
    PCCL_TRY(staging_.take(fragment, owner_.arithmetic.queued_on()));
    fragment_ = &fragment;
    if (staging_.rest().count != 0) owner_.arithmetic.load(staging_.rest(), flat_steps());
    blocks_.clear();
    for (const Segment &segment : fragment.segments) {
        const pcclDataType_t type = owner_.parameters[segment.parameter].type;
        for (std::size_t i = 0; i < segment.count; i += kBlockElements)
            blocks_.push_back({type, segment.flat + i, std::min(kBlockElements, segment.count - i)});
    }
    grace_ = grace;
    return true;
}

void OverlappedSync::attach(Contribution &c) {
    if (!is_active()) return;
    c.await_values = std::bind_front(&OverlappedSync::contribute, this);
    is_contributing_ = true;
    step_ = Step::allowed;
}

// ---- 2. The contribution

/// From the flat element `first` on, sets the pseudo-gradient's memory to the base minus `values`, and the base to `values`.
/// Both are rounded to the parameters' types first. Returns whether all results are finite.
bool OverlappedSync::subtract_from_base(std::size_t first, const float *values) {
    float *const base = owner_.state.base;
    float *const out = flat_steps();
    std::atomic<bool> is_finite = true;
    for_each_in_parallel(blocks_.size(), kBlocksPerThread, [&](std::size_t i) {
        const Block &block = blocks_[i];
        std::array<float, kCachedElements> rounded;  // NOLINT(*-member-init)
        for (std::size_t flat = std::max(first, block.flat); flat < block.flat + block.count; flat += rounded.size()) {
            const std::size_t count = std::min(rounded.size(), block.flat + block.count - flat);
            store(block.type, values + flat, rounded.data(), count);
            if (take_steps(block.type, rounded.data(), base + flat, out + flat, count) != count) is_finite = false;
        }
    });
    return is_finite;
}

void OverlappedSync::contribute(Contribution &c) {
    const Result<bool> is_taken = staging_.await_taken(grace_);
    const Clock::Time start = owner_.collectives.clock().now();
    const Fragment &staged = staging_.staged();
    std::size_t flaw = c.count;
    if (!is_taken) outcome_.status = is_taken.error();
    if (is_taken && *is_taken && staged.count != 0) {
        const std::size_t first = staging_.values().take_steps(staged, owner_.state.base, c.send);
        if (first != staged.count) flaw = first;
        outcome_.status = staging_.values().wait();
    }
    outcome_.was_late = !outcome_.status || !*is_taken;
    if (!outcome_.was_late && flaw == c.count && staged.count != c.count &&
        !subtract_from_base(staging_.rest().first, flat_steps()))
        flaw = first_not_finite(c.send, c.count);
    is_finite_ = flaw == c.count;
    if (outcome_.was_late) {
        c.late = true;
        c.not_finite = kAllFinite;
        c.words = c.words_if_flawed;
    } else if (!is_finite_ && !c.missing()) {
        c.not_finite = flaw;
    }
    outcome_.seconds = seconds_of(owner_.collectives.clock().now() - start);
    is_contributing_ = false;
}

void OverlappedSync::await_contribution() {
    while (is_contributing_)
        owner_.collectives.clock().pause(std::chrono::milliseconds(1));
}

// ---- 3. The outer step and the correction

/// An average with a flaw can make the call fail before its outer step, so it is left to the caller.
void OverlappedSync::step_ahead(const Average &average, ErasedSteps &erased) {
    const bool is_sound = average.outcome && !average.nothing && average.left_out == 0 && !average.outliers.own;
    if (!is_sound || outcome_.was_late) return;
    Step allowed = Step::allowed;
    if (!owner_.state.readers.without([&] { return step_.compare_exchange_strong(allowed, Step::running); })) return;
    const FloatMode mode;
    const Clock::Time start = owner_.collectives.clock().now();
    if (sync_.step_ahead(index(), average)) {
        erased.keep(sync_.averages()[index()], owner_.state.base + fragment_->first);
        prepare_correction();
    }
    outcome_.seconds += seconds_of(owner_.collectives.clock().now() - start);
    step_ = Step::made;
    step_.notify_all();
}

/// The correction is a difference of rounded values. So parameters of 16 bits follow the outer ones, however small their steps.
/// The staging buffer rounds a large correction once more, and that error counts as a step of the program.
void OverlappedSync::prepare_correction() {
    const float *const outer = owner_.state.parameters;
    float *const base = owner_.state.base;
    const std::size_t first = fragment_->first;
    const Fragment &staged = staging_.staged();
    if (!owner_.place.host()) {
        staging_.values().store(staged, outer);
        is_finite_ = staging_.values().take_steps(staged, base, flat_steps() + first) == staged.count;
    } else if (std::equal(base + first, base + first + fragment_->count, outer + first)) {
        correction_ = Correction::zero;
        return;
    } else {
        is_finite_ = subtract_from_base(first, outer);
    }
    if (!is_finite_) return;
    correction_ = Correction::ready;
    if (staged.count == 0) return;
    staging_.values().store(staged, flat_steps());
    outcome_.status = staging_.values().wait();
}

std::shared_ptr<void> OverlappedSync::begin_reading() {
    std::shared_ptr<void> reading = owner_.state.readers.enter();
    const Step step = step_;
    return step == Step::running || step == Step::made ? nullptr : reading;
}

bool OverlappedSync::hold() {
    Step allowed = Step::allowed;
    step_.compare_exchange_strong(allowed, Step::cancelled);
    step_.wait(Step::running);
    return step_ == Step::made;
}

OverlappedSync::Outcome OverlappedSync::end() {
    step_ = Step::cancelled;
    is_contributing_ = false;
    if (!std::exchange(is_finite_, true)) flawed_ = index();
    if (correction_ == Correction::none) fragment_ = nullptr;
    return std::exchange(outcome_, {});
}

// ---- 4. The pass over the parameters

Result<OverlappedSync::Corrected> OverlappedSync::correct(const Fragment &fragment) {
    if (fragment_ != &fragment || step_ != Step::cancelled || correction_ == Correction::none) return Corrected::not_ready;
    if (!staging_.fits_parameters()) {
        drop_correction();
        return Corrected::not_ready;
    }
    const float *const values = flat_steps();
    fragment_ = nullptr;
    if (std::exchange(correction_, Correction::none) == Correction::zero) return Corrected::unchanged;
    PCCL_TRY(await_writers(fragment));
    PCCL_TRY(staging_.correct(owner_.arithmetic.queued_on()));
    if (staging_.rest().count == 0) return Corrected::written;
    owner_.arithmetic.access()->visit_in_parallel(staging_.rest(), Access::update, [values](const Range &range) {
        train::correct(range.parameter.type, range.elements, values + range.flat, range.count);
        return range.count;
    });
    return Corrected::written;
}

void OverlappedSync::drop_correction() {
    if (step_ != Step::cancelled || correction_ == Correction::none) return;
    if (correction_ == Correction::ready)
        owner_.arithmetic.add(owner_.state.base + fragment_->first, flat_steps() + fragment_->first, fragment_->count);
    correction_ = Correction::none;
    fragment_ = nullptr;
}

}  // namespace pccl::train
