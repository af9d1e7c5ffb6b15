// See auto_trainer.h.
#include "churn/auto_trainer.h"

#include <bit>
#include <chrono>
#include <cmath>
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

class AutoTrainer {
public:
    explicit AutoTrainer(const Options &options)
        : step_time_(options.rest_ms * (1 + options.seed % 3)), pattern_(kElements), parameters_(kElements) {
        for (std::size_t i = 0; i < kElements; ++i)
            pattern_[i] = tools::mix(i / kBlock) % 2 == 0 ? 1.0F : -1.0F;
        pcclCommConfig_t config{};
        tools::require("pcclCommConfigInit", pcclCommConfigInit(&config));
        config.master_address = options.trainer_master.c_str();
        config.master_limit_ms = options.master_limit_ms;
        pcclComm_t *handle = nullptr;
        tools::require("pcclCreateCommunicatorWithConfig", pcclCreateCommunicatorWithConfig(&config, &handle));
        comm_ = tools::Comm(handle);
        pcclTrainerConfig_t method{};
        tools::require("pcclTrainerConfigInit", pcclTrainerConfigInit(&method, pcclMethodAutoDiLoCo));
        method.min_peers = 2;
        const pcclTensorInfo_t tensor{"weights", parameters_.data(), kElements, pcclFloat, pcclDeviceCpu, false};
        pcclTrainer_t *made = nullptr;
        tools::require("pcclCreateTrainer", pcclCreateTrainer(&method, handle, &tensor, 1, &made));
        trainer_.reset(made);
    }

    void train() {
        tools::require("pcclTrainerJoin", pcclTrainerJoin(trainer_.get()));
        say("joined", "");
        pcclTrainerStatus_t status{};
        tools::require("pcclTrainerStatusInit", pcclTrainerStatusInit(&status));
        while ((status.events & PCCL_TRAINER_LEFT) == 0) {
            std::this_thread::sleep_for(step_time_);
            for (std::size_t i = 0; i < kElements; ++i)
                parameters_[i] += pattern_[i];
            say("stepped", "");
            const bool evaluates = (status.inner_steps + 1) % kEvaluatesEvery == 0;
            tools::require("a step", (evaluates ? pcclTrainerEndRound : pcclTrainerStep)(trainer_.get(), &status));
            if ((status.events & PCCL_TRAINER_REJOINED) != 0) say("removed", "and has joined again");
            if ((status.events & PCCL_TRAINER_DIVERGED) != 0) say("wrong", "the outer states have diverged");
            if (status.world_size == 1) say("alone", std::to_string(status.outer_steps));
            if ((status.events & PCCL_TRAINER_OUTER_STEP) != 0) report_state(status);
        }
        say("left", "");
    }

    static void say(const char *kind, const std::string &words) {
        std::printf("%s %s\n", kind, words.c_str());
        std::fflush(stdout);
    }

private:
    static constexpr std::size_t kBlock =
        128;  ///< elements with one scale. Quantization keeps their value only if they are equal
    static constexpr std::size_t kFragment = 65'536, kElements = 4 * kFragment, kEvaluatesEvery = 200;

    std::string checked_heights(const std::vector<float> &values, const std::string &name) const {
        std::string heights;
        for (std::size_t first = 0; first < kElements; first += kFragment) {
            const float height = values[first] * pattern_[first];
            heights += " " + std::to_string(height);
            for (std::size_t i = first; i < first + kFragment; ++i) {
                if (std::abs(values[i] * pattern_[i] - height) <= 0.01F * height) continue;
                say("wrong", name + " element " + std::to_string(i) + " is " + std::to_string(values[i]) + " at the height " +
                                 std::to_string(height));
                break;
            }
        }
        return heights;
    }

    /// The library can make an outer step between two calls. The parameters then belong to no known step, and are not reported.
    void report_state(const pcclTrainerStatus_t &before) const {
        static_cast<void>(checked_heights(parameters_, "own"));
        std::vector<float> outer(kElements);
        pcclTrainerStatus_t after = before;
        tools::require("pcclTrainerGetOuterParameters", pcclTrainerGetOuterParameters(trainer_.get(), 0, outer.data()));
        tools::require("pcclTrainerGetStatus", pcclTrainerGetStatus(trainer_.get(), &after));
        if (after.outer_steps != before.outer_steps) return;
        std::uint64_t hash = after.lineage;
        for (const float value : outer)
            hash = hash * 31 + std::bit_cast<std::uint32_t>(value);
        say("state", std::to_string(after.outer_steps) + " " + std::to_string(hash) + checked_heights(outer, "outer"));
    }

    std::chrono::milliseconds step_time_;
    std::vector<float> pattern_, parameters_;
    tools::Comm comm_;
    std::unique_ptr<pcclTrainer_t, decltype(&pcclDestroyTrainer)> trainer_{nullptr, pcclDestroyTrainer};
};

}  // namespace

int run_auto_trainer(const Options &options) {
    static_cast<void>(std::signal(SIGTERM, [](int) { ::_exit(0); }));
    try {
        tools::require("pcclInit", pcclInit());
        AutoTrainer(options).train();
        return 0;
    } catch (const std::exception &error) {
        AutoTrainer::say("fatal", error.what());
        return 3;
    }
}

}  // namespace pccl::churn
