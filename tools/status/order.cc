// See order.h. The outcome goes to the standard output, and the progress to the standard error.
#include "status/order.h"

#include <algorithm>
#include <chrono>
#include <csignal>
#include <cstdio>
#include <stdexcept>
#include <string>
#include <thread>

#include <nlohmann/json.hpp>

#include "base/clean_text.h"
#include "common/say.h"

namespace pccl::tools {
namespace {

using nlohmann::json;

constexpr int kOrderFailed = 1, kOutcomeUnknown = 2, kInterrupted = 130;
constexpr double kMasterReturnsWithinS = 30, kFirstProgressS = 2, kRarestProgressS = 60;
constexpr std::size_t kPeersInProgress = 8;

volatile std::sig_atomic_t is_interrupted = 0;

void on_interrupt(int) {
    is_interrupted = 1;
    std::signal(SIGINT, SIG_DFL);  // a second one ends a wait for the master, too
}

void tell(const std::string &text) { say("pccl-ctl", text, "info"); }

void print_account(const json &order) {
    if (order.is_null()) return;
    std::printf("%s\n", printable(order.at("summary")).c_str());
    for (const json &peer : order.at("peers"))
        std::printf("  %s\n", printable(peer.at("text")).c_str());
    std::fflush(stdout);
}

void tell_progress(const json &status) {
    tell(status.at("order").at("summary"));
    std::size_t shown = 0;
    for (const json &peer : status.at("order").at("peers")) {
        if (peer.at("state") != "saved" && peer.at("state") != "ended" && ++shown <= kPeersInProgress) tell(peer.at("text"));
    }
    if (!status.at("problems").empty()) tell(status.at("summary"));
}

int report_outcome(const json &status) {
    const json &order = status.at("order");
    print_account(order);
    if (order.at("action") == "pause" && !status.at("training").empty()) {
        const json &state = status.at("training").front().at("state");
        if (state == "paused") std::puts("the run is paused. It continues when its trainers are started again");
        if (state == "finished") std::puts("the run has finished before the pause. Only a greater total_steps continues it");
    }
    return order.at("outcome") == "done" ? 0 : kOrderFailed;
}

}  // namespace

int give_and_await(const OrderCalls &master, double timeout_s) {
    const json run = master.read_status().at("run");
    std::signal(SIGINT, on_interrupt);
    master.give();
    const auto waited_s = [began = std::chrono::steady_clock::now()] {
        return std::chrono::duration<double>(std::chrono::steady_clock::now() - began).count();
    };
    json order;  // as last seen
    const auto give_up = [&](int exit_status, const std::string &why) {
        print_account(order);
        say("pccl-ctl", why);
        return exit_status;
    };
    for (double answered_s = 0, progress_s = kFirstProgressS;;) {
        std::this_thread::sleep_for(std::chrono::duration<double>(std::clamp(waited_s() / 10, 0.1, 1.0)));
        const bool shows_progress = waited_s() >= progress_s;
        if (shows_progress) progress_s = waited_s() + std::min(2 * progress_s, kRarestProgressS);
        try {
            const json status = master.read_status();
            const bool has_restarted = status.at("run") != run || status.at("order").is_null();
            if (!has_restarted) {
                if (!order.is_null() && order.at("number") != status.at("order").at("number")) {
                    if (order.at("action") != "save")
                        return give_up(kOutcomeUnknown, "a later command has replaced this one. `pccl-events` has its outcome");
                    tell("a later command has replaced this one, so its outcome follows");
                }
                order = status.at("order");
                if (order.at("outcome") != "waiting") return report_outcome(status);
                if (shows_progress) tell_progress(status);
            } else if (status.at("health") != "recovering") {
                // Without the journal, these can be the trainers of another run. Members report their trainers only a moment
                // later.
                if (status.at("run") != run || status.at("members").empty()) {
                    return give_up(kOutcomeUnknown,
                                   "the outcome is not known: the master has restarted. Read the trainers' logs, and "
                                   "repeat the command if they train. The master now says: " +
                                       status.at("summary").get<std::string>());
                }
                tell("the master has restarted, so the command is repeated");
                master.give();
                order = nullptr;
            }
            answered_s = waited_s();
        } catch (const std::runtime_error &error) {
            if (waited_s() - answered_s > kMasterReturnsWithinS)
                return give_up(kOutcomeUnknown, std::string("the outcome is not known: ") + error.what());
            if (shows_progress) tell(std::string("waiting for the master: ") + error.what());
        }
        const std::string remains = ". The command stays in force, and `pccl-status` will show its outcome";
        if (is_interrupted) return give_up(kInterrupted, "interrupted" + remains);
        if (timeout_s > 0 && waited_s() >= timeout_s) return give_up(kOutcomeUnknown, "the time of --timeout is over" + remains);
    }
}

}  // namespace pccl::tools
