// The C interface of trainers: argument checks and error texts.
#include <pccl/epochs.h>
#include <pccl/extend.h>
#include <pccl/train.h>

#include <memory>
#include <numeric>
#include <utility>

#include "base/boundary.h"
#include "base/float_mode.h"
#include "base/structures.h"
#include "train/interface/python_calls.h"
#include "train/program/masters_watch.h"
#include "train/settings/config.h"
#include "train/trainer/trainer.h"

struct pcclTrainer_t {
    std::unique_ptr<pccl::train::Trainer> impl;
    /// Only a trainer of the C API has it. The Python package watches its tensors itself, on GPUs too.
    std::unique_ptr<pccl::train::MastersWatch> masters;
};

using namespace pccl;
using namespace pccl::train;

namespace {

/// As guarded(), in the floating-point mode in which all peers compute the same values.
template <class Body> pcclResult_t run(Body &&body) noexcept {
    const FloatMode mode{KeepFlags{}};
    return guarded(std::forward<Body>(body));
}

/// Runs the body of a trainer's call and fills the status, including after a failure.
template <class Body> pcclResult_t reporting(pcclTrainer_t *trainer, pcclTrainerStatus_t *status, Body &&body) noexcept {
    return run([&]() -> Status {
        if (!trainer) return invalid("trainer is NULL");
        if (status) PCCL_TRY(check_size(*status));
        PCCL_TRY(trainer->impl->check_process());
        const Trainer::Use use(*trainer->impl);
        Status outcome = body(*trainer->impl);
        if (status) hand_out(trainer->impl->status(), status);
        return outcome;
    });
}

template <class T, class Body> pcclResult_t with(T *trainer, Body &&body) noexcept {
    return run([&]() -> Status {
        if (!trainer) return invalid("trainer is NULL");
        PCCL_TRY(trainer->impl->check_process());
        const Trainer::Use use(*trainer->impl);
        return body(*trainer->impl);
    });
}

Status watched_step(pcclTrainer_t &trainer, bool ends_round) {
    if (!trainer.masters || !trainer.impl->life().trains()) return trainer.impl->step(ends_round);
    PCCL_TRY(trainer.masters->before_step(trainer.impl->parameters()));
    Status outcome = trainer.impl->step(ends_round);
    trainer.masters->after_step(trainer.impl->parameters());
    return outcome;
}

/// Writes the places of the ranges that `get` gives.
template <class Get> Status write_places(uint64_t *places, size_t most, size_t *count_out, Get get) {
    if (!places || !count_out) return invalid("places or count_out is NULL");
    *count_out = 0;
    if (most == 0) return invalid("most is 0. Ask for at least one place");
    Places ranges;
    PCCL_TRY(get(ranges));
    for (const auto &[first, count] : ranges) {
        std::iota(places + *count_out, places + *count_out + count, first);
        *count_out += count;
    }
    return {};
}

}  // namespace

pcclResult_t pccl::train::create_trainer(const pcclTrainerConfig_t *config, pcclComm_t *comm, const pcclTensorInfo_t *parameters,
                                         size_t count, FrozenParameters frozen, pcclTrainer_t **trainer_out) {
    return run([&]() -> Status {
        if (!trainer_out) return invalid("trainer_out is NULL");
        pcclTrainerConfig_t whole;
        PCCL_TRY(read_config(config, whole));
        if (!comm && !traits_of(whole).is_local()) return invalid("comm is NULL");
        std::vector<Parameter> read;
        PCCL_TRY(read_parameters(parameters, count, read));
        auto trainer = std::make_unique<pcclTrainer_t>();
        PCCL_TRY(Trainer::make(whole, collectives_of(comm, whole.reduce), std::move(read), trainer->impl, std::move(frozen)));
        *trainer_out = trainer.release();
        return {};
    });
}

pcclResult_t pccl::train::call_trainer(pcclTrainer_t *trainer, const std::function<Status(Trainer &)> &call) {
    return with(trainer, call);
}

const Life &pccl::train::life_of(const pcclTrainer_t *trainer) { return trainer->impl->life(); }

pcclResult_t pccl::train::hand_over(pcclComm_t *comm, Holding &holding, std::uint64_t rank, const HandoverHooks &program) {
    return guarded([&] {
        const Status outcome = hand_over_state(*collectives_of(comm, nullptr), holding, rank, program);
        // The caller shows why it waits. The last error has the master's text already, without the name of the call that got it.
        return outcome.code() == kMembersAwaited ? outcome.code() : pccl::report(outcome);
    });
}

pcclResult_t pccl::train::finish_without_last_round(pcclTrainer_t *trainer, pcclTrainerStatus_t *status) {
    return reporting(trainer, status, [](Trainer &t) { return t.finish(false); });
}

pcclResult_t pccl::train::note_finished(pcclTrainer_t *trainer) {
    return run([&]() -> Status {  // without Trainer::Use, as pcclTrainerClose
        trainer->impl->end_without_finish();
        return {};
    });
}

extern "C" {

pcclResult_t pcclTrainerConfigInitSized(pcclTrainerConfig_t *config, size_t struct_size, pcclMethod_t method) {
    return run([&]() -> Status {
        pcclTrainerConfig_t whole;
        if (!set_defaults(whole, method)) return unknown_method(method);
        leave_outer_step_open(whole);
        return write_defaults(whole, config, struct_size);
    });
}

pcclResult_t pcclTrainerStatusInitSized(pcclTrainerStatus_t *status, size_t struct_size) {
    return run([&]() -> Status {
        pcclTrainerStatus_t whole;
        set_fresh(whole);
        return write_defaults(whole, status, struct_size);
    });
}

pcclResult_t pcclTrainerStateBytes(const pcclTrainerConfig_t *config, const pcclTensorInfo_t *parameters, size_t count,
                                   size_t *bytes_out) {
    return run([&]() -> Status {
        if (!bytes_out) return invalid("bytes_out is NULL");
        pcclTrainerConfig_t whole;
        PCCL_TRY(read_config(config, whole));
        std::vector<Parameter> read;
        PCCL_TRY(read_parameters(parameters, count, read));
        Layout layout;
        PCCL_TRY(make_layout(read, whole.fragment_pattern, fragments_for(whole, read), layout));
        *bytes_out = OuterState::bytes(layout, buffers_of(whole));
        return {};
    });
}

pcclResult_t pcclCreateTrainer(const pcclTrainerConfig_t *config, pcclComm_t *comm, const pcclTensorInfo_t *parameters,
                               size_t count, pcclTrainer_t **trainer_out) {
    const pcclResult_t result = create_trainer(config, comm, parameters, count, {}, trainer_out);
    if (result != pcclSuccess) return result;
    return run([&]() -> Status {
        (*trainer_out)->masters = std::make_unique<MastersWatch>();
        return {};
    });
}

pcclResult_t pcclDestroyTrainer(pcclTrainer_t *trainer) {
    return run([&]() -> Status {
        if (!trainer) return invalid("trainer is NULL");
        delete trainer;
        return {};
    });
}

pcclResult_t pcclTrainerSetTotalSteps(pcclTrainer_t *trainer, uint64_t inner_steps) {
    return with(trainer, [&](Trainer &t) { return t.set_up({.run_steps = inner_steps}); });
}

pcclResult_t pcclTrainerShareEpochs(pcclTrainer_t *trainer, uint64_t samples, uint64_t epochs, uint64_t batch, uint64_t seed) {
    const uint64_t total = samples != 0 && epochs <= UINT64_MAX / samples ? samples * epochs : 0;
    return with(trainer, [&](Trainer &t) { return t.set_up({.epochs = Epochs{samples, total, batch, seed}}); });
}

pcclResult_t pcclTrainerScaleLearningRate(pcclTrainer_t *trainer) {
    return with(trainer, [](Trainer &t) { return t.set_up({.scales_rate = true}); });
}

pcclResult_t pcclTrainerDivideAccumulation(pcclTrainer_t *trainer, uint64_t batches) {
    return with(trainer, [&](Trainer &t) { return t.set_up({.accumulation = batches}); });
}

pcclResult_t pcclTrainerSetUpdateTime(pcclTrainer_t *trainer, double seconds) {
    return with(trainer, [&](Trainer &t) { return t.report({.update_s = seconds}); });
}

pcclResult_t pcclTrainerTakeSamples(pcclTrainer_t *trainer, uint64_t epoch, uint64_t *places, size_t most, size_t *count_out,
                                    pcclTrainerStatus_t *status) {
    return reporting(trainer, status, [&](Trainer &t) {
        return write_places(places, most, count_out, [&](Places &out) { return t.sampling().next_samples(epoch, most, out); });
    });
}

pcclResult_t pcclTrainerPeekSamples(const pcclTrainer_t *trainer, uint64_t epoch, uint64_t *places, size_t most,
                                    size_t *count_out) {
    return with(trainer, [&](const Trainer &t) {
        return write_places(places, most, count_out,
                            [&](Places &out) { return t.sampling().upcoming_samples(epoch, most, out); });
    });
}

pcclResult_t pcclTrainerTakeShard(pcclTrainer_t *trainer, uint64_t shards, uint64_t *place_out, pcclTrainerStatus_t *status) {
    return reporting(trainer, status, [&](Trainer &t) {
        return place_out ? t.sampling().next_shard(shards, *place_out) : invalid("place_out is NULL");
    });
}

pcclResult_t pcclTrainerShare(pcclTrainer_t *trainer, const pcclTensorInfo_t *tensors, size_t count) {
    return with(trainer, [&](Trainer &t) { return t.share(tensors, count); });
}

pcclResult_t pcclTrainerDescribe(pcclTrainer_t *trainer, const char *const *lines, size_t count) {
    return with(trainer, [&](Trainer &t) { return t.define(lines, count); });
}

pcclResult_t pcclTrainerRelocate(pcclTrainer_t *trainer, const char *name, void *data) {
    return with(trainer, [&](Trainer &t) { return name ? t.relocate(name, data) : invalid("name is NULL"); });
}

pcclResult_t pcclTrainerJoin(pcclTrainer_t *trainer) {
    return with(trainer, [](Trainer &t) { return t.join(); });
}

pcclResult_t pcclTrainerStep(pcclTrainer_t *trainer, pcclTrainerStatus_t *status) {
    return reporting(trainer, status, [=](Trainer &) { return watched_step(*trainer, false); });
}

pcclResult_t pcclTrainerEndRound(pcclTrainer_t *trainer, pcclTrainerStatus_t *status) {
    return reporting(trainer, status, [=](Trainer &) { return watched_step(*trainer, true); });
}

pcclResult_t pcclTrainerFinish(pcclTrainer_t *trainer, pcclTrainerStatus_t *status) {
    return reporting(trainer, status, [](Trainer &t) { return t.finish(true); });
}

pcclResult_t pcclTrainerFinishWithLastRound(pcclTrainer_t *trainer, pcclTrainerStatus_t *status) {
    return pcclTrainerFinish(trainer, status);
}

pcclResult_t pcclTrainerClose(pcclTrainer_t *trainer) {
    return run([&]() -> Status {  // without Trainer::Use, which would wait for a round that is made without the program
        if (!trainer) return invalid("trainer is NULL");
        trainer->impl->close();
        return {};
    });
}

pcclResult_t pcclTrainerStartAt(pcclTrainer_t *trainer, uint64_t inner_steps) {
    return with(trainer, [&](Trainer &t) { return t.set_up({.first_step = inner_steps}); });
}

pcclResult_t pcclTrainerIsDue(const pcclTrainer_t *trainer, bool *due_out) {
    return with(trainer, [&](Trainer &t) -> Status {
        if (!due_out) return invalid("due_out is NULL");
        *due_out = t.next_step_is_due();
        return {};
    });
}

pcclResult_t pcclTrainerAddWeight(pcclTrainer_t *trainer, double weight) {
    return with(trainer, [&](Trainer &t) { return t.report({.weight = weight}); });
}

pcclResult_t pcclTrainerInterrupt(pcclTrainer_t *trainer) {
    return run([&]() -> Status {  // another thread may be in a call
        if (!trainer) return invalid("trainer is NULL");
        trainer->impl->interrupt();
        return {};
    });
}

pcclResult_t pcclTrainerGetStatus(const pcclTrainer_t *trainer, pcclTrainerStatus_t *status) {
    return with(trainer, [&](const Trainer &t) -> Status {
        if (!status) return invalid("status is NULL");
        PCCL_TRY(check_size(*status));
        hand_out(t.status(), status);
        return {};
    });
}

pcclResult_t pcclTrainerGetOuterParameters(const pcclTrainer_t *trainer, size_t index, float *out) {
    return with(trainer, [&](const Trainer &t) { return t.outer_parameters(index, out); });
}

pcclResult_t pcclTrainerSave(const pcclTrainer_t *trainer, const char *path) {
    return with(trainer, [&](const Trainer &t) { return path ? t.save(path) : invalid("path is NULL"); });
}

pcclResult_t pcclTrainerSaveExact(pcclTrainer_t *trainer, const char *path) {
    return with(trainer, [&](Trainer &t) { return path ? t.save_exact(path) : invalid("path is NULL"); });
}

pcclResult_t pcclTrainerLoad(pcclTrainer_t *trainer, const char *path) {
    return with(trainer, [&](Trainer &t) { return path ? t.load(path) : invalid("path is NULL"); });
}

}  // extern "C"
