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

class FragmentSync {
public:
    /// The parts of the trainer, which must outlive this.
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
    };
    struct OuterStepResult {
        bool is_made = false;
        std::size_t overflow = kAllFinite;  ///< an element that would not be finite, so that no step was made
        bool is_published = false;          ///< the program's parameters are the new outer ones
    };

    /// `averaging` is for the averager's thread.
    FragmentSync(const Owner &owner, std::unique_ptr<Arithmetic> averaging);

    /// The memory of the fragment's last average will be overwritten. A launch must follow.
    void claim(std::size_t fragment, std::uint32_t members);
    /// Whether the average computes the pseudo-gradient itself. Otherwise the caller writes it before the launch.
    bool computes_difference(std::uint32_t members) const;
    float *pseudo_gradient_of(const Fragment &fragment) const { return state_.pseudo_gradient + state_.place_of(fragment); }
    /// Adds the memory to the contribution, and starts its average in the background.
    Status launch(std::size_t fragment, Contribution c, std::uint32_t members);
    bool has_pending() const { return !pending_.empty(); }
    /// Waits for all pending averages, and leaves them to be collected.
    const std::deque<Average> &await_arrival() { return averager_->await_arrival(); }
    void await_earliest() { averager_->await_earliest(); }
    /// Waits for the earliest pending average.
    Collected collect();
    /// Makes the outer step with the fragment's collected average. `may_publish`: it may also write the program's parameters.
    Status apply(std::size_t index, bool may_publish, std::uint32_t members, OuterStepResult &result);
    /// The divisor of the last step.
    double penalty() const { return penalty_; }

    /// Adds the result of an average from an exact checkpoint, as if it had been launched.
    void restore(std::size_t fragment, Average average);
    bool replaces_residual(const Average &average) const;
    /// This peer has received the run's state.
    void renew();
    /// Parameters have thawed, so the state has new buffers.
    void regrow(const Growth &growth);
    /// This peer is out of the run. Waits for the pending averages, and drops them.
    void abandon();
    /// Aborts the pending averages, and ends all threads.
    void close();

    /// Newcomers fetch the state and the averages from this source; NULL: from none.
    void set_source(std::unique_ptr<StateSource> source) { source_ = std::move(source); }
    StateSource *source() const { return source_.get(); }
    bool has_followers() const { return source_ && source_->has_followers(); }
    /// With which newcomers repeat a step; NULL: an average holds the new parameters themselves.
    const OuterRule *rule_for_followers() const { return sharded_ ? nullptr : &rule_; }
    /// NULL unless the step is sharded.
    ShardedStep *sharded() const { return sharded_.get(); }

    // By fragment. Exact checkpoints and the shared state read and write them.
    std::vector<StoredAverage> &averages() { return averages_; }
    std::vector<StepFactors> &factors() { return factors_; }
    std::vector<NormHistory> &norms() { return norms_; }

private:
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
    std::vector<StepFactors> factors_;  ///< pcclOuterAuto's step for the collected average
    std::vector<NormHistory> norms_;
    std::deque<std::size_t> pending_;     ///< fragments, in order of launch
    std::uint32_t launched_members_ = 0;  ///< of the last average
    double penalty_ = 0.0;
    DeviceBus bus_{parameters_, config_.stream};
    std::optional<StreamedDifference> streamed_;  ///< of `difference_`
    std::optional<Difference> difference_;        ///< of the average in flight
    std::unique_ptr<AverageStreams> streams_;     ///< or NULL
    std::unique_ptr<ShardedStep> sharded_;        ///< or NULL
    std::unique_ptr<Reducer> whole_;              ///< or NULL
    // Last, because their threads use the other members.
    std::unique_ptr<StateSource> source_;
    std::unique_ptr<Averager> averager_;
};

}  // namespace pccl::train
