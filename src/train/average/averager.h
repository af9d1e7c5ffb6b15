// Averages in the background, one after another. An average is an all-reduce and the small reductions that belong to it. It is
// repeated among the survivors until it succeeds.
//
// Guarantee: an average ends the same way at all members that do not leave. All of its reductions are done by the same members,
// or all are repeated, so a weight always belongs to the contribution that it was sent with. Each attempt has the same
// contribution. A contribution that is not finite is left out: its peer contributes zeros, all members learn this with
// the average (train/average/contribution_summary.h), and the average is that of the others. The same holds for a peer whose
// program is late (train/methods/outer/attendance.h). Where all contributions are finite, no bit of the average depends on this.
// A worker carries out the launched averages in the order of the launch() calls. One thread owns the averager and calls it.
#pragma once

#include <atomic>
#include <cstddef>
#include <cstdint>
#include <deque>
#include <functional>
#include <memory>
#include <optional>
#include <utility>
#include <vector>

#include "base/lineage.h"
#include "base/result.h"
#include "train/average/contribution_summary.h"
#include "train/average/stored_average.h"
#include "train/compute/arithmetic.h"
#include "train/compute/difference.h"
#include "train/compute/step_factors.h"
#include "train/run/collectives.h"
#include "train/run/worker.h"

namespace pccl::train {

class AverageStreams;

/// One average of float32 elements.
struct Contribution {
    float *send = nullptr;                                ///< `count` elements and, if weighted, a spare one
    float *recv = nullptr;                                ///< as `send`; receives the average
    float *residual = nullptr, *next_residual = nullptr;  ///< with error feedback, as in pcclReduceOptions_t
    std::size_t count = 0;
    std::uint64_t tag = 0;  ///< first of kTagsPerAverage consecutive tags
    pcclQuantizationOptions_t quantization{};
    std::uint32_t quantization_block = 0;  ///< as in CollectiveOp
    bool makes_links = false;              ///< as in CollectiveOp; if that fails, the average takes the ring with 8 bits
    bool weighted = false;
    double weight = 1.0;
    std::size_t not_finite = kAllFinite;  ///< the first element that is not finite; `count` names the weight
    bool late = false;                    ///< there is no contribution, because the program has not come to the end of the round
    bool stale = false;                   ///< this peer has contributed nothing for several rounds and needs the run's state
    bool verify = false;                  ///< compare `digest` with the others'
    std::uint64_t digest = 0;
    double average_s = 0.0, step_s = 0.0;  ///< time of this peer's last average, and of its inner steps; 0: not known
    bool entering = false;                 ///< with `late`: this peer was admitted after the round's inner steps
    bool last = false;                     ///< this peer makes its last rounds
    bool very_last = false;                ///< and no average follows this one
    bool thaws = false;                    ///< the program trains a parameter that has not thawed
    Stop stop = Stop::none;                ///< of the program
    RunOrder order{};                      ///< that ends training, if this peer has received one

    StoredAverage *result = nullptr;         ///< describes `recv` afterwards
    const Difference *difference = nullptr;  ///< in place of `send`; or NULL
    /// If `send` is `recv`: writes the pseudo-gradient again. For a Reducer, it also applies the weight.
    std::function<void()> refill;
    /// A `difference` is checked only if the average is not finite, which all members then repeat. Equal at all members.
    bool optimistic = false;
    std::function<void(const Average &)> arrived;  ///< called on the worker; or empty
    std::vector<std::uint64_t> words;              ///< of the method, for a WholeAverage; all members get their maxima
    std::vector<std::uint64_t> words_if_flawed;    ///< replace them if the contribution is left out
    /// Waits on the worker until `send` is written, and can set `not_finite`; or empty.
    std::function<void(Contribution &)> await_values;
    /// The last part of each attempt, which can make further reductions; or empty.
    std::function<Status(const Average &)> conclude;

    /// pcclOuterAuto: chooses the step for the average, on the worker. If it is set, outliers are clipped (outliers.h).
    std::function<StepFactors(const AverageMeasures &)> plan;
    const float *parameters = nullptr;  ///< the outer ones, if `plan` needs their norm
    const float *momentum = nullptr;    ///< with `plan`: the fragment's, unless the step is sharded
    std::uint64_t round = 0;            ///< chooses the sample that is compared with the momentum
    std::uint64_t run_steps = 0;        ///< the program's last inner step; 0: not known
    std::uint64_t steps = 1;            ///< inner steps in the pseudo-gradient
    /// Contributions can be from different times, and so have other learning rates. An outlier must then exceed all earlier
    /// rounds too.
    bool is_uneven = false;
    bool summary_by_tree = false;  ///< it has more hops, and fewer bytes at any one member
    Movement other_norm{};         ///< the largest usual norm of the other fragments in their last round
    std::uint64_t inner_memory = 0;
    double reserved_weight = 0.0;     ///< in an uneven average: counts in the divisor, for steps that a later one will have
    double least_divisor = 0.0;       ///< of an uneven average, so that old steps do not count in full
    bool by_program = false;          ///< `least_divisor` applies only if two programs take part, even without steps
    double tolerance = 0.0;           ///< usual norms that an outlier must exceed too; equal at all members
    bool may_jump = false;            ///< in an uneven average: this peer's learning rate can have jumped since the last round
    Movement movement;                ///< with `plan`; the averager measures it
    NormHistory norms;                ///< with `plan`
    std::optional<float> clipped_by;  ///< a factor: the members have found that it is an outlier. `movement` includes it

    bool missing() const { return late || clipped_by == 0.0F || not_finite != kAllFinite; }
    bool is_streamed() const { return difference && difference->streamed; }
    bool is_measured() const { return plan && !missing() && !(weighted && weight == 0.0); }
};

constexpr std::uint64_t kTagsPerAverage = 8;

/// Contributions that were clipped because they were far larger than the others.
struct Outliers {
    std::uint32_t count = 0;
    std::uint32_t dropped = 0;  ///< those of them that keep nothing, and so do not count in the average
    std::uint64_t peer = 0;     ///< the largest of their numbers
    double ratio = 0.0;         ///< the largest norm, as a multiple of the others'
    bool own = false;           ///< this peer's is one of them
    float own_scale = 1.0F;
    Movement own_movement;  ///< after the clipping
};

struct Average {
    Status outcome;
    std::uint32_t world = 0;  ///< members that took part; 1: all others were lost, and this is the own contribution
    bool nothing = false;  ///< there is no average: the weights add up to 0, no contribution counts, or the average is not finite
    bool diverged = false;                    ///< the digests differ; equal at all members
    std::uint32_t counted = 0, left_out = 0;  ///< contributions in the average; contributions that were not finite
    std::uint32_t late = 0;                   ///< members without a contribution, because their programs were late
    std::uint32_t entering = 0;               ///< members without a contribution, because they have just been admitted
    NonFiniteElement non_finite;              ///< one of the contributions that were left out
    std::size_t overflow = kAllFinite;  ///< the first element of the average that is not finite although all contributions are
    std::size_t step_overflow =
        kAllFinite;            ///< an element of the outer step that is not finite although the average is (sharded steps)
    bool stale = false;        ///< some members, but not all, need the run's state; equal at all members
    bool lacks_links = false;  ///< Contribution::makes_links has failed; equal at all members
    bool own_left_out = false, own_stale = false;
    bool continues = true;   ///< a member is not in its last rounds; equal at all members
    bool is_last = false;    ///< no member makes another average; equal at all members
    bool thaws = false;      ///< of any contribution
    Stop stop = Stop::none;  ///< the largest of the contributions
    RunOrder order{};        ///< of any contribution
    std::uint64_t tx_bytes = 0;
    std::uint64_t rx_bytes = 0;
    double weight = 0.0;   ///< the sum over the contributions that count
    double seconds = 0.0;  ///< time from launch to end
    /// The shortest `average_s` and the longest `step_s` of all contributions: waiting for others lengthens both. 0: not known.
    double average_s = 0.0, step_s = 0.0;

    std::vector<std::uint64_t> words;  ///< the maxima of Contribution::words
    Outliers outliers;
    NormHistory norms;                   ///< including this average
    AverageMeasures measures;            ///< with Contribution::plan
    std::optional<StepFactors> factors;  ///< its result, if there is an average

    std::uint32_t missing() const { return left_out + late + entering + outliers.dropped; }
};

/// Operations that are launched at the same time and have one outcome.
class OperationBatch {
public:
    explicit OperationBatch(Collectives &collectives) : collectives_(collectives) {}
    void add(const CollectiveOp &reduce) { operations_.push_back(reduce); }
    /// The other operations are launched when the first has ended, and `between` has written their input.
    void after_first(std::function<void()> between) { between_ = std::move(between); }
    /// Waits for all operations, including after a failure, and adds up their bytes. After pcclRankConnectionLost the caller
    /// repeats them, as all members do. `out.world` is the world size of the first operation. The other operations must have the
    /// same size, or a larger size if the first was repaired.
    Status run(Average &out);
    /// Members that took part in the operations after the first.
    std::uint32_t members() const { return members_; }
    Collectives &collectives() const { return collectives_; }

private:
    Collectives &collectives_;
    std::uint32_t members_ = 0;
    std::vector<CollectiveOp> operations_;
    std::function<void()> between_;
};

pcclReduceDescriptor_t describe_reduce(std::size_t count, pcclRedOp_t op, std::uint64_t tag, pcclDataType_t type);

/// One way to carry out an average.
class Reducer {
public:
    virtual ~Reducer() = default;
    /// Makes one attempt. After pcclRankConnectionLost the caller makes another.
    virtual Status attempt(const Contribution &c, Average &out) = 0;
};

/// An average as one all-reduce, with the summary of the contributions (train/average/contribution_summary.h).
class WholeAverage final : public Reducer {
public:
    /// `streams` NULL: the operation reads and writes whole buffers.
    WholeAverage(Collectives &collectives, Arithmetic &arithmetic, AverageStreams *streams)
        : collectives_(collectives), arithmetic_(arithmetic), streams_(streams) {}
    Status attempt(const Contribution &c, Average &out) override;

private:
    Collectives &collectives_;
    Arithmetic &arithmetic_;
    AverageStreams *const streams_;
};

/// Makes the contribution the average of a peer that is alone. `was_alone`: no operation can have overwritten it.
void keep_own_contribution(const Contribution &c, std::size_t count, bool was_alone, Arithmetic &arithmetic,
                           const AverageStreams *streams);

class Averager {
public:
    /// The arguments must outlive the averager, whose worker alone uses `arithmetic` during an average. Once `interrupted` is
    /// set, nothing is repeated. A peer needs the run's state when `stale_after` of its contributions in a row were not finite.
    Averager(Collectives &collectives, Reducer &reducer, Arithmetic &arithmetic, const std::atomic<bool> &interrupted,
             std::uint32_t stale_after);
    ~Averager();  ///< aborts the averages in flight
    Averager(const Averager &) = delete;
    Averager &operator=(const Averager &) = delete;

    void launch(const Contribution &contribution);
    /// Waits for the earliest launch that was not waited for, and returns its result.
    Average wait();
    /// After this, wait() does not block.
    void await_earliest();
    /// Waits for all launches, and returns the results that wait() will return.
    const std::deque<Average> &await_arrival();
    /// Adds a result for wait(), as if it had been launched. Must not be called while an average is in flight.
    void restore(Average average) { averages_.push_back(std::move(average)); }
    /// Aborts the averages in flight, whose results are then failures, and ends the worker. Nothing may be launched afterwards.
    void close();
    /// This peer has the run's state now. Must not be called while an average is in flight.
    void renew() { streak_ = 0; }

private:
    Average carry_out(Contribution c);
    void weigh(Contribution &c);
    void check(Contribution &c) const;
    void measure(Contribution &c);
    Status agree_on_links(Contribution &c, Average &out);
    Status attempt_until_done(Contribution &c, Average &out);

    Collectives &collectives_;
    Reducer &reducer_;
    Arithmetic &arithmetic_;
    const std::atomic<bool> &interrupted_;
    std::atomic<bool> stop_{false};
    const std::uint32_t stale_after_;
    std::uint32_t streak_ = 0;      ///< contributions in a row that were left out; only the worker uses it
    std::deque<Average> averages_;  ///< one for each launch that was not waited for
    std::unique_ptr<Worker> worker_;
};

}  // namespace pccl::train
