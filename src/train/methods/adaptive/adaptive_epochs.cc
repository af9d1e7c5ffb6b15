// How an AdaptiveMethod keeps the account of shared epochs (train/epochs/sample_account.h) equal at all members.
//
// The reports travel with each average, and once more after each synchronization. The groups of an island can get different ones,
// because a loss reaches them at different moments. Its processes then count only what all groups have got.
#include <pccl/extend.h>
#include <xxhash.h>

#include <cstring>

#include "base/float_mode.h"
#include "base/resources.h"
#include "device/copy.h"
#include "train/methods/adaptive/adaptive_method.h"
#include "train/methods/adaptive/sample_words.h"
#include "train/run/runner_files.h"

namespace pccl::train {
namespace {

constexpr auto kSampleTopic = IslandConsensus::Topic::samples;
constexpr std::size_t kDoors = 64;  // newcomers that one reduction can name
/// By strikes: the end of an epoch waits this long for a program, besides the time of its steps. A sample can be slow itself.
constexpr std::array<double, SampleAccount::kMostStrikes> kForfeitS{10.0, 60.0, 360.0};
constexpr std::uint64_t kMostKeptBytes = 1ULL << 33U;
constexpr double kLeastRestS = 0.02;
constexpr std::chrono::milliseconds kRestLook{2};

Status copy_values(float *to, const float *from, std::size_t bytes, bool is_on_host) {
    if (!is_on_host) return device::copy_now(to, from, bytes);
    std::memcpy(to, from, bytes);
    return {};
}

Status differs_in_island(IslandConsensus &island, std::span<const std::uint64_t> words, bool &differs) {
    const std::uint64_t own = XXH3_64bits(words.data(), words.size_bytes()) % SampleAccount::kMostPlaces;
    std::uint64_t largest = own;
    PCCL_TRY(island.largest(kSampleTopic, largest));
    differs = largest != own;
    return island.any(kSampleTopic, differs);
}

/// Gives all processes the smallest of each word, or the largest where `is_largest(index)`.
template <class IsLargest> Status agree_in_island(IslandConsensus &island, std::span<std::uint64_t> words, IsLargest is_largest) {
    bool differs = false;
    PCCL_TRY(differs_in_island(island, words, differs));
    for (std::size_t i = 0; differs && i < words.size(); ++i) {
        std::uint64_t value = std::min(words[i], SampleAccount::kMostPlaces) + 1;
        PCCL_TRY(is_largest(i) ? island.largest(kSampleTopic, value) : island.smallest(kSampleTopic, value));
        words[i] = value - 1;
    }
    return {};
}

}  // namespace

// ---- Slots

/// Each newcomer writes its number into one of kDoors words, and tries again if a larger one has taken that.
Status AdaptiveMethod::assign_slots() {
    if (!epochs_) return {};
    std::uint64_t self = collectives_.self() + 1, seed = epochs_->account().data().seed,
                  shuffle = epochs_->account().data().shuffle;
    bool is_new = !epochs_->slot(), differs = false;
    PCCL_TRY(consensus_.largest(kSampleTopic, self));
    PCCL_TRY(consensus_.largest(kSampleTopic, seed));
    PCCL_TRY(consensus_.largest(kSampleTopic, shuffle));
    PCCL_TRY(consensus_.any(kSampleTopic, is_new));
    std::size_t newcomers = 0;
    std::optional<std::size_t> own;
    for (std::size_t before = SIZE_MAX; std::exchange(before, newcomers) != newcomers;) {
        std::array<std::uint64_t, kDoors> doors{};
        if (is_new && !own) doors.at(self % kDoors) = self;
        PCCL_TRY(run_.highest(doors));
        PCCL_TRY(agree_in_island(consensus_, doors, [](std::size_t) { return true; }));
        for (const std::uint64_t peer : doors) {
            if (peer == self) own = newcomers;
            newcomers += peer != 0 ? 1 : 0;
        }
    }
    epochs_->add_slots(newcomers, own, seed, shuffle);
    PCCL_TRY(differs_in_island(consensus_, epochs_->account().pack(), differs));
    if (differs) {
        return Error{pcclInvalidUsage, "the parts of this island's model do not belong together: they have trained on different "
                                       "samples. End the run, and give all processes the parts of one checkpoint"};
    }
    SyncVerdict reports;
    PCCL_TRY(report_samples(std::nullopt, reports.samples));
    PCCL_TRY(run_.highest(reports.samples));
    if (program_.scales_rate() && reports.samples[sample_words::kKeepsRate] != 0) {
        reporter_.warn(
            "scale_lr", 0,
            "the run does not scale the learning rate, because a member does not ask for that. Give all peers scale_lr=True");
    }
    adaptive::VerdictAgreed unused{.run_step = epochs_->account().clock};
    return follow_samples(reports, unused);
}

// ---- Reports

/// Without `whole_step`, no average accompanies the report, so it settles nothing. The first step can include a compilation.
Status AdaptiveMethod::report_samples(std::optional<std::uint64_t> whole_step, std::vector<std::uint64_t> &words) {
    const double absent_s = participation_.is_absent() ? pace_.absent_s(now()) : 0.0;
    auto step_us = static_cast<std::uint64_t>(1e6 * std::max(program_.steps_made > 1 ? pace_.step_s() : 0.0, absent_s));
    PCCL_TRY(consensus_.largest(kSampleTopic, step_us));
    auto update_us = static_cast<std::uint64_t>(1e6 * epochs_->update_s);
    StepTraits traits = epochs_->step_traits;
    if (epochs_->accumulation()) {
        PCCL_TRY(consensus_.largest(kSampleTopic, update_us));
        PCCL_TRY(consensus_.largest(kSampleTopic, traits.fewest_batches));
    }
    const FloatMode mode;
    SampleReport own = epochs_->report(whole_step.value_or(0), step_us, update_us, traits);
    if (!epoch_models_.empty()) own.step_us = SampleReport::kNeverUs;
    if (!whole_step) own.lost = own.whole = 0;
    // The stages of a pipeline have different inputs, and words that differ within an island are slow to agree on.
    if (!consensus_.is_single_process()) own.first_batches = 0;
    const SampleAccount &account = epochs_->account();
    words.assign(sample_words::marks_of(account, account.slots()), 0);
    words[sample_words::kLength] = program_.run_steps;
    words[sample_words::kKeepsRate] = program_.scales_rate() ? 0 : 1;
    words[sample_words::kLossRises] =
        program_.reported.has_rising_loss.value_or(false) && whole_step && !participation_.is_absent() ? 1 : 0;
    if (const auto slot = epochs_->slot()) sample_words::put(words, account, *slot, own);
    return {};
}

Status AdaptiveMethod::add_samples(const adaptive::Launch &launch, SyncReport &report) {
    SyncReport::Samples &samples = report.samples;
    PCCL_TRY(report_samples(launch.whole_step, samples.words));
    if (launch.request_step != adaptive::kAnyStep) samples.words[sample_words::kPosition] = state_.counters.inner_steps;
    if (!attachments_.waiting.empty() && epochs_->has_begun_epoch()) samples.words[sample_words::kAttacher] = collectives_.self();
    samples.slot = epochs_->slot().value_or(0);
    samples.slots = epochs_->account().slots();
    samples.open = epochs_->account().end() - epochs_->account().done();
    samples.attachment = attachments_.waiting;
    return {};
}

/// The end of an epoch is a full sync, because the model has all steps then.
Status AdaptiveMethod::follow_samples(const SyncVerdict &own, adaptive::VerdictAgreed &verdict) {
    using namespace sample_words;
    std::vector<std::uint64_t> words = own.samples;
    words[kAttacher] = 0;
    // Each group has its own plan and evidence. The latter nearly always differs, so it must not make all words be compared.
    words.push_back(2 * own.plan.most_steps_ahead());
    std::uint64_t rate_change = std::exchange(words[kLossRises], 0) != 0 ? RateScale::kHalving : own.rate_change;
    const std::size_t marks = place_of(epochs_->account().slots());
    const auto is_lost = [marks](std::size_t i) { return i >= kHead && i < marks && (i - kHead) % kPerSlot == kLost; };
    PCCL_TRY(agree_in_island(consensus_, words, is_lost));
    const bool scales_rate = words[kKeepsRate] == 0;
    if (scales_rate)
        PCCL_TRY(consensus_.smallest(kSampleTopic, rate_change));
    else
        rate_change = RateScale::kNoEvidence;
    const FloatMode mode;
    const SampleAccount::Deal deal = epochs_->follow({reports_in(words, epochs_->account()), words[kLength], words[kPosition],
                                                      verdict.run_step, words.back(), scales_rate, rate_change});
    if (!epochs_->slot()) return Error{pcclMasterConnectionFailed, "the members have continued without this peer"};
    state_.counters.run.model_steps = std::max(state_.counters.run.model_steps, epochs_->account().done());
    if (deal.given_up != 0) {
        return refusal(collectives_.leave_file(),
                       "the training cannot continue: the steps with " + std::to_string(deal.given_up) +
                           " samples have failed three times, from place " + std::to_string(deal.first_given_up) +
                           " of this epoch's order on. One of them can be invalid. Check the data and the learning rate");
    }
    if (epochs_->passes().differs()) {
        return refusal(collectives_.leave_file(),
                       "this machine's stream differs from a member's in its length or in a later batch. Give all machines the "
                       "same files, and give each random generator of the stream a seed");
    }
    verdict.request_step = adaptive::kAnyStep;
    verdict.has_all_steps = deal.ends_epoch;
    if (deal.ends_epoch) verdict.request = has_all_samples() ? adaptive::Request::end : adaptive::Request::evaluation;
    return {};
}

bool AdaptiveMethod::has_all_samples() const { return epochs_->account().begin() == epochs_->account().end(); }

// ---- The program

void AdaptiveMethod::end_divided_step() {
    pace_.rescale(epochs_->end_divided_step(pace_.step_s()));
    if (epochs_->accumulation()) return;
    pcclLogWarning("this peer keeps its gradient accumulation, because its steps had more batches than the run had planned. End "
                   "each step when `peer.ends_step` is true, or in C after `accumulation` batches of the status");
}

/// A step that only counts has not taken the model of the epoch's end.
void AdaptiveMethod::move_position() {
    if (!epochs_ || !epoch_models_.empty()) return;
    std::uint64_t &position = state_.counters.inner_steps;
    position = epochs_->position(position, schedule_.stage() != Stage::holding && !participation_.is_late());
}

Status AdaptiveMethod::sync_for_samples(const std::string &attachment) {
    const Stopwatch blocked(collectives_.clock(), reporter_.status().blocked_s);
    if (participation_.step(true)) PCCL_TRY(participation_.take_missed_outcome());
    if (!epoch_models_.empty()) return show_epoch_model();
    epochs_->wait(program_.steps_made);
    // It can take three syncs until another member has returned samples. Afterwards this one keeps to the plan.
    // Small shards must not hasten the syncs beyond a budget either.
    const bool saves_traffic = schedule_.plan().reason == Plan::Reason::budget && epochs_->has_run_dry();
    if (schedule_.stage() == Stage::idle && ((++syncs_without_step_ > kSyncsPerRound && epochs_->others_work()) || saves_traffic))
        await_call(interval_s());
    attachments_.waiting = attachment;
    Status outcome = run(adaptive::Await{epochs_->has_passed()});
    attachments_.waiting.clear();
    if (outcome) move_position();
    pace_.call_ends(now(), 0.0);
    return outcome;
}

/// The program has missed a whole epoch, usually in a long validation. It will validate this one later, with the same bits.
/// Without the memory, or if parameters are to thaw, the others wait for it instead.
Status AdaptiveMethod::keep_epoch_model() {
    const std::uint64_t bytes = state_.size * sizeof(float), position = epochs_->account().begin();
    const bool is_new = epoch_models_.empty() ? !epochs_->has_passed() : epoch_models_.back().position != position;
    const bool is_idle = !epochs_->has_begun_epoch() && schedule_.has_sent_all() && !has_all_samples() && !rounds_.must_thaw();
    const std::uint64_t needed = is_new ? (epoch_models_.size() + 1) * (bytes + schedule_.attachment().size()) : 0;
    bool waits = !is_idle || (!is_new && epoch_models_.empty()) ||
                 needed > std::min(kMostKeptBytes, available_memory().value_or(kMostKeptBytes) / 8);
    PCCL_TRY(consensus_.any(IslandConsensus::Topic::lateness, waits));
    if (waits) return {};
    if (is_new) {  // otherwise it is an evaluation within an epoch in which the program makes no step
        epoch_models_.push_back({position, std::vector<float>(state_.size), schedule_.attachment()});
        PCCL_TRY(arithmetic().wait());
        PCCL_TRY(copy_values(epoch_models_.back().values.data(), state_.parameters, bytes, model_.place().host()));
    }
    return run(adaptive::SetAside{});
}

Status AdaptiveMethod::show_epoch_model() {
    EpochModel model = std::move(epoch_models_.front());
    epoch_models_.pop_front();
    settle_base();
    PCCL_TRY(arithmetic().wait());
    PCCL_TRY(copy_values(state_.base, model.values.data(), state_.size * sizeof(float), model_.place().host()));
    for (const Fragment &fragment : model_.layout().fragments) {
        model_.publish(fragment, state_.base);
        arithmetic().load(fragment, state_.base);
    }
    attachments_.taken = std::move(model.attachment);
    if (attachments_.taken == attachments_.unseen) attachments_.unseen.clear();
    reporter_.status().events |= PCCL_TRAINER_RUN_MODEL;
    state_.counters.inner_steps = epochs_->pass(model.position);
    pace_.call_ends(now(), 0.0);
    return run(adaptive::TakenLate{});
}

/// Waits until another member begins the next sync, or one is lost.
void AdaptiveMethod::await_call(double most_s) {
    rounds_.attendance()->move_to(present_round());
    const auto until = now() + duration_of(std::max(kLeastRestS, most_s));
    while (now() < until && !interrupts_.is_raised() && !rounds_.attendance()->is_over(present_round()) &&
           has_members(run_.world()))
        collectives_.clock().pause(kRestLook);
}

/// Before a sync in the background. Only the program can send its steps, so the others must make them again if it hangs.
Status AdaptiveMethod::forfeit_if_overdue() {
    if (!epochs_ || !epochs_->is_awaited()) return {};
    const double steps_s = 3.0 * pace_.step_s() + static_cast<double>(epochs_->open_steps()) * schedule_.plan().step_s;
    bool forfeits = epochs_->open_steps() != 0 && pace_.absent_s(now()) > kForfeitS.at(epochs_->strikes()) + steps_s;
    PCCL_TRY(consensus_.any(kSampleTopic, forfeits));
    if (!forfeits) return {};
    reporter_.warn("samples", collectives_.self(),
                   "other members repeat this program's last steps, because it pauses while they wait for the end of the epoch");
    epochs_->forfeit();
    return run(adaptive::Forfeit{});
}

}  // namespace pccl::train
