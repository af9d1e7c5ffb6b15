// See train/trainer/sampling.h.
#include "train/trainer/sampling.h"

#include <optional>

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
    return position >= program_.run_steps || position / epochs_->account().data().samples > epoch;
}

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
    while (!life_.has_left() && (reporter_.status().events & PCCL_TRAINER_RUN_FINISHED) == 0) {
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

}  // namespace pccl::train
