// The base of the methods that average pseudo-gradients. It passes to their OuterRounds the calls that need no schedule.
#pragma once

#include "train/methods/method.h"
#include "train/methods/outer/outer_rounds.h"

namespace pccl::train {

class OuterMethod : public Method, private ScheduleHooks {
public:
    Status enter() override { return rounds_.enter(); }
    Status on_synchronized(const SyncResult &result) final { return rounds_.on_synchronized(result); }
    void abandon() override = 0;
    Status regrow(const Grow &grow) override { return rounds_.regrow(grow); }
    Status attend() final { return rounds_.attend(); }
    void begin_use() const override { rounds_.begin_use(); }
    void end_use() const override { rounds_.end_use(); }
    Status connect(Collectives &collectives) final { return rounds_.connect(collectives); }
    void on_quorum(bool enough) final { rounds_.on_quorum(enough); }
    bool offer_tensors(bool are_filled) final { return rounds_.offer_tensors(are_filled); }
    void on_relocated(const std::string &name, void *data) final { rounds_.on_relocated(name, data); }

protected:
    explicit OuterMethod(const OuterRounds::Uses &uses) : rounds_(uses, *this) {}

    OuterRounds rounds_;
};

}  // namespace pccl::train
