// Offers relays to the layers that do not use Asio. A relay runs either inside the master's process or as a standalone service.
#pragma once

#include <cstdint>
#include <memory>

#include "base/fd.h"
#include "base/result.h"
#include "peer/link/options.h"
#include "wire/messages.h"

namespace pccl::peer {

/// A RelayService forwards traffic between peers that have no direct path, until it is destroyed. Any thread may call it.
class RelayService {
public:
    struct Limits {
        /// Limits the total rate that the relay forwards. A value of 0 means no limit.
        std::uint32_t mbit_per_s = 0;
        /// Limits the number of sockets that the relay keeps open.
        std::size_t connections = 0;
    };

    /// Creates a relay inside the master's process. The master passes it connections with take(), and messages with order().
    static std::unique_ptr<RelayService> of_master(const Limits &limits);
    /// Creates a standalone relay that accepts connections on `listener`, and registers it with the master that `options` names.
    /// Blocks until the master has accepted the relay, or returns an error if that fails at every address of the master. If the
    /// relay loses the master later, it reconnects.
    static Result<std::unique_ptr<RelayService>> alone(const Limits &limits, Fd listener, const Options &options,
                                                       const wire::OfferRelay &offer);

    virtual ~RelayService() = default;
    /// Takes over an accepted connection whose first bytes, the request for a relay, have not been read.
    virtual void take(Fd socket) = 0;
    /// Passes a Permit or a CloseLink from the master to the relay. Other messages are ignored.
    virtual void order(const wire::ToPeer &message) = 0;
};

}  // namespace pccl::peer
