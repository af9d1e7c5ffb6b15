// See lineage_trainer.h.
#include "churn/lineage_trainer.h"

#include <algorithm>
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

namespace pccl::churn {
namespace {

volatile std::sig_atomic_t is_terminated = 0;

class LineageTrainer {
public:
    explicit LineageTrainer(const Options &options)
        : options_(options), parameters_(options.parameters, -static_cast<float>(kFirstValues * (options.seed % 64))) {
        pcclCommConfig_t config{};
        tools::require("pcclCommConfigInit", pcclCommConfigInit(&config));
        config.master_address = options.trainer_master.c_str();
        config.master_limit_ms = options.master_limit_ms;
        pcclComm_t *handle = nullptr;
        tools::require("pcclCreateCommunicatorWithConfig", pcclCreateCommunicatorWithConfig(&config, &handle));
        comm_ = tools::Comm(handle);
        pcclTrainerConfig_t method{};
        tools::require("pcclTrainerConfigInit", pcclTrainerConfigInit(&method, pcclMethodDiLoCo));
        method.sync_every = kSteps;
        method.outer_optimizer = pcclOuterHeavyBall;
        method.outer_learning_rate = method.outer_momentum = 0.5F;
        const pcclTensorInfo_t tensor{"weights", parameters_.data(), parameters_.size(), pcclFloat, pcclDeviceCpu, false};
        pcclTrainer_t *made = nullptr;
        tools::require("pcclCreateTrainer", pcclCreateTrainer(&method, handle, &tensor, 1, &made));
        trainer_.reset(made);
    }

    [[noreturn]] void train() {
        if (!options_.load.empty()) {
            tools::require("pcclTrainerLoad", pcclTrainerLoad(trainer_.get(), options_.load.c_str()));
            static_cast<void>(checked_state());
        }
        tools::require("pcclSetWaitHook",
                       pcclSetWaitHook([](void *self) { static_cast<LineageTrainer *>(self)->end_if_asked(); }, this));
        tools::require("pcclTrainerJoin", pcclTrainerJoin(trainer_.get()));
        say("joined", "");
        say("state", checked_state());
        repeat_steps_of_round();
        for (;;) {
            end_if_asked();
            make_steps(1);
            std::this_thread::sleep_for(std::chrono::milliseconds(options_.rest_ms) / kSteps);
            tools::require("pcclTrainerStep", pcclTrainerStep(trainer_.get(), nullptr));
            const pcclTrainerStatus_t now = status();
            if ((now.events & PCCL_TRAINER_REJOINED) != 0) {
                say("removed", "and has joined again");
                repeat_steps_of_round();
            }
            if ((now.events & PCCL_TRAINER_DIVERGED) != 0) say("wrong", "the outer states have diverged");
            if ((now.events & (PCCL_TRAINER_OUTER_STEP | PCCL_TRAINER_REJOINED)) == 0) continue;
            say("state", checked_state());
            if (now.outer_steps % kSavesEvery == 0) save();
        }
    }

    static void say(const char *kind, const std::string &words) {
        std::printf("%s %s\n", kind, words.c_str());
        std::fflush(stdout);
    }

private:
    static constexpr std::uint32_t kSteps = 4, kSavesEvery = 5, kFirstValues = 64;

    pcclTrainerStatus_t status() const {
        pcclTrainerStatus_t now{};
        tools::require("pcclTrainerStatusInit", pcclTrainerStatusInit(&now));
        tools::require("pcclTrainerGetStatus", pcclTrainerGetStatus(trainer_.get(), &now));
        return now;
    }

    void make_steps(std::uint64_t steps) {
        for (float &value : parameters_)
            value += static_cast<float>(steps) / kSteps;
    }

    /// A checkpoint from within a round counts that round's inner steps, and does not contain them.
    void repeat_steps_of_round() { make_steps(status().inner_steps % kSteps); }

    /// After k outer steps, heavy ball has added k - 1 + 2^-k to the first value.
    std::string checked_state() const {
        const pcclTrainerStatus_t now = status();
        std::vector<float> outer(parameters_.size());
        tools::require("pcclTrainerGetOuterParameters", pcclTrainerGetOuterParameters(trainer_.get(), 0, outer.data()));
        const auto steps = static_cast<double>(now.outer_steps);
        const double first = static_cast<double>(outer.front()) - (steps - 1 + std::exp2(-steps));
        if (std::ranges::count(outer, outer.front()) != std::ssize(outer)) say("wrong", "the state is a mixture");
        if (std::abs(std::remainder(first, kFirstValues)) > 0.05)
            say("wrong", "outer step " + std::to_string(now.outer_steps) + " has the value " + std::to_string(outer.front()));
        return std::to_string(now.outer_steps) + " " + std::to_string(now.lineage) + " " + std::to_string(std::lround(first));
    }

    void save() const {
        const pcclResult_t result = pcclTrainerSave(trainer_.get(), options_.checkpoint.c_str());
        if (result == pcclSuccess) return say("saved", std::to_string(status().outer_steps));
        if (result != pcclInvalidUsage) say("wrong", pcclGetLastError());  // a mixture is refused
    }

    void end_if_asked() const {
        if (is_terminated == 0) return;
        if (status().lineage != 0) save();
        ::_exit(0);
    }

    const Options &options_;
    std::vector<float> parameters_;
    tools::Comm comm_;
    std::unique_ptr<pcclTrainer_t, decltype(&pcclDestroyTrainer)> trainer_{nullptr, pcclDestroyTrainer};
};

}  // namespace

int run_lineage_trainer(const Options &options) {
    static_cast<void>(std::signal(SIGTERM, [](int) { is_terminated = 1; }));
    try {
        tools::require("pcclInit", pcclInit());
        LineageTrainer(options).train();
    } catch (const std::exception &error) {
        LineageTrainer::say("fatal", error.what());
        return 3;
    }
}

}  // namespace pccl::churn
