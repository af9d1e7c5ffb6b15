// Moves the arithmetic of a fragment sync out of the program's way.
//
//  1. The program takes a copy of the fragment: into the staging buffer from a GPU, and into the pseudo-gradient's memory
//     otherwise.
//  2. The averager's thread turns the copy into the pseudo-gradient, and moves the base. It then makes the average.
//  3. That thread makes the outer step, and computes the *correction*: the base minus the new outer parameters.
//  4. At a later step, the program subtracts the correction from its parameters.
//
// Step 3 also moves the base, so drop_correction() must precede any other use of the base or of the pseudo-gradient's memory.
// A caller that needs the outer state before step 3 has begun cancels that step, and the sync then ends on the caller's thread.
// The threads that feed the schedule call everything, except where a function names the averager's thread.
#pragma once

#include <atomic>
#include <optional>

#include "train/compute/staging.h"
#include "train/methods/adaptive/erased_steps.h"
#include "train/methods/outer/fragment_sync.h"

namespace pccl::train {

/// Carries one fragment at a time through the four steps above.
class OverlappedSync {
public:
    /// The trainer's objects must outlive this one.
    OverlappedSync(const FragmentSync::Owner &owner, FragmentSync &sync);

    Staging &staging() { return staging_; }

    /// Makes step 1, and returns true. Returns false for a small model in host memory, whose passes cost less than two changes
    /// of thread. A GPU that has not made the copy within `grace` contributes nothing, and keeps its steps.
    Result<bool> take(const Fragment &fragment, std::chrono::duration<double> grace);
    /// Returns whether the present sync has begun with take(), and can still end with correct().
    bool is_active() const { return fragment_ != nullptr; }

    /// Lets the contribution make step 2, if take() has begun this sync. Its launch must follow, or else end().
    void attach(Contribution &c);
    /// Makes step 3, on the averager's thread.
    void step_ahead(const Average &average, ErasedSteps &erased);

    /// Waits for step 3 if that has begun, and cancels it otherwise. Returns whether it has made an outer step that end() has
    /// not followed yet.
    bool hold();
    /// Lets step 3 wait while the result exists (Readers::enter), without cancelling it. Null: that step has begun.
    std::shared_ptr<void> begin_reading();
    /// Waits for the end of step 2.
    void await_contribution();

    struct Outcome {
        /// An error of the GPU.
        Status status;
        /// Whether the GPU was too late for the average.
        bool was_late = false;
        /// The time that steps 2 and 3 have added to the average.
        double seconds = 0.0;
    };
    /// Ends the work of the averager's thread. Call it when the average has ended, or was dropped.
    Outcome end();
    /// Returns a fragment in which a value was not finite, once. The base of that fragment is undefined.
    std::optional<std::size_t> take_flaw() { return std::exchange(flawed_, std::nullopt); }

    enum class Corrected : std::uint8_t { not_ready, unchanged, written };
    /// Makes step 4, if step 3 has prepared it for this fragment.
    Result<Corrected> correct(const Fragment &fragment);
    /// Gives up step 4, and moves the base back.
    void drop_correction();

private:
    /// Consecutive elements of one type.
    struct Block {
        pcclDataType_t type = pcclFloat;
        std::size_t flat = 0;
        std::size_t count = 0;
    };
    enum class Step : std::uint8_t { cancelled, allowed, running, made };
    enum class Correction : std::uint8_t { none, zero, ready };

    Status await_writers(const Fragment &fragment);
    void contribute(Contribution &c);
    bool subtract_from_base(std::size_t first, const float *values);
    void prepare_correction();
    std::size_t index() const { return static_cast<std::size_t>(fragment_ - owner_.layout.fragments.data()); }
    /// Returns the pseudo-gradient's memory, as element 0 of a flat buffer.
    float *flat_steps() const { return sync_.pseudo_gradient_of(*fragment_) - fragment_->first; }

    const FragmentSync::Owner owner_;
    FragmentSync &sync_;
    Staging staging_;

    const Fragment *fragment_ = nullptr;
    /// The fragment's elements. The averager's thread must not read the parameters' types, which the program can change.
    std::vector<Block> blocks_;
    std::chrono::duration<double> grace_{};
    std::atomic<bool> is_contributing_ = false;
    std::atomic<Step> step_ = Step::cancelled;
    std::optional<std::size_t> flawed_;

    // The averager's thread writes these fields.
    Outcome outcome_;
    bool is_finite_ = true;
    Correction correction_ = Correction::none;
};

}  // namespace pccl::train
