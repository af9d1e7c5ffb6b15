// The master of a churn in a process of its own, which can be killed and started again from its journal.
#pragma once

#include "churn/options.h"
#include "common/child.h"

#include <cstdint>
#include <filesystem>

namespace pccl::churn {

class MasterProcess {
public:
    /// Returns when the master listens. Throws if it does not start.
    explicit MasterProcess(const Options &options);
    MasterProcess(const MasterProcess &) = delete;
    MasterProcess &operator=(const MasterProcess &) = delete;
    ~MasterProcess();

    /// Kills the process with SIGKILL, and starts another one with the same port and journal.
    void restart();

    std::uint16_t port() const { return port_; }
    tools::Child &child() { return child_; }

private:
    void start();

    std::uint32_t heartbeat_timeout_ms_;
    /// The temporary folder of the journal. It is empty if the master has none.
    std::filesystem::path folder_;
    std::uint16_t port_ = 0;
    tools::Child child_;
};

/// The main function of that process. It prints the port, and serves until SIGTERM.
int serve_master(const Options &options);

}  // namespace pccl::churn
