// A call that trains with AutoDiLoCo. Its steps are slow until the call "stop_loop", so that the run outlasts the test's faults.
#include "peer/inputs.h"
#include "peer/session.h"

#include <algorithm>
#include <chrono>
#include <memory>
#include <thread>
#include <vector>

#include <pccl/train.h>

namespace pccl::itest {
namespace {

/// The library can make an outer step between two calls. The parameters then belong to no known step, and are not reported.
void report_outer_parameters(Session &session, pcclTrainer_t *trainer, const pcclTrainerStatus_t &before, std::size_t count) {
    std::vector<float> outer(count);
    pcclTrainerStatus_t after = before;
    pcclTrainerGetOuterParameters(trainer, 0, outer.data());
    pcclTrainerGetStatus(trainer, &after);
    if (after.outer_steps != before.outer_steps) return;
    session.emit({{"event", "outer"},
                  {"outer", after.outer_steps},
                  {"hash", hash_bytes(outer.data(), count * sizeof(float))},
                  {"world", after.world_size}});
}

/// With "target", each step moves the elements towards that value. Otherwise each slow step adds "adds" to them.
Json call_auto_diloco(Session &session, const Json &request) {
    constexpr std::uint64_t kRunSteps = 3000;
    constexpr std::chrono::microseconds kSlowStep{20'000}, kFastStep{200};
    std::vector<float> model(request.at("count").get<std::size_t>());
    const pcclTensorInfo_t tensor{"model", model.data(), model.size(), pcclFloat, pcclDeviceCpu, false};
    pcclTrainerConfig_t config;
    pcclTrainerConfigInit(&config, pcclMethodAutoDiLoCo);
    pcclTrainer_t *trainer = nullptr;
    pcclResult_t result = pcclCreateTrainer(&config, session.comm(request), &tensor, 1, &trainer);
    if (result != pcclSuccess) return answer_of(result);
    const std::unique_ptr<pcclTrainer_t, decltype(&pcclDestroyTrainer)> owner(trainer, pcclDestroyTrainer);
    pcclTrainerSetTotalSteps(trainer, kRunSteps);
    pcclTrainerStatus_t status;
    pcclTrainerStatusInit(&status);
    const float target = request.value("target", 0.0F), rate = request.contains("target") ? 0.01F : 0.0F;
    float added = 0.0F;
    std::uint32_t events = 0;
    for (result = pcclTrainerJoin(trainer); result == pcclSuccess && status.inner_steps < kRunSteps; events |= status.events) {
        const float adds = session.stop ? 0.0F : request.value("adds", 0.0F);
        std::this_thread::sleep_for(session.stop ? kFastStep : kSlowStep);
        for (float &value : model)
            value += adds + rate * (target - value);
        added += adds;
        pcclTrainerAddWeight(trainer, request.value("weight", 1.0));
        result = pcclTrainerStep(trainer, &status);
        if (result == pcclSuccess && (status.events & PCCL_TRAINER_OUTER_STEP) != 0)
            report_outer_parameters(session, trainer, status, model.size());
    }
    if (result == pcclSuccess) result = pcclTrainerFinish(trainer, &status);
    Json answer = answer_of(result);
    answer["events"] = events | status.events;
    answer["final"] = hash_bytes(model.data(), model.size() * sizeof(float));
    answer["least"] = std::ranges::min(model);
    answer["largest"] = std::ranges::max(model);
    answer["added"] = added;
    return answer;
}

}  // namespace

void add_auto_diloco_calls(CallTable &table) { table["auto_diloco"] = call_auto_diloco; }

}  // namespace pccl::itest
