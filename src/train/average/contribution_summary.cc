// See train/average/contribution_summary.h.
#include "train/average/contribution_summary.h"

#include "train/average/averager.h"

namespace pccl::train {
namespace {

std::uint64_t microseconds(double seconds) { return static_cast<std::uint64_t>(seconds * 1e6); }

}  // namespace

ContributionSummary::ContributionSummary(const Contribution &c, std::uint64_t self, std::vector<std::uint64_t> extra)
    : verify_(c.verify), own_left_out_(c.not_finite != kAllFinite), own_stale_(c.stale), words_(kWords), given_{} {
    words_[kDigest] = c.digest;
    words_[kComplement] = ~c.digest;
    words_[kNonFinite] = own_left_out_ ? NonFiniteElement(self, c.not_finite).word() : 0;
    words_[kAverageTime] = c.average_s > 0.0 ? ~microseconds(c.average_s) : 0;  // the maximum of complements is the minimum
    words_[kStepTime] = microseconds(c.step_s);
    words_[kContinues] = c.last ? 0 : 1;
    words_.insert(words_.end(), extra.begin(), extra.end());
    highest_.resize(words_.size());
    given_[kCounts] = c.missing() ? 0.0 : 1.0;
    given_[kWeight] = c.missing() ? 0.0 : static_cast<double>(static_cast<float>(c.weight));
    given_[kStale] = own_stale_ ? 1.0 : 0.0;
    given_[c.entering ? kEntering : kLate] = c.late ? 1.0 : 0.0;
}

void ContributionSummary::add_to(OperationBatch &ops, std::uint64_t tag) {
    ops.add({given_.data(), sums_.data(), describe_reduce(given_.size(), pcclSum, tag, pcclDouble)});
    ops.add({words_.data(), highest_.data(), describe_reduce(words_.size(), pcclMax, tag + 1, pcclUint64)});
}

Result<std::uint32_t> ContributionSummary::run(OperationBatch &ops, Average &out) {
    const auto outcome = ops.run(out);
    const bool alone = outcome.code() == pcclTooFewPeers;
    if (!alone && !outcome) return outcome.error();
    if (alone) {
        out.world = 1;
        sums_ = given_;
        highest_ = words_;
    }
    const std::uint32_t members = alone ? 1 : ops.members();
    count(members, out);
    return members;
}

void ContributionSummary::count(std::uint32_t members, Average &out) const {
    out.counted = static_cast<std::uint32_t>(sums_[kCounts]);
    out.late = static_cast<std::uint32_t>(sums_[kLate]);
    out.entering = static_cast<std::uint32_t>(sums_[kEntering]);
    out.left_out = members - out.counted - out.late - out.entering;
    out.non_finite = NonFiniteElement(highest_[kNonFinite]);
    out.own_left_out = own_left_out_;
    const auto stale = static_cast<std::uint32_t>(sums_[kStale]);
    out.stale = stale != 0 && stale < members;  // at least one member must have a state to send
    out.own_stale = out.stale && own_stale_;
    out.diverged = verify_ && highest_[kDigest] != ~highest_[kComplement];
    out.nothing = out.counted == 0;
    out.average_s = highest_[kAverageTime] == 0 ? 0.0 : 1e-6 * static_cast<double>(~highest_[kAverageTime]);
    out.step_s = 1e-6 * static_cast<double>(highest_[kStepTime]);
    out.continues = highest_[kContinues] != 0;
    out.overflow = out.step_overflow = kAllFinite;
}

}  // namespace pccl::train
