// Makes the trainer that the row of a method names.
#include <pccl/extend.h>

#include "base/arguments.h"
#include "train/adaptive/adaptive_trainer.h"
#include "train/config.h"
#include "train/fixed/fixed_trainer.h"
#include "train/gossip/gossip_trainer.h"

namespace pccl::train {

Status Trainer::make(const pcclTrainerConfig_t &config, std::unique_ptr<Collectives> collectives,
                     std::vector<Parameter> parameters, std::unique_ptr<Trainer> &out, FrozenParameters frozen) {
    if (!frozen.empty() && frozen.rbegin()->first >= parameters.size() + frozen.size())
        return invalid("a frozen parameter has a place beyond the end of the catalogue");
    std::unique_ptr<Trainer> made;
    switch (trainer_of(traits_of(config))) {
    case TrainerKind::fixed: made = std::make_unique<FixedTrainer>(config, std::move(collectives), std::move(parameters)); break;
    case TrainerKind::adaptive:
        made = std::make_unique<AdaptiveTrainer>(config, std::move(collectives), std::move(parameters));
        break;
    case TrainerKind::gossip:
        made = std::make_unique<GossipTrainer>(config, std::move(collectives), std::move(parameters));
        break;
    }
    made->frozen_ = std::move(frozen);
    PCCL_TRY(made->open());
    out = std::move(made);
    if (const std::string words = warning(config); !words.empty()) pcclLogWarning(words.c_str());
    return {};
}

}  // namespace pccl::train
