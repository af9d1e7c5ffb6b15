// See train/trainer/deadline_watch.h.
#include "train/trainer/deadline_watch.h"

#include <algorithm>
#include <chrono>

namespace pccl::train {
namespace {

/// Between two outer steps, the processes of an island ask each other about this often whether they must leave.
constexpr std::chrono::milliseconds kIslandAsksEvery{500};

}  // namespace

void DeadlineWatch::watch() {
    steps_to_question_ = 0;
    leave_.watch(collectives_.leave_file(), [this] {
        interrupts_.raise();  // the trainer must not join again
        if (interrupts_.is_busy() || collectives_.connected()) static_cast<void>(collectives_.disconnect());
    });
}

/// One machine of an island can run under pccl-run while the others do not.
Status DeadlineWatch::agree_to_watch() {
    if (consensus_.is_single_process()) return {};
    bool watched = leave_.is_watched();
    PCCL_TRY(consensus_.any(IslandConsensus::Topic::deadline, watched));
    steps_to_question_ = watched ? 1 : 0;
    return {};
}

/// The other members may be leaving too, so the first holder of the state waits for the newcomers while it has time.
bool DeadlineWatch::stays_for_newcomers() { return collectives_.news().must_serve && !leave_.comes_before(1, 0.0); }

/// The smallest value wins: 1 to leave at the next step, and otherwise one more than the number of steps until the next question.
Status DeadlineWatch::ask_island(bool &leaves) {
    if (steps_to_question_ == 0 || --steps_to_question_ != 0) return {};
    std::uint64_t value = would_miss() ? 1 : 1 + leave_.steps_in(kIslandAsksEvery);
    PCCL_TRY(consensus_.smallest(IslandConsensus::Topic::deadline, value));
    leaves = value == 1;
    steps_to_question_ = std::max<std::uint64_t>(value - 1, 1);
    return {};
}

}  // namespace pccl::train
