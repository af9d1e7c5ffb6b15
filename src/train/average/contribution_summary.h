// Two small reductions that accompany each average. They give every member the number of contributions, the sum of their
// weights, and whether the outer states are equal.
//
// Guarantee: all members at which an average succeeds get the same values. One thread uses this.
#pragma once

#include <array>
#include <cstddef>
#include <cstdint>
#include <vector>

#include "base/result.h"
#include "train/average/outliers.h"

namespace pccl::train {

class Collectives;
class OperationBatch;
struct Average;
struct Contribution;

constexpr std::size_t kAllFinite = SIZE_MAX;

/// What a program's early end means for the run. The numbers are below the word of any RunOrder.
enum class Stop : std::uint8_t { none, halts, finishes };

/// Names an element of a peer's contribution in one 64-bit word. The maximum over all peers is the word of one of them.
class NonFiniteElement {
public:
    NonFiniteElement() = default;
    explicit NonFiniteElement(std::uint64_t word) : word_(word) {}
    /// `peer` is the number of the peer in logs. `element` is an element of the fragment; the fragment's count stands for the
    /// weight.
    NonFiniteElement(std::uint64_t peer, std::size_t element) : word_((peer << kElementBits | (element & kElements)) + 1) {}

    explicit operator bool() const { return word_ != 0; }
    std::uint64_t word() const { return word_; }
    std::uint64_t peer() const { return (word_ - 1) >> kElementBits; }
    std::size_t element() const { return (word_ - 1) & kElements; }

private:
    static constexpr unsigned kElementBits = 42;  // the other 22 bits suffice for four million peers
    static constexpr std::uint64_t kElements = (std::uint64_t{1} << kElementBits) - 1;
    std::uint64_t word_ = 0;
};

class ContributionSummary {
public:
    /// `self` is the number of this peer. `extra` holds words of the method; all members get their maxima.
    ContributionSummary(const Contribution &c, std::uint64_t self, std::vector<std::uint64_t> extra = {});
    /// Adds the two reductions, with `tag` and `tag` + 1. This object must outlive them.
    void add_to(OperationBatch &ops, std::uint64_t tag);
    /// Replaces that of the contribution, before the reductions are launched.
    void set_movement(Movement movement);
    /// Runs the operations and writes the results of the reductions to `out`. Returns the number of members that took part. If
    /// no other member is left, this is 1, and the results are this member's own values. If the members find an outlier, all get
    /// pcclRankConnectionLost, so that they repeat the average.
    Result<std::uint32_t> run(OperationBatch &ops, Average &out);

    std::uint64_t extra(std::size_t i) const { return highest_[first_extra_ + i]; }
    double weights() const { return sums_[kWeight]; }
    /// The part of the divisor that no contribution has.
    double reserved_weights() const;

private:
    void count(std::uint32_t members, Average &out) const;
    std::uint32_t voters_of(const Average &average) const;
    Status guard(Collectives &collectives, std::uint32_t members, Average &out) const;
    Result<double> vote(Collectives &collectives, std::uint32_t members, Average &out) const;

    // The words from kLargest on, and the sums from kSquares on, are sent only with Contribution::plan.
    enum Word {
        kDigest,
        kComplement,
        kNonFinite,
        kAverageTime,
        kStepTime,
        kContinues,
        kThaws,
        kStops,
        kLargest,
        kSmallest,
        kOutlier,
        kRunSteps,
        kSteps,
        kLastNorm,
        kPeakNorm,
        kOtherNorm,
        kInnerMemory,
        kLeastDivisor,  ///< the bits of a double that is not negative, which have its order
        kWords
    };
    enum Sum {
        kCounts,
        kWeight,
        kStale,
        kLate,
        kEntering,
        kSquares,
        kOutliers,
        kDropped,
        kWeightSquares,
        kMoved,
        kMovedNorms,
        kWeightedSteps,  ///< from here on, only in an uneven average
        kNoiseSquares,
        kReservedWeight,
        kJumps,
        kPrograms,
        kSums
    };

    bool verify_, own_left_out_, own_stale_, measures_, weighted_, is_uneven_, may_jump_, by_tree_;
    double tolerance_;
    Movement movement_;  ///< none if it is clipped: it then takes no part in a vote
    std::uint64_t clipped_before_;
    std::uint64_t vote_tag_;
    std::size_t first_extra_;
    std::vector<std::uint64_t> words_, highest_;
    std::array<double, kSums> given_, sums_{};
};

}  // namespace pccl::train
