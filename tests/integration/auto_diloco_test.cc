// AutoDiLoCo over real processes, while a peer is killed, another joins, and the master is killed and restarted.
#include "harness/master_process.h"
#include "harness/world.h"

#include <map>
#include <thread>

#include <pccl/train.h>

namespace pccl::itest {
namespace {

class AutoDiLoCoFaults : public ::testing::Test {
protected:
    /// Returns the answer of the first peer. Expects equal bits at all peers, after each outer step and at the end.
    Json train(const Json &first, const Json &others) {
        master_.start();
        for (const Json &arguments : {first, others, others})
            add(arguments);
        world_[1].kill();
        world_.erase(1);
        calls_.erase(calls_.begin() + 1);
        await_round();
        add(others);
        master_.kill();
        master_.start();
        await_round();
        world_.call_all("stop_loop");
        return finish();
    }

private:
    void add(const Json &arguments) {
        calls_.push_back(world_.spawn().start("auto_diloco", arguments));
        await_round();
    }

    /// Waits until each peer has made four more outer steps together with all others.
    void await_round() {
        check_arrived_events();
        for (std::size_t i = 0; i < world_.size(); ++i) {
            for (int together = 0; together < 4;) {
                const Json event = world_[i].next_event();
                check(event);
                if (event.at("world") == world_.size()) ++together;
            }
        }
    }

    /// Reads the events of all peers meanwhile, because a full pipe would stop a program.
    Json finish() {
        std::vector<Json> answers;
        while (answers.size() < world_.size()) {
            check_arrived_events();
            if (const std::size_t i = answers.size(); world_[i].answered(calls_[i]))
                answers.push_back(world_[i].finish(calls_[i]));
            std::this_thread::sleep_for(Millis(10));
        }
        check_arrived_events();
        EXPECT_TRUE(all_same(answers, "final"));
        for (const Json &answer : answers)
            EXPECT_EQ(answer.at("events").get<std::uint32_t>() & (PCCL_TRAINER_DIVERGED | PCCL_TRAINER_REJOINED), 0U);
        return answers.front();
    }

    void check_arrived_events() {
        for (std::size_t i = 0; i < world_.size(); ++i) {
            for (const Json &event : world_[i].take_events())
                check(event);
        }
    }

    void check(const Json &event) {
        const auto found = hashes_.try_emplace(event.at("outer").get<std::uint64_t>(), event.at("hash")).first;
        EXPECT_EQ(found->second, event.at("hash")) << "outer step " << found->first;
    }

    MasterProcess master_;
    World world_{{.master = master_.address()}};
    std::vector<int> calls_;
    std::map<std::uint64_t, Json> hashes_;
};

// Only the first peer's steps have a weight, so the model does not depend on the plan. It is too small to be quantized.
TEST_F(AutoDiLoCoFaults, EachStepIsInTheModelOnce) {
    const Json answer = train({{"count", 1000}, {"adds", 1}}, {{"count", 1000}, {"adds", -1}, {"weight", 0}});
    EXPECT_GE(answer.at("added").get<double>(), 20);
    for (const char *element : {"least", "largest"})
        EXPECT_NEAR(answer.at(element).get<double>(), answer.at("added").get<double>(), 0.01) << answer;
}

// The state is large enough for a newcomer to fetch it between the averages.
TEST_F(AutoDiLoCoFaults, QuantizedModelReachesTheOptimum) {
    const Json answer = train({{"count", 70'000}, {"target", 9.95}}, {{"count", 70'000}, {"target", 10.05}});
    for (const char *element : {"least", "largest"})
        EXPECT_NEAR(answer.at(element).get<double>(), 10.0, 0.25) << answer;
}

}  // namespace
}  // namespace pccl::itest
