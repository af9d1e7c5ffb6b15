// The loop between a pure schedule and the trainer that carries out its effects.
#pragma once

#include <optional>
#include <utility>
#include <variant>

#include "base/result.h"

namespace pccl::train {

/// Gives a schedule `input`, and carries out its effects until none has an answer. `feed(input)` returns the schedule's effects.
/// `carry_out(effect, answer)` can set the next input. After a failure or an exception, the schedule gets the input `failed`.
template <class Input, class Feed, class CarryOut> Status drive(Input input, const Input &failed, Feed feed, CarryOut carry_out) {
    const auto until_done = [&]() -> Status {
        for (;;) {
            std::optional<Input> answer;
            for (const auto &effect : feed(input))
                PCCL_TRY(std::visit([&](const auto &one) { return carry_out(one, answer); }, effect));
            if (!answer) return {};
            input = std::move(*answer);
        }
    };
    try {
        Status outcome = until_done();
        if (!outcome) feed(failed);
        return outcome;
    } catch (...) {
        feed(failed);
        throw;
    }
}

}  // namespace pccl::train
