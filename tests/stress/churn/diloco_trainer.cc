// See diloco_trainer.h.
#include "churn/diloco_trainer.h"

#include <bit>
#include <chrono>
#include <csignal>
#include <cstdio>
#include <memory>
#include <thread>
#include <vector>

#include <pccl/train.h>
#include <unistd.h>

#include "common/handles.h"
#include "common/mix.h"

namespace pccl::churn {
namespace {

constexpr std::size_t kParameters = 1'100'000;  ///< more than 4 MiB
constexpr std::uint32_t kInnerSteps = 10;

void report(const char *kind, const std::string &words = {}) {
    std::printf("%s %s\n", kind, words.c_str());
    std::fflush(stdout);
}

void join(pcclTrainer_t *trainer) {
    for (pcclResult_t result = pcclSuccess; (result = pcclTrainerJoin(trainer)) != pcclSuccess;) {
        if (result != pcclMasterConnectionFailed && result != pcclRankConnectionFailed)
            throw tools::CallFailed("pcclTrainerJoin", result);
        report("stuck", pcclGetLastError());
    }
    report("joined");
}

void report_outer_step(const pcclTrainer_t *trainer, std::uint64_t number) {
    std::vector<float> outer(kParameters);
    tools::require("pcclTrainerGetOuterParameters", pcclTrainerGetOuterParameters(trainer, 0, outer.data()));
    std::uint64_t hash = number;
    for (const float value : outer)
        hash = hash * 31 + std::bit_cast<std::uint32_t>(value);
    report("step", std::to_string(number) + " " + std::to_string(hash));
}

[[noreturn]] void train(const Options &options) {
    pcclCommConfig_t config{};
    tools::require("pcclCommConfigInit", pcclCommConfigInit(&config));
    config.master_address = options.trainer_master.c_str();
    config.master_limit_ms = options.master_limit_ms;
    pcclComm_t *handle = nullptr;
    tools::require("pcclCreateCommunicatorWithConfig", pcclCreateCommunicatorWithConfig(&config, &handle));
    const tools::Comm comm(handle);
    pcclTrainerConfig_t method{};
    tools::require("pcclTrainerConfigInit", pcclTrainerConfigInit(&method, pcclMethodAsyncDiLoCo));
    method.sync_every = kInnerSteps;
    method.outer_optimizer = pcclOuterSgd;
    method.min_peers = 2;
    std::vector<float> parameters(kParameters, 1.0F);
    const pcclTensorInfo_t tensor{"weights", parameters.data(), parameters.size(), pcclFloat, pcclDeviceCpu, false};
    pcclTrainer_t *made = nullptr;
    tools::require("pcclCreateTrainer", pcclCreateTrainer(&method, handle, &tensor, 1, &made));
    const std::unique_ptr<pcclTrainer_t, decltype(&pcclDestroyTrainer)> trainer(made, pcclDestroyTrainer);
    pcclTrainerStatus_t status{};
    tools::require("pcclTrainerStatusInit", pcclTrainerStatusInit(&status));
    join(made);
    for (std::uint64_t noise = options.seed;;) {
        noise = tools::mix(noise + 1);
        for (std::size_t i = noise % 7; i < kParameters; i += 7)
            parameters[i] += static_cast<float>((noise >> (i % 48)) % 1000) * 1e-6F - 1e-3F * parameters[i];
        std::this_thread::sleep_for(std::chrono::milliseconds(options.rest_ms) / kInnerSteps);
        const pcclResult_t result = pcclTrainerStep(made, &status);
        if (result == pcclMasterConnectionFailed) {
            report("removed", pcclGetLastError());
            join(made);
            continue;
        }
        tools::require("pcclTrainerStep", result);
        if ((status.events & PCCL_TRAINER_REJOINED) != 0) report("removed", "and has joined again");
        if ((status.events & PCCL_TRAINER_DIVERGED) != 0) report("wrong", "the outer states have diverged");
        if ((status.events & PCCL_TRAINER_OUTER_STEP) != 0) report_outer_step(made, status.outer_steps);
    }
}

}  // namespace

int run_diloco_trainer(const Options &options) {
    static_cast<void>(std::signal(SIGTERM, [](int) { ::_exit(0); }));
    try {
        tools::require("pcclInit", pcclInit());
        train(options);
    } catch (const std::exception &error) {
        report("fatal", error.what());
        return 3;
    }
}

}  // namespace pccl::churn
