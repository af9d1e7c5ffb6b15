// A trainer's copy of its configuration. It owns the texts and the reduce options, so the caller can free its own.
#pragma once

#include <cstdint>
#include <string>

#include <pccl/train.h>

namespace pccl::train {

class OwnedConfig {
public:
    /// `config` is the result of read_config().
    explicit OwnedConfig(const pcclTrainerConfig_t &config);
    OwnedConfig(const OwnedConfig &) = delete;
    OwnedConfig &operator=(const OwnedConfig &) = delete;

    /// Returns the configuration, in which all texts are NULL. The functions below return them.
    const pcclTrainerConfig_t &values() const { return values_; }
    /// Returns the settings that must be equal at all peers, as describe() writes them.
    const std::string &description() const { return description_; }
    const std::string &state_file() const { return state_file_; }
    const std::string &uncorrected() const { return uncorrected_; }
    /// Returns a hash of the training's name, or 0 if it has none.
    std::uint64_t name_hash() const { return name_hash_; }

private:
    pcclTrainerConfig_t values_;
    pcclReduceOptions_t reduce_{};
    std::string description_;
    std::string state_file_;
    std::string uncorrected_;
    std::uint64_t name_hash_ = 0;
};

}  // namespace pccl::train
