// The calls of a Trainer whose run shares its epochs, and the account of samples in its shared state and checkpoints.
//
// The inner steps of such a run count samples. So its record compares peers with different batches.
#include "train/trainer.h"

#include "base/arguments.h"
#include "train/epochs/epoch_share.h"
#include "train/state/parameter_access.h"

namespace pccl::train {
namespace {

std::string data_text(const SampleAccount::Data &data) {
    const std::string of = data.length == data.samples ? "" : " from a data set of " + std::to_string(data.length);
    return "epochs of " + std::to_string(data.samples) + " samples" + of;
}

void list_places(const SampleAccount::Ranges &ranges, Trainer::Places &out) {
    out.clear();
    for (const SampleRange &range : ranges)
        out.emplace_back(range.first, range.count);
}

}  // namespace

Status Trainer::share_epochs(const Epochs &epochs) {
    if (config_.method != pcclMethodAutoDiLoCo)
        return invalid(std::string(method_.name) + " cannot share epochs. Use pcclMethodAutoDiLoCo, or pcclTrainerSetTotalSteps");
    if (life_.has_joined() || checkpoints_.is_loaded() || epochs_ || state_.counters.inner_steps != 0)
        return Error{pcclInvalidUsage, "the trainer has a state already. Share epochs once, directly after pcclCreateTrainer"};
    for (const auto &[name, value] : {std::pair("samples", epochs.samples), std::pair("batch", epochs.batch)}) {
        if (value == 0 || value > SampleAccount::kMostSamples)
            return invalid(std::string(name) + " is " + std::to_string(value) + ". Pass a number from 1 to 2^40 - 1");
    }
    if (epochs.total == 0 || epochs.total > SampleAccount::kMostPlaces)
        return invalid("the epochs have no sample, or more than 2^62. Pass another number of epochs");
    const SampleAccount::Data data{epochs.samples, epochs.length, epochs.seed % SampleAccount::kMostPlaces, epochs.shuffle};
    epochs_ = std::make_shared<EpochShare>(data, epochs.batch);
    description_ += ", " + data_text(data) + (epochs.order != 0 ? " in order " + std::to_string(epochs.order) : "");
    run_steps_ = epochs.total;
    weight_unit_ = WeightUnit::samples;
    meter_.set_epoch_samples(data.samples);
    return {};
}

Status Trainer::divide_accumulation(std::uint64_t batches) {
    if (!scales_rate() || life_.has_joined() || epochs_->step_batches() != 0) {
        return Error{
            pcclInvalidUsage,
            "the accumulation cannot be divided now. Call this once, between pcclTrainerScaleLearningRate and pcclTrainerJoin"};
    }
    if (batches == 0 || batches > Accumulation::kMostBatches)
        return invalid("the accumulation is " + std::to_string(batches) + ". Pass a number from 1 to 65535");
    epochs_->state_accumulation(batches);
    return {};
}

std::uint64_t Trainer::longest_length() const { return epochs_ ? epochs_->longest_length() : 0; }

RateScale Trainer::rate_scale() const { return epochs_ ? epochs_->rate_scale() : RateScale{}; }

std::uint64_t Trainer::shuffle() const { return epochs_ ? epochs_->account().data().shuffle : 0; }

bool Trainer::has_ended(std::uint64_t epoch) const {
    const std::uint64_t position = state_.counters.inner_steps;
    return position >= run_steps_ || position / epochs_->account().data().samples > epoch;
}

Status Trainer::check_shares_epochs() const {
    if (life_.is_closed()) return closed_error();
    if (!epochs_) return Error{pcclInvalidUsage, "this trainer shares no epochs. Call pcclTrainerShareEpochs before it joins"};
    if (!life_.trains()) return Error{pcclInvalidUsage, "this peer is not in the run. Call pcclTrainerJoin first"};
    return {};
}

Status Trainer::upcoming_samples(std::uint64_t epoch, std::uint64_t most, Places &out) const {
    PCCL_TRY(check_shares_epochs());
    list_places(epochs_->upcoming(epoch, most), out);
    return {};
}

/// The processes of an island meet first, so that no sync in the background comes between their calls.
Status Trainer::take_samples(std::uint64_t epoch, std::uint64_t most, Places &out) {
    PCCL_TRY(check_shares_epochs());
    if (!consensus_.is_single_process()) PCCL_TRY(leave(attend()));
    if (!epochs_->has_begun_epoch()) on_epoch_begins();
    list_places(epochs_->take(epoch, has_ended(epoch) ? 0 : most), out);
    return {};
}

/// Launches or completes one sync.
Status Trainer::sync_while_waiting(const std::string &attachment) {
    look_at_deadline();
    Status outcome = leave(attend());
    if (outcome) outcome = leave(await_host_parameters(parameters_, config_.stream));
    status_.events |= std::exchange(missed_events_, 0U);
    if (outcome) {
        const Busy busy(*this);
        outcome = interrupted_ ? interruption() : in_run_ ? sync_for_samples(attachment) : in_run_;
        if (joins_again_after(outcome)) outcome = rejoin(outcome, true);
        if (outcome) membership_->report_progress(false);
        if (outcome) outcome = arithmetic_->wait();
        const RunOrder order = outcome && next_order().ends_training() ? next_order() : RunOrder{};
        outcome = end_step(std::move(outcome), order, false);
    }
    show_progress();
    return depart_if_over(std::move(outcome), true);
}

/// The whole wait is one call. Between two calls, syncs in the background would take the place of those with the program's steps,
/// and would deal its new samples to others. The events add to those of the last step, so that the program can look at them once.
Status Trainer::await_samples(std::uint64_t epoch, std::uint64_t most, const std::string &attachment, Places &out) {
    out.clear();
    OpenWait wait;
    std::optional<std::uint64_t> done;
    while (!life_.has_left() && (status_.events & PCCL_TRAINER_RUN_FINISHED) == 0) {
        PCCL_TRY(take_samples(epoch, most, out));
        if (!out.empty() || has_ended(epoch)) break;
        if (const std::uint64_t now = epochs_->account().done(); std::exchange(done, now) != now)
            wait = collectives_->open_wait("the other members' last steps of this epoch", OpenWaits::Progress::none);
        PCCL_TRY(sync_while_waiting(attachment));
    }
    return {};
}

Status Trainer::next_samples(std::uint64_t epoch, std::uint64_t most, Places &out) {
    status_.events = life_.has_left() ? PCCL_TRAINER_LEFT : 0;
    return await_samples(epoch, most, "", out);
}

void Trainer::add_epoch_status(pcclTrainerStatus_t &status) const {
    const TrainingReport::Window &window = meter_.report().window;
    const auto position = static_cast<double>(status.inner_steps);
    status.epoch = position / static_cast<double>(epochs_->account().data().samples);
    status.seed = epochs_->account().data().seed;
    status.lr_factor = rate_scale().factor();
    status.momentum_exponent = rate_scale().momentum_exponent();
    status.accumulation = epochs_->step_batches();
    if (window.time_us == 0 || window.inner_steps == 0) return;
    status.samples_per_s = 1e6 * static_cast<double>(window.inner_steps) / static_cast<double>(window.time_us);
    status.time_left_s = std::max(0.0, static_cast<double>(run_steps_) - position) / status.samples_per_s;
}

// ---- The shared state

/// Most accounts fit the first tensor. The second then has zeros at all peers, and is not sent.
void Trainer::add_account(std::vector<pcclTensorInfo_t> &tensors) {
    constexpr std::size_t kUsualWords = 256;
    shared_account_.assign(SampleAccount::kMostWords, 0);
    std::ranges::copy(epochs_->account().pack(), shared_account_.begin());
    tensors.push_back({"pccl.samples", shared_account_.data(), kUsualWords, pcclUint64, pcclDeviceCpu, false});
    tensors.push_back({"pccl.more_samples", &shared_account_[kUsualWords], shared_account_.size() - kUsualWords, pcclUint64,
                       pcclDeviceCpu, false});
}

Status Trainer::accept_shared_state() {
    if (!epochs_) return {};
    const auto account = SampleAccount::unpack(shared_account_);
    if (!account) return Error{pcclInternalError, "the run's account of samples is damaged. Resume the run from a checkpoint"};
    epochs_->adopt(*account);
    return {};
}

// ---- Checkpoints

void Trainer::keep_account(OwnState &own) const {
    if (!epochs_) return;
    const std::vector<std::uint64_t> words = epochs_->account().pack();
    own.put("samples", words.data(), words.size());
}

Status Trainer::read_account(const OwnState &own, std::vector<std::uint64_t> &words) const {
    if (!epochs_) return {};
    if (!own.has("samples"))
        return invalid("its run does not share epochs. Continue that run as it began, or load only its model");
    const std::size_t bytes = own.parts.at("samples").bytes;
    words.resize(std::min(bytes / sizeof(std::uint64_t), SampleAccount::kMostWords));
    PCCL_TRY(own.get_buffer("samples", words.data(), 0, words.size() * sizeof(std::uint64_t)));
    auto account = SampleAccount::unpack(words);
    if (!account) return invalid("its account of samples is damaged. Load an older checkpoint");
    if (account->data().shuffle == 0) account->set_order(account->data().seed, shuffle());  // a file of 2.4.0
    words = account->pack();
    const std::string saved = data_text(account->data()), own_data = data_text(epochs_->account().data());
    if (saved == own_data) return {};
    return invalid("it has " + saved + ", and this program has " + own_data + ". Use the same data, or begin another run");
}

}  // namespace pccl::train
