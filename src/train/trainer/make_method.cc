// Makes the Method that carries out a row of train/settings/method_table.h, and gives it the objects that it uses.
#include "train/trainer/trainer.h"

#include "train/methods/adaptive/adaptive_method.h"
#include "train/methods/fixed/fixed_method.h"
#include "train/methods/gossip/gossip_method.h"

namespace pccl::train {

std::unique_ptr<Method> Trainer::make_method() {
    if (traits_.is_gossip()) {
        return std::make_unique<GossipMethod>(owned_config_, *collectives_, interrupts_, consensus_, program_, stop_, model_,
                                              run_, reporter_, thawer_, membership_);
    }
    const OuterRounds::Uses uses{config_,     *collectives_, interrupts_, consensus_, program_,  stop_,   participation_, model_,
                                 definition_, tensors_,      safeguard_,  run_,       reporter_, thawer_, membership_};
    if (traits_.is_adaptive()) return std::make_unique<AdaptiveMethod>(uses, epochs_);
    return std::make_unique<FixedMethod>(uses);
}

}  // namespace pccl::train
