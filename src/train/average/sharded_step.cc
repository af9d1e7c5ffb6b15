// See train/average/sharded_step.h.
#include "train/average/sharded_step.h"

#include <algorithm>

#include "base/trainer_tags.h"
#include "train/compute/angle.h"
#include "train/compute/squares.h"
#include "train/simd/vector.h"

namespace pccl::train {
namespace {

constexpr std::uint64_t kAverageOverflows = std::uint64_t{1} << 63U;  // one bit above the number of the element

}  // namespace

/// Agrees whether all members use the same division, whether a member still lacks its part of the momentum, and which members
/// contribute.
Status ShardedStep::agree(const Contribution &c, const pcclShard_t &shard, bool &divide, Average &out) {
    const bool missing = !divided_ || resumed_ || shard_.membership != shard.membership;
    ContributionSummary summary(c, collectives_.self(), {shard.membership, ~shard.membership, resumed_ ? 2U : missing ? 1U : 0U});
    OperationBatch ops(collectives_);
    summary.add_to(ops, c.tag + 1);
    const auto members = summary.run(ops, out);
    if (!members) return members.error();
    if (summary.extra(0) != ~summary.extra(1))
        return Error{pcclRankConnectionLost, "a peer was lost while the outer state was being divided"};
    divide = *members == 1 ? missing : summary.extra(2) != 0 && rule_.has_momentum();
    resumed_ = summary.extra(2) == 2;
    return {};
}

/// Gathers the members' parts of the momentum, and divides it among the present members.
Status ShardedStep::redivide_momentum(const Contribution &c, const pcclShard_t &shard, Average &out) {
    std::fill_n(c.recv, c.count, 0.0F);
    if (divided_) std::ranges::copy(momentum_, c.recv + shard_.first);
    OperationBatch ops(collectives_);
    ops.add({c.recv, c.recv, describe_reduce(c.count, pcclSum, c.tag, pcclFloat)});
    if (auto outcome = ops.run(out); !outcome && outcome.code() != pcclTooFewPeers) return outcome;
    if (resumed_) PCCL_TRY(divide_by_holders(c, out));
    momentum_.assign(c.recv + shard.first, c.recv + shard.first + shard.elements);
    resumed_ = false;
    return {};
}

/// Peers that resume from copies of one checkpoint have each added the same part of the momentum.
Status ShardedStep::divide_by_holders(const Contribution &c, Average &out) {
    std::vector<float> holders(c.count, 0.0F);
    if (divided_) std::fill_n(holders.data() + shard_.first, momentum_.size(), 1.0F);
    OperationBatch ops(collectives_);
    ops.add({holders.data(), holders.data(), describe_reduce(c.count, pcclSum, c.tag + 3, pcclFloat)});
    if (auto outcome = ops.run(out); !outcome && outcome.code() != pcclTooFewPeers) return outcome;
    for (std::size_t i = 0; i < c.count; ++i)
        c.recv[i] /= std::max(holders[i], 1.0F);
    return {};
}

/// There is one fragment, so the elements keep their order.
void ShardedStep::regrow(const Growth &growth, const float *parameters) {
    parameters_ = parameters;
    pcclShard_t shard{};
    std::vector<float> grown;
    for (const Growth::Move &move : growth.moves) {
        const std::size_t first = std::max<std::size_t>(move.from, shard_.first);
        const std::size_t end = std::min<std::size_t>(move.from + move.count, shard_.first + momentum_.size());
        if (first >= end) continue;
        if (grown.empty()) shard.first = move.to + first - move.from;
        grown.resize(move.to + first - move.from - shard.first);
        grown.insert(grown.end(), momentum_.data() + (first - shard_.first), momentum_.data() + (end - shard_.first));
    }
    shard_ = shard;
    momentum_ = std::move(grown);
}

void ShardedStep::keep(OwnState &own) const {
    if (!divided_ || !rule_.has_momentum()) return;
    own.put("shard", &shard_.first);
    own.refer_to("shard momentum", momentum_.data(), momentum_.size() * sizeof(float));
}

bool ShardedStep::fits(const OwnState &own, std::size_t count) const {
    if (!own.has("shard momentum")) return true;
    std::uint64_t first = 0;
    if (!own.has_size("shard", sizeof first)) return false;
    own.get("shard", &first);
    const std::size_t bytes = own.parts.at("shard momentum").bytes;
    return bytes % sizeof(float) == 0 && first <= count && bytes / sizeof(float) <= count - first;
}

Status ShardedStep::resume(const OwnState &own) {
    if (!own.has("shard momentum") || !rule_.has_momentum()) return {};
    shard_ = {};
    own.get("shard", &shard_.first);
    momentum_.resize(own.parts.at("shard momentum").bytes / sizeof(float));
    divided_ = resumed_ = true;
    return own.get_buffer("shard momentum", momentum_.data());
}

/// Names the first element of this shard that is not finite, in the average or, if that is finite, in the new state. 0: all are
/// finite. Members take the maximum.
std::uint64_t ShardedStep::overflow_word(const pcclShard_t &shard) const {
    const std::size_t average = first_not_finite(gradient_.data(), gradient_.size());
    if (average != gradient_.size()) return (shard.first + average + 1) | kAverageOverflows;
    const std::size_t step =
        std::min(first_not_finite(next_.data(), next_.size()),
                 rule_.has_momentum() ? first_not_finite(next_momentum_.data(), next_momentum_.size()) : next_.size());
    return step == next_.size() ? 0 : shard.first + step + 1;
}

/// Adds up the measures of the members' shards of the average, and chooses the step.
Status ShardedStep::plan(const Contribution &c, const pcclShard_t &shard, bool alone, Average &out) {
    const double own = sum_of_squares(gradient_.data(), gradient_.size());
    if (alone) {
        out.measures = {1, own, own};
    } else {
        const std::uint32_t world = out.world;
        Angle angle;
        for (const op::Span span : sample_of(c.count, c.round)) {
            const std::size_t first = std::max<std::size_t>(span.begin, shard.first);
            const std::size_t end = std::min<std::size_t>(span.begin + span.count, shard.first + shard.elements);
            if (first < end) angle.add(&gradient_[first - shard.first], &momentum_[first - shard.first], end - first);
        }
        const std::array given{angle.sums[0], angle.sums[1], angle.sums[2], own};
        auto sums = given;
        OperationBatch ops(collectives_);
        ops.add({given.data(), sums.data(), describe_reduce(given.size(), pcclSum, c.tag + trainer_tags::kSizes, pcclDouble)});
        Status outcome = ops.run(out);
        if (outcome.code() == pcclTooFewPeers || (outcome && out.world != world))
            return Error{pcclRankConnectionLost, "a peer was lost while the outer step was being chosen"};
        PCCL_TRY(outcome);
        out.measures.cosine = Angle{{sums[0], sums[1], sums[2]}}.cosine();
        out.measures.average_square = sums.back();
    }
    out.factors = c.plan(out.measures);
    return {};
}

Status ShardedStep::attempt(const Contribution &c, Average &out) {
    c.result->reset(c.recv, c.count);
    pcclShard_t shard{};
    PCCL_TRY(collectives_.shard(c.count, shard));
    bool divide = false;
    PCCL_TRY(agree(c, shard, divide, out));
    if (out.nothing) return {};
    if (divide) {
        PCCL_TRY(redivide_momentum(c, shard, out));
        shard_ = shard;
        divided_ = true;
    }
    gradient_.resize(shard.elements);
    auto what = describe_reduce(c.count, pcclAvg, c.tag + trainer_tags::kScatter, pcclFloat);
    what.quantization_options = c.quantization;
    OperationBatch scatter(collectives_);
    scatter.add(
        {c.send, gradient_.data(), what, true, CollectiveOp::Kind::reduce_scatter, &shard, nullptr, c.residual, c.next_residual});
    auto outcome = scatter.run(out);
    const bool alone = outcome.code() == pcclTooFewPeers;
    if (!alone && !outcome) return outcome;
    if (alone) {  // all others were lost, and their parts of the momentum with them
        std::vector<float> whole(rule_.has_momentum() ? c.count : 0, 0.0F);
        if (divided_ && rule_.has_momentum())
            std::ranges::copy(momentum_, whole.begin() + static_cast<std::ptrdiff_t>(shard_.first));
        momentum_ = std::move(whole);
        gradient_.assign(c.send, c.send + c.count);
        shard.first = 0;
        shard.elements = c.count;
        shard_ = shard;  // this shard belongs to the previous membership: the next attempt divides again
        divided_ = true;
        if (c.missing()) {  // no member with a contribution is left
            out.nothing = true;
            out.world = 1;
            return {};
        }
    } else if (out.missing() != 0) {
        multiply(gradient_.data(), static_cast<float>(shard.world_size) / static_cast<float>(out.counted), gradient_.size());
    }

    if (c.plan) PCCL_TRY(plan(c, shard, alone, out));
    next_.assign(parameters_ + shard.first, parameters_ + shard.first + shard.elements);
    next_momentum_ = momentum_;
    static_cast<void>(rule_.step(next_.data(), rule_.has_momentum() ? next_momentum_.data() : nullptr, gradient_.data(),
                                 out.factors.value_or(factors_), shard.elements));
    const std::uint64_t overflow = overflow_word(shard);
    std::uint64_t any_overflow = overflow;
    if (alone) {
        std::ranges::copy(next_, c.recv);
        out.world = 1;
    } else {
        OperationBatch gather(collectives_);
        gather.add({next_.data(), c.recv, describe_reduce(c.count, pcclSum, c.tag + 5, pcclFloat), false,
                    CollectiveOp::Kind::all_gather, &shard});
        gather.add({&overflow, &any_overflow, describe_reduce(1, pcclMax, c.tag + 6, pcclUint64)});
        outcome = gather.run(out);
        // A member that is now alone repeats the step and then detects that it is alone.
        if (outcome.code() == pcclTooFewPeers) return Error{pcclRankConnectionLost, outcome.what()};
        if (!outcome) return outcome;
    }
    if (any_overflow != 0) {
        const bool of_average = (any_overflow & kAverageOverflows) != 0;
        out.nothing = true;
        (of_average ? out.overflow : out.step_overflow) = (any_overflow & ~kAverageOverflows) - 1;
        return {};
    }
    momentum_.swap(next_momentum_);
    return {};
}

}  // namespace pccl::train
