// See train/core/shared_epochs.h.
#include "train/core/shared_epochs.h"

#include <algorithm>

#include "base/arguments.h"

namespace pccl::train {
namespace {

std::string data_text(const SampleAccount::Data &data) {
    const std::string of = data.length == data.samples ? "" : " from a data set of " + std::to_string(data.length);
    return "epochs of " + std::to_string(data.samples) + " samples" + of;
}

}  // namespace

Status SharedEpochs::begin(const Epochs &epochs) {
    for (const auto &[name, value] : {std::pair("samples", epochs.samples), std::pair("batch", epochs.batch)}) {
        if (value == 0 || value > SampleAccount::kMostSamples)
            return invalid(std::string(name) + " is " + std::to_string(value) + ". Pass a number from 1 to 2^40 - 1");
    }
    if (epochs.total == 0 || epochs.total > SampleAccount::kMostPlaces)
        return invalid("the epochs have no sample, or more than 2^62. Pass another number of epochs");
    const SampleAccount::Data data{epochs.samples, epochs.length, epochs.seed % SampleAccount::kMostPlaces, epochs.shuffle};
    share_ = std::make_unique<EpochShare>(data, epochs.batch);
    description_ = data_text(data) + (epochs.order != 0 ? " in order " + std::to_string(epochs.order) : "");
    return {};
}

std::uint64_t SharedEpochs::longest_length() const { return share_ ? share_->longest_length() : 0; }

RateScale SharedEpochs::rate_scale() const { return share_ ? share_->rate_scale() : RateScale{}; }

std::uint64_t SharedEpochs::shuffle() const { return share_ ? share_->account().data().shuffle : 0; }

void SharedEpochs::add_status(const TrainingReport::Window &window, std::uint64_t run_steps, pcclTrainerStatus_t &status) const {
    const auto position = static_cast<double>(status.inner_steps);
    const PassShare::Epoch epoch = share_->epoch_at(status.inner_steps);
    status.epoch = static_cast<double>(epoch.number) +
                   static_cast<double>(status.inner_steps - epoch.begin) / static_cast<double>(share_->account().data().samples);
    status.seed = share_->account().data().seed;
    status.lr_factor = rate_scale().factor();
    status.momentum_exponent = rate_scale().momentum_exponent();
    status.accumulation = share_->step_batches();
    if (window.time_us == 0 || window.inner_steps == 0) return;
    status.samples_per_s = 1e6 * static_cast<double>(window.inner_steps) / static_cast<double>(window.time_us);
    status.time_left_s = std::max(0.0, static_cast<double>(run_steps) - position) / status.samples_per_s;
}

/// Most accounts fit the first tensor. The second then has zeros at all peers, and is not sent.
void SharedEpochs::add_account(std::vector<pcclTensorInfo_t> &tensors) {
    constexpr std::size_t kUsualWords = 256;
    shared_account_.assign(SampleAccount::kMostWords, 0);
    std::ranges::copy(share_->account().pack(), shared_account_.begin());
    tensors.push_back({"pccl.samples", shared_account_.data(), kUsualWords, pcclUint64, pcclDeviceCpu, false});
    tensors.push_back({"pccl.more_samples", &shared_account_[kUsualWords], shared_account_.size() - kUsualWords, pcclUint64,
                       pcclDeviceCpu, false});
}

Status SharedEpochs::accept_account() {
    if (!share_) return {};
    const auto account = SampleAccount::unpack(shared_account_);
    if (!account) return Error{pcclInternalError, "the run's account of samples is damaged. Resume the run from a checkpoint"};
    share_->adopt(*account);
    return {};
}

void SharedEpochs::keep_account(OwnState &own) const {
    if (!share_) return;
    const std::vector<std::uint64_t> words = share_->account().pack();
    own.put("samples", words.data(), words.size());
}

Status SharedEpochs::read_account(const OwnState &own, std::vector<std::uint64_t> &words) const {
    if (!share_) return {};
    if (!own.has("samples"))
        return invalid("its run does not share epochs. Continue that run as it began, such as with total_steps or "
                       "share_epochs=False, or load only its model");
    const std::size_t bytes = own.parts.at("samples").bytes;
    words.resize(std::min(bytes / sizeof(std::uint64_t), SampleAccount::kMostWords));
    PCCL_TRY(own.get_buffer("samples", words.data(), 0, words.size() * sizeof(std::uint64_t)));
    auto account = SampleAccount::unpack(words);
    if (!account) return invalid("its account of samples is damaged. Load an older checkpoint");
    if (account->data().shuffle == 0) account->set_order(account->data().seed, shuffle());  // a file of 2.4.0
    words = account->pack();
    const std::string saved = data_text(account->data()), own_data = data_text(share_->account().data());
    if (saved == own_data) return {};
    return invalid("it has " + saved + ", and this program has " + own_data + ". Use the same data, or begin another run");
}

}  // namespace pccl::train
