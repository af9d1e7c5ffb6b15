// See train/settings/owned_config.h.
#include "train/settings/owned_config.h"

#include <algorithm>
#include <cstring>
#include <xxhash.h>

#include "train/settings/config.h"

namespace pccl::train {

OwnedConfig::OwnedConfig(const pcclTrainerConfig_t &config) : values_(config) {
    if (config.island_consensus) values_.rejoin_ms = 0;  // an island rejoins as a whole
    description_ = describe(values_);
    if (config.state_file) state_file_ = config.state_file;
    if (config.uncorrected) uncorrected_ = config.uncorrected;
    if (config.name && *config.name) name_hash_ = XXH3_64bits(config.name, std::strlen(config.name));
    values_.state_file = nullptr;
    values_.uncorrected = nullptr;
    values_.name = nullptr;
    if (!config.reduce) return;
    pcclReduceOptionsInit(&reduce_);
    std::memcpy(&reduce_, config.reduce, std::min(config.reduce->struct_size, sizeof reduce_));
    reduce_.struct_size = sizeof reduce_;
    values_.reduce = &reduce_;
}

}  // namespace pccl::train
