// See train/epochs/shard_ledger.h.
//
// The packed words are: count, key, next, loans. Each loan follows as two words: its place, and its position in 40 bits below
// `is_read` in one bit and its holder from bit 44 on. The holder is 0 for a returned shard, 1 for a postponed one, and otherwise
// the slot plus 2.
#include "train/epochs/shard_ledger.h"

#include <algorithm>
#include <numeric>
#include <set>

#include "base/assert.h"

namespace pccl::train {
namespace {

constexpr std::size_t kLedgerHead = 4;
constexpr unsigned kHolderShift = 44;
constexpr std::uint64_t kReturnedHolder = 0;
constexpr std::uint64_t kPostponedHolder = 1;
constexpr std::uint64_t kFirstSlotHolder = 2;
constexpr std::uint64_t kMostShardPlaces = std::uint64_t{1} << 62U;

std::size_t unread_in(const ShardLedger::Loans &loans) {
    return static_cast<std::size_t>(std::ranges::count(loans, false, &ShardLoan::is_read));
}

bool keeps_spare(const ShardReport *report) {
    return std::ranges::any_of(report->marks, [](std::uint64_t mark) {
        return (mark & (ShardReport::kSpare | ShardReport::kReturned)) == ShardReport::kSpare;
    });
}

/// A member that has made no step yet outruns only a program that hangs.
bool outruns(const ShardReport &waiting, const ShardReport &other) {
    constexpr std::uint64_t kFactor = 3;
    constexpr std::uint64_t kUnknownStepUs = 3'000'000;
    return other.step_us / kFactor > (waiting.step_us != 0 ? waiting.step_us : kUnknownStepUs);
}

}  // namespace

bool ShardLedger::has_free() const {
    return !returned_.empty() || !postponed_.empty() || next_ % std::max<std::uint64_t>(list_.count, 1) != 0;
}

bool ShardLedger::has_ended_pass() const { return next_ != 0 && !has_free() && std::ranges::all_of(slots_, &Loans::empty); }

/// Returns whether a member has an unread shard, and is fast enough that `waiting` should let it end the pass.
bool ShardLedger::is_held_up(std::span<const ShardReport *const> reports, const ShardReport &waiting) const {
    for (std::size_t i = 0; i < slots_.size(); ++i) {
        if (unread_in(slots_[i]) != 0 && (!outruns(waiting, *reports[i]) || keeps_spare(reports[i]))) return true;
    }
    return false;
}

/// Returns the loans that the member keeps.
ShardLedger::Loans ShardLedger::settle(const Loans &loans, const ShardReport *report) {
    Loans kept;
    for (std::size_t i = 0; i < loans.size(); ++i) {
        const std::uint64_t mark = report && i < report->marks.size() ? report->marks[i] : 0;
        ShardLoan loan{loans[i].place, std::max(loans[i].position, mark & ShardReport::kPosition)};
        if ((mark & ShardReport::kDone) != 0) continue;
        if (!report) {
            (loan.position == 0 ? postponed_ : returned_).push_back(loan);
        } else if ((mark & ShardReport::kReturned) != 0) {
            returned_.push_back(loan);
        } else {
            loan.is_read = (mark & ShardReport::kRead) != 0;
            kept.push_back(loan);
        }
    }
    return kept;
}

bool ShardLedger::lend(Loans &to, bool may_begin_pass) {
    if (to.size() >= kMostLoans || !(has_free() || may_begin_pass)) return false;
    const bool has_new = next_ % list_.count != 0 || postponed_.empty();
    if (returned_.empty() && has_new) {
        to.push_back({next_++});
    } else {
        std::deque<ShardLoan> &from = returned_.empty() ? postponed_ : returned_;
        to.push_back(from.front());
        from.pop_front();
    }
    return true;
}

void ShardLedger::settle(std::span<const ShardReport *const> reports) {
    PCCL_ASSERT(reports.size() == slots_.size());
    std::vector<Loans> staying;
    for (std::size_t i = 0; i < reports.size(); ++i) {
        Loans kept = settle(slots_[i], reports[i]);
        if (!reports[i]) continue;
        if (list_.count == 0 && reports[i]->list.count != 0) list_ = reports[i]->list;
        staying.push_back(std::move(kept));
    }
    slots_ = std::move(staying);
}

void ShardLedger::lend(std::span<const ShardReport *const> reports, bool is_stuck, bool begins_passes) {
    is_scarce_ = false;
    outrun_.assign(slots_.size(), false);
    if (list_.count == 0) return;
    std::size_t lent = 0;
    for (const Loans &loans : slots_)
        lent += loans.size();
    std::vector<std::size_t> fastest_first(slots_.size());
    std::iota(fastest_first.begin(), fastest_first.end(), 0);
    std::ranges::stable_sort(fastest_first, {}, [&](std::size_t i) { return reports[i]->step_us; });
    // A member that waits in vain makes the others return their spare shards with their next reports.
    const bool has_no_way_out = is_stuck && std::ranges::none_of(reports, keeps_spare);
    for (const auto need : {ShardReport::Need::waits_with_samples, ShardReport::Need::waits}) {
        const bool must_step = has_no_way_out && need == ShardReport::Need::waits_with_samples;
        for (const std::size_t i : fastest_first) {
            if (reports[i]->need != need || reports[i]->list != list_ || unread_in(slots_[i]) != 0) continue;
            if (lend(slots_[i], next_ == 0 || (begins_passes && (must_step || !is_held_up(reports, *reports[i]))))) continue;
            is_scarce_ = true;
            for (std::size_t other = 0; other < slots_.size(); ++other)
                outrun_[other] = outrun_[other] || outruns(*reports[i], *reports[other]);
        }
    }
    // The members take turns, so that none collects the last shards of a pass.
    for (bool has_lent = true; has_lent && lent < kManyLoans;) {
        has_lent = false;
        for (std::size_t i = 0; i < slots_.size(); ++i) {
            if (reports[i]->list != list_ || unread_in(slots_[i]) >= reports[i]->wanted || !lend(slots_[i], next_ == 0)) continue;
            has_lent = true;
            ++lent;
        }
    }
}

void ShardLedger::pack(std::vector<std::uint64_t> &words, bool with_slots) const {
    if (list_.count == 0) return;
    const std::size_t head = words.size();
    words.insert(words.end(), {list_.count, list_.key, next_, 0});
    const auto add = [&](const auto &loans, std::uint64_t holder) {
        for (const ShardLoan &loan : loans) {
            const bool is_read = loan.is_read && with_slots;
            words.insert(words.end(), {loan.place, loan.position | (is_read ? ShardReport::kRead : 0) | holder << kHolderShift});
        }
    };
    add(returned_, kReturnedHolder);
    add(postponed_, kPostponedHolder);
    for (std::size_t slot = 0; slot < slots_.size(); ++slot)
        add(slots_[slot], with_slots ? kFirstSlotHolder + slot : kReturnedHolder);
    words[head + kLedgerHead - 1] = (words.size() - head - kLedgerHead) / 2;
}

std::optional<ShardLedger> ShardLedger::unpack(std::span<const std::uint64_t> words, std::size_t slots) {
    ShardLedger ledger;
    ledger.set_slots(slots);
    if (words.empty() || words[0] == 0) return ledger;
    if (words.size() < kLedgerHead || words[3] > (words.size() - kLedgerHead) / 2) return std::nullopt;
    if (std::max({words[0], words[1], words[2]}) > kMostShardPlaces) return std::nullopt;
    ledger.list_ = {words[0], words[1]};
    ledger.next_ = words[2];
    std::set<std::uint64_t> places;
    for (std::size_t at = kLedgerHead; at < kLedgerHead + 2 * words[3]; at += 2) {
        const std::uint64_t holder = words[at + 1] >> kHolderShift;
        const bool is_read = holder >= kFirstSlotHolder && (words[at + 1] & ShardReport::kRead) != 0;
        const ShardLoan loan{words[at], words[at + 1] & ShardReport::kPosition, is_read};
        if (loan.place >= ledger.next_ || !places.insert(loan.place).second || holder >= kFirstSlotHolder + slots)
            return std::nullopt;
        if (holder >= kFirstSlotHolder)
            ledger.slots_[holder - kFirstSlotHolder].push_back(loan);
        else
            (holder == kReturnedHolder ? ledger.returned_ : ledger.postponed_).push_back(loan);
    }
    return ledger;
}

}  // namespace pccl::train
