// `pccl-ctl save`, `pause` and `finish`: gives the order, and follows the master's account of it in the status.
#pragma once

#include <functional>

#include <nlohmann/json_fwd.hpp>

namespace pccl::tools {

/// Both calls throw std::runtime_error if the master does not answer or refuses.
struct OrderCalls {
    std::function<void()> give;
    std::function<nlohmann::json()> read_status;
};

/// Prints the outcome, and returns the exit status of pccl-ctl. `timeout_s` 0: no limit. Throws as the calls do.
int give_and_await(const OrderCalls &master, double timeout_s);

}  // namespace pccl::tools
