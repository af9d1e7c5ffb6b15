// See train/epochs/shard_share.h.
#include "train/epochs/shard_share.h"

#include <algorithm>
#include <utility>

namespace pccl::train {

void ShardShare::Progress::add_to(std::uint64_t step) {
    if (given != (steps.empty() ? whole : steps.back().second)) steps.emplace_back(step, given);
}

ShardShare::Loans ShardShare::open(const ShardList &list, const Loans &loans, std::uint64_t wanted) {
    list_ = list;
    wanted_open_ = wanted;
    Loans unread;
    for (const bool is_open : {true, false}) {
        for (const ShardLoan &loan : loans) {
            Progress &progress = by_place_[loan.place];
            if (progress.is_open != is_open || progress.is_read() || progress.is_given_up || progress.is_returning) continue;
            if (!is_open && unread.size() >= wanted) break;
            progress.is_open = true;
            unread.push_back({loan.place, std::max(loan.position, progress.given & ShardReport::kPosition)});
        }
    }
    return unread;
}

void ShardShare::note(std::uint64_t place, std::uint64_t position, bool is_read, std::optional<std::uint64_t> step) {
    const auto found = by_place_.find(place);
    if (found == by_place_.end() || !found->second.is_open || found->second.is_read()) return;
    Progress &progress = found->second;
    progress.given = std::min(position, ShardReport::kPosition) | (is_read ? ShardReport::kDone : 0);
    finished_ += is_read ? 1 : 0;
    if (step) progress.add_to(*step);
}

void ShardShare::give_up() {
    for (auto &[place, progress] : by_place_)
        progress.is_given_up |= progress.is_open;
}

void ShardShare::forfeit() {
    for (auto &[place, progress] : by_place_) {
        progress.given = progress.whole;
        progress.steps.clear();
    }
}

void ShardShare::end_pass() {
    list_ = {};
    by_place_.clear();
}

void ShardShare::end_step(std::uint64_t number) {
    ++steps_;
    for (auto &[place, progress] : by_place_)
        progress.add_to(number);
}

void ShardShare::set_waiting(bool is_waiting) {
    is_waiting_ = is_waiting;
    has_reported_need_ = false;
    has_waited_in_vain_ = false;
}

/// A peer asks for twice the shards that it has lately finished between two averages, so that its program does not wait. If it
/// has run dry, that number says nothing, so it asks for as many as its samples need.
ShardReport ShardShare::report(const Loans &loans, std::uint64_t whole_step, bool is_scarce, std::uint64_t steps_ahead) {
    if (const std::uint64_t steps = std::exchange(steps_, 0); is_waiting_ && steps != 0 && steps < steps_ahead / 2) {
        finished_ = std::min<std::uint64_t>(finished_ * (steps_ahead / 2) / steps, ShardLedger::kMostLoans);
        ++dry_reports_;
    }
    usually_finished_ = std::max(std::exchange(finished_, 0), 3 * usually_finished_ / 4);
    has_reported_need_ = is_waiting_;
    ShardReport out{list_, is_scarce ? 0 : wanted_open_ + 2 * usually_finished_ + 1,
                    is_waiting_ ? ShardReport::Need::waits : ShardReport::Need::none};
    for (const ShardLoan &loan : loans) {
        Progress &progress = by_place_[loan.place];
        for (; !progress.steps.empty() && progress.steps.front().first <= whole_step; progress.steps.pop_front())
            progress.whole = progress.steps.front().second;
        progress.is_returning |= is_scarce && !progress.is_open && !is_waiting_;
        progress.is_returning |= progress.is_given_up && progress.given == progress.whole;
        out.marks.push_back(progress.whole | (progress.is_read() ? ShardReport::kRead : 0) |
                            (progress.is_returning ? ShardReport::kReturned : 0) | (progress.is_open ? 0 : ShardReport::kSpare));
    }
    return out;
}

/// The ledger can lend a returned shard to the same peer again.
void ShardShare::follow(const Loans &loans) {
    std::erase_if(by_place_, [&](const auto &entry) {
        return entry.second.is_returning || std::ranges::find(loans, entry.first, &ShardLoan::place) == loans.end();
    });
    has_waited_in_vain_ = has_reported_need_ && std::ranges::all_of(loans, &ShardLoan::is_read);
}

}  // namespace pccl::train
