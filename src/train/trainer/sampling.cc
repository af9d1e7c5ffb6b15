// See train/trainer/sampling.h.
#include "train/trainer/sampling.h"

#include <optional>

#include "base/arguments.h"
#include "train/run/runner_files.h"

namespace pccl::train {
namespace {

void list_places(const SampleAccount::Ranges &ranges, Places &out) {
    out.clear();
    for (const SampleRange &range : ranges)
        out.emplace_back(range.first, range.count);
}

}  // namespace

bool Sampling::has_ended(std::uint64_t epoch) const {
    const std::uint64_t position = model_.state().counters.inner_steps;
    return position >= program_.run_steps || epochs_->epoch_at(position).number > epoch;
}

bool Sampling::trains_on() const { return !life_.has_left() && (reporter_.status().events & PCCL_TRAINER_RUN_FINISHED) == 0; }

Status Sampling::check_shares_epochs() const {
    if (life_.is_closed()) return closed_error();
    if (!epochs_) return Error{pcclInvalidUsage, "this trainer shares no epochs. Call pcclTrainerShareEpochs before it joins"};
    if (!life_.trains()) return Error{pcclInvalidUsage, "this peer is not in the run. Call pcclTrainerJoin first"};
    return {};
}

Status Sampling::upcoming_samples(std::uint64_t epoch, std::uint64_t most, Places &out) const {
    PCCL_TRY(check_shares_epochs());
    list_places(epochs_->upcoming(epoch, most), out);
    return {};
}

/// The processes of an island meet first, so that no sync in the background comes between their calls.
Status Sampling::take_samples(std::uint64_t epoch, std::uint64_t most, Places &out) {
    PCCL_TRY(check_shares_epochs());
    if (!consensus_.is_single_process()) PCCL_TRY(membership_.leave_on_failure(method_.attend()));
    if (!epochs_->has_begun_epoch()) method_.on_epoch_begins();
    list_places(epochs_->take(epoch, has_ended(epoch) ? 0 : most), out);
    return {};
}

/// The whole wait is one call. Between two calls, syncs in the background would take the place of those with the program's steps,
/// and would deal its new samples to others. The events add to those of the last step, so that the program can look at them once.
Status Sampling::await_samples(std::uint64_t epoch, std::uint64_t most, const std::string &attachment, Places &out) {
    out.clear();
    OpenWait wait;
    std::optional<std::uint64_t> done;
    while (trains_on()) {
        PCCL_TRY(take_samples(epoch, most, out));
        if (!out.empty() || has_ended(epoch)) break;
        if (const std::uint64_t now = epochs_->account().done(); std::exchange(done, now) != now)
            wait = collectives_.open_wait("the other members' last steps of this epoch", OpenWaits::Progress::none);
        PCCL_TRY(stepper_.sync_while_waiting(attachment));
    }
    return {};
}

Status Sampling::next_samples(std::uint64_t epoch, std::uint64_t most, Places &out) {
    reporter_.status().events = life_.has_left() ? PCCL_TRAINER_LEFT : 0;
    return await_samples(epoch, most, "", out);
}

// ---- Shards

Status Sampling::take_shards(const ShardList &list, std::uint64_t wanted, ShardLedger::Loans &out) {
    PCCL_TRY(check_shares_epochs());
    if (list.count == 0 || list.count > SampleAccount::kMostSamples)
        return invalid("shards is " + std::to_string(list.count) + ". Pass a number from 1 to 2^40 - 1");
    if (!consensus_.is_single_process()) PCCL_TRY(membership_.leave_on_failure(method_.attend()));
    const bool is_behind = epochs_->passes().own.step_batches != 0 && !epochs_->has_passed();
    if (const ShardList &of_run = epochs_->account().shards().list();
        of_run.count != 0 && of_run != epochs_->lent_as(list) && !is_behind) {
        const std::string how =
            of_run.count == list.count || of_run.count == FileGroups::kGroups
                ? "their number, names or order differ"
                : "it has " + std::to_string(of_run.count) + ", and this program " + std::to_string(list.count);
        return refusal(collectives_.leave_file(),
                       "the run has other shards: " + how + ". Give all machines the same sorted list, or begin another run");
    }
    out = epochs_->open_shards(list, wanted);
    return {};
}

Status Sampling::sync_for_shards(const ShardList &list, std::uint64_t wanted, const std::string &attachment) {
    const std::uint64_t epoch = epochs_->epoch_at(model_.state().counters.inner_steps).number;
    const std::size_t held = epochs_->open_shards(list, 0).size();
    OpenWait wait;
    std::optional<std::uint64_t> done;
    while (trains_on()) {
        ShardLedger::Loans open;
        PCCL_TRY(take_shards(list, wanted, open));
        if (open.size() != held || (held != 0 && !epochs_->account().shards().has_free()) || has_ended(epoch)) break;
        if (const std::uint64_t now = epochs_->account().done(); std::exchange(done, now) != now)
            wait = collectives_.open_wait("the other members to read the last shards of this pass", OpenWaits::Progress::none);
        PCCL_TRY(stepper_.sync_while_waiting(attachment));
    }
    return {};
}

Status Sampling::await_shards(const ShardList &list, std::uint64_t wanted, bool returns_samples, const std::string &attachment) {
    PCCL_TRY(check_shares_epochs());
    if (!consensus_.is_single_process()) PCCL_TRY(membership_.leave_on_failure(method_.attend()));
    epochs_->begin_shard_wait(returns_samples);
    Status outcome = sync_for_shards(list, wanted, attachment);
    epochs_->end_shard_wait();
    return outcome;
}

Status Sampling::next_shard(std::uint64_t shards, std::uint64_t &place) {
    place = UINT64_MAX;
    reporter_.status().events = life_.has_left() ? PCCL_TRAINER_LEFT : 0;
    if (!trains_on()) return {};
    const ShardList list{shards};
    ShardLedger::Loans open;
    PCCL_TRY(take_shards(list, 0, open));
    for (const ShardLoan &loan : open)
        epochs_->note_shard(loan.place, 0, true, program_.steps_made);
    while (trains_on() && model_.state().counters.inner_steps < program_.run_steps) {
        PCCL_TRY(take_shards(list, 1, open));
        if (!open.empty()) {
            place = open.front().place;
            break;
        }
        PCCL_TRY(await_shards(list, 1, false, ""));
    }
    return {};
}

}  // namespace pccl::train
