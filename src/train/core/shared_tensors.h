// The program's tensors that newcomers receive with the outer state, such as buffers and frozen parameters.
//
// Invariant: the tensors and their names fit into one offer of a shared state, together with the trainer's own tensors.
#pragma once

#include <span>
#include <string>
#include <unordered_map>
#include <vector>

#include <pccl/pccl.h>

#include "api/trainer_calls.h"
#include "base/result.h"
#include "train/core/participation.h"
#include "train/program/program.h"

namespace pccl::train {

class SharedTensors {
public:
    /// The limits of a shared state, less the trainer's own tensors.
    static constexpr std::size_t kOwnTensors = 8;
    static constexpr std::size_t kMaxShared = wire::kMaxTensors - kOwnTensors;
    static constexpr std::size_t kMaxSharedNameBytes = wire::kMaxOfferBytes - 2 * wire::kMaxTensorName;

    /// The arguments must outlive this object.
    SharedTensors(const ProgramHooks &hooks, const Participation &participation) : hooks_(hooks), participation_(participation) {}

    /// Copies the descriptions and the names. After an error, the tensors before the invalid one are shared.
    Status add(const pcclTensorInfo_t *tensors, std::size_t count);
    /// Stops sharing the tensors with these names, which must exist.
    void remove(const std::vector<std::string> &names);
    std::span<const pcclTensorInfo_t> all() const { return shared_; }
    /// Returns the tensor with this name, or NULL.
    pcclTensorInfo_t *find(const std::string &name);
    const pcclTensorInfo_t &at(const std::string &name) const { return shared_[shared_names_.at(name)]; }
    /// Returns the bytes that the tensors take in an offer.
    std::size_t name_bytes() const { return shared_name_bytes_; }
    /// Lets the program bring the tensors up to date, unless a round is being made outside its calls.
    void prepare() const;

private:
    const ProgramHooks &hooks_;
    const Participation &participation_;
    std::vector<pcclTensorInfo_t> shared_;
    /// The index of each tensor, by its name. The names of `shared_` point to these keys.
    std::unordered_map<std::string, std::size_t> shared_names_;
    std::size_t shared_name_bytes_ = 0;
};

}  // namespace pccl::train
