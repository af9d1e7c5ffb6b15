// The settings of gossip and push-sum: the functions that their rows in the method table (train/settings/method_table.h) refer
// to. Pure.
#pragma once

#include <string>

#include <pccl/train.h>

#include "base/result.h"

namespace pccl::train {

void set_gossip_defaults(pcclTrainerConfig_t &config);
void set_push_sum_defaults(pcclTrainerConfig_t &config);
Status check_gossip(const pcclTrainerConfig_t &config);
Status check_push_sum(const pcclTrainerConfig_t &config);
void describe_gossip(const pcclTrainerConfig_t &config, std::string &text);
void describe_push_sum(const pcclTrainerConfig_t &config, std::string &text);

}  // namespace pccl::train
