// The epochs that a run shares, if it does: this peer's EpochShare, and its account of samples in the shared state, in
// checkpoints and in the status. Pure.
//
// The inner steps of such a run count samples. So its record compares peers with different batches.
#pragma once

#include <cstdint>
#include <memory>
#include <string>
#include <vector>

#include "base/training_report.h"
#include "train/core/trainer_interface.h"
#include "train/epochs/epoch_share.h"
#include "train/state/own_state.h"

namespace pccl::train {

/// Acts as a pointer to the EpochShare, which is null until begin() has succeeded.
class SharedEpochs {
public:
    Status begin(const Epochs &epochs);
    explicit operator bool() const { return share_ != nullptr; }
    EpochShare *operator->() const { return share_.get(); }
    /// Returns the text by which peers compare their data. It needs begin().
    const std::string &description() const { return description_; }

    /// Returns the most samples for which a member has asked as of the last average, or 0 if that is not known.
    std::uint64_t longest_length() const;
    /// Returns the run's SampleAccount::Data::shuffle.
    std::uint64_t shuffle() const;
    RateScale rate_scale() const;
    /// Fills the fields of the status that describe epochs. It needs begin().
    void add_status(const TrainingReport::Window &window, std::uint64_t run_steps, pcclTrainerStatus_t &status) const;

    /// Appends a copy of the account to the tensors of the shared state. It needs begin().
    void add_account(std::vector<pcclTensorInfo_t> &tensors);
    /// Adopts the account that a synchronization has left in that copy.
    Status accept_account();

    /// Adds the account to the parts of a checkpoint.
    void keep_account(OwnState &own) const;
    /// Reads the packed account of a checkpoint. Fails if the checkpoint has none, or has other data than this program.
    Status read_account(const OwnState &own, std::vector<std::uint64_t> &words) const;

private:
    std::unique_ptr<EpochShare> share_;
    std::string description_;
    /// The packed account during a synchronization.
    std::vector<std::uint64_t> shared_account_;
};

}  // namespace pccl::train
