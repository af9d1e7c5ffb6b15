// Asks the master whether an operator still keeps a machine out of the run.
#pragma once

#include <pccl/master.h>

#include <cstdint>
#include <string>

#include <nlohmann/json.hpp>

#include "status/keep_text.h"

namespace pccl::tools {

enum class KeptOut : std::uint8_t { still, let_in, run_has_finished };

/// A master that does not answer has let nobody in.
inline KeptOut ask_about(std::uint64_t peer, const pcclCommConfig_t &master) {
    std::string text;
    if (pcclReadStatus(&master, pcclStatusRun, 0, &keep_text, &text) != pcclSuccess) return KeptOut::still;
    const auto status = nlohmann::json::parse(text);
    const auto &trainings = status.at("training");
    for (const auto &one : status.at("departures")) {
        if (one.at("peer") != peer || one.at("reason") != "kept_out") continue;
        return !trainings.empty() && trainings.front().at("finished") == true ? KeptOut::run_has_finished : KeptOut::still;
    }
    return KeptOut::let_in;
}

}  // namespace pccl::tools
