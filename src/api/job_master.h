// The port of a job's master. A firewall is open for one port, so the master of a failed job must hand it to the restarted job,
// even if one of its ranks has not noticed the failure yet. The two processes meet at a local socket that is named for the port.
// On systems without such sockets, the new master takes another port.
#pragma once

#include <chrono>
#include <cstdint>

#include <pccl/pccl.h>

#include "base/fd.h"

namespace pccl::api {

/// Creates a master with a relay on the highest port of the peers' range that is free, or that an orphaned master gives up.
pcclResult_t create_master_of_job(pcclMasterInstance_t **out);

/// Receives the requests for the port of a master whose starter has ended.
class PortRequests {
public:
    /// The owner must call take() at this interval.
    static constexpr std::chrono::milliseconds kInterval{50};

    explicit PortRequests(std::uint16_t port);

    /// Whether a process of this user has asked for the port since the last call. It does not wait.
    bool take();

private:
    const std::uint16_t port_;
    Fd listener_;
};

}  // namespace pccl::api
