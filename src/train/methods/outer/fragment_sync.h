// Launches, collects and applies the averages of fragments. It owns their buffers and the averager, and knows no schedule.
//
// Guarantee: averages are collected in the order of their launches. apply() changes parameters, momentum and counters of the
// outer state completely or not at all. One thread at a time calls it.
#pragma once

#include <deque>
#include <memory>
#include <optional>
#include <vector>

#include "train/average/average_streams.h"
#include "train/average/averager.h"
#include "train/average/sharded_step.h"
#include "train/catch_up/state_source.h"
#include "train/compute/outer_rule.h"

namespace pccl::train {

/// Runs the averages of the model's fragments in the background, and makes their outer steps.
class FragmentSync {
public:
    /// References to the trainer's objects, which must outlive the FragmentSync.
    struct Owner {
        const pcclTrainerConfig_t &config;
        Collectives &collectives;
        const std::vector<Parameter> &parameters;
        const Layout &layout;
        OuterState &state;
        Arithmetic &arithmetic;
        const std::atomic<bool> &interrupted;
        device::Place place;
    };
    struct Collected {
        std::size_t fragment = 0;
        Average average;
        /// The result of digest_later().
        std::optional<std::uint64_t> digest;
    };
    struct OuterStepResult {
        bool is_made = false;
        /// The index of an element that would not be finite, so that no step was made. It is kAllFinite otherwise.
        std::size_t overflow = kAllFinite;
        /// Whether the step has also copied the new outer parameters to the program's parameters.
        bool is_published = false;
    };

    /// `averaging` is a separate Arithmetic, which the averager's thread uses.
    FragmentSync(const Owner &owner, std::unique_ptr<Arithmetic> averaging);

    /// Frees the memory of the fragment's last average for the next one, so that newcomers no longer read it. A launch must
    /// follow.
    void claim(std::size_t fragment, std::uint32_t members);
    /// Returns whether the average computes the pseudo-gradient itself. Otherwise the caller must write it before the launch.
    bool computes_difference(std::uint32_t members) const;
    float *pseudo_gradient_of(const Fragment &fragment) const { return state_.pseudo_gradient + state_.place_of(fragment); }
    /// Lets the averager's thread compute the contribution's digest. No other average may be pending until it is collected.
    void digest_later(Contribution &c, const Counters &counters);
    /// Fills in the contribution's buffers, and starts its average in the background.
    Status launch(std::size_t fragment, Contribution c, std::uint32_t members);
    bool has_pending() const { return !pending_.empty(); }
    /// Waits for all pending averages, and leaves them to be collected.
    const std::deque<Average> &await_arrival() { return averager_->await_arrival(); }
    void await_earliest() { averager_->await_earliest(); }
    /// Waits for the earliest pending average.
    Collected collect();
    /// Makes the outer step with the collected average of fragment `index`. With `may_publish`, it may also write the program's
    /// parameters.
    Status apply(std::size_t index, bool may_publish, std::uint32_t members, OuterStepResult &result);
    /// Makes the arithmetic of the next apply() now, on the averager's thread, with "auto" only. Nobody may use the outer state
    /// meanwhile, and its counters lack the step until apply(). Returns whether the step has changed the state.
    bool step_ahead(std::size_t index, const Average &average);
    /// Returns the staleness penalty by which the last outer step has divided its average (StepFactors::penalty).
    double penalty() const { return penalty_; }

    /// Adds the result of an average from an exact checkpoint, as if it had been launched.
    void restore(std::size_t fragment, Average average);
    bool replaces_residual(const Average &average) const;
    /// Forgets the history of this peer's contributions, after it has received the run's state.
    void renew();
    /// Adapts to the new buffers that the outer state has after parameters have thawed.
    void regrow(const Growth &growth);
    /// Waits for the pending averages, and drops them. Call it when this peer is out of the run.
    void abandon();
    /// Aborts the pending averages, and ends all threads.
    void close();

    /// Sets the source from which newcomers fetch the state and the averages. With NULL, this peer serves none.
    void set_source(std::unique_ptr<StateSource> source) { source_ = std::move(source); }
    StateSource *source() const { return source_.get(); }
    bool has_followers() const { return source_ && source_->has_followers(); }
    /// Returns the rule with which newcomers repeat an outer step, or NULL if an average holds the new parameters themselves.
    const OuterRule *rule_for_followers() const { return sharded_ ? nullptr : &rule_; }
    /// Returns the outer step that is divided among the members, or NULL if `sharded` is not configured.
    ShardedStep *sharded() const { return sharded_.get(); }

    // These vectors have one entry for each fragment. Exact checkpoints and the shared state read and write them.
    std::vector<StoredAverage> &averages() { return averages_; }
    std::vector<StepFactors> &factors() { return factors_; }
    std::vector<NormHistory> &norms() { return norms_; }

private:
    /// The result of the arithmetic of an outer step.
    struct Stepped {
        Status outcome;
        OuterStepResult result;
        /// The squared distance by which the outer parameters have moved, if the rule measures that.
        double squares = 0.0;
    };

    Stepped step(std::size_t index, const StepFactors &factors, bool may_publish, std::uint32_t members, Arithmetic &arithmetic);
    void add_buffers(std::size_t index, Contribution &c, std::uint32_t members);
    bool is_optimistic() const;

    const pcclTrainerConfig_t &config_;
    const MethodTraits &method_;
    Collectives &collectives_;
    const std::vector<Parameter> &parameters_;
    const Layout &layout_;
    OuterState &state_;
    Arithmetic &arithmetic_;
    const device::Place place_;
    const OuterRule rule_;
    const std::unique_ptr<Arithmetic> averaging_;

    std::vector<StoredAverage> averages_;
    /// For each fragment, the factors that pcclOuterAuto has chosen for the collected average.
    std::vector<StepFactors> factors_;
    std::vector<NormHistory> norms_;
    /// The fragments whose averages are not collected yet, in the order of their launch.
    std::deque<std::size_t> pending_;
    /// The number of members at the launch of the last average.
    std::uint32_t launched_members_ = 0;
    double penalty_ = 0.0;
    /// The result of step_ahead(), until apply() takes it.
    std::optional<Stepped> ahead_;
    /// The result of digest_later(), until collect() takes it.
    std::optional<std::uint64_t> digest_;
    DeviceBus bus_{parameters_, config_.stream};
    /// Streams `difference_` from the GPU, if a parameter is there.
    std::optional<StreamedDifference> streamed_;
    /// The pseudo-gradient of the average in flight, if that is computed on demand.
    std::optional<Difference> difference_;
    /// Feeds averages in host memory chunk by chunk. It is NULL if they use plain buffers.
    std::unique_ptr<AverageStreams> streams_;
    /// Makes the average and the outer step if `sharded` is configured, and is NULL otherwise.
    std::unique_ptr<ShardedStep> sharded_;
    /// Makes the average unless `sharded` is configured, in which case it is NULL.
    std::unique_ptr<Reducer> whole_;
    // These two fields must come last, because their threads use the other fields.
    std::unique_ptr<StateSource> source_;
    std::unique_ptr<Averager> averager_;
};

}  // namespace pccl::train
