// Relays for the layers that do not use Asio: the one inside a master's process, and one that stands alone.
#pragma once

#include <cstdint>
#include <memory>

#include "base/fd.h"
#include "base/result.h"
#include "peer/link/options.h"
#include "wire/messages.h"

namespace pccl::peer {

/// Any thread. It serves until it is destroyed.
class RelayService {
public:
    struct Limits {
        std::uint32_t mbit_per_s = 0;  ///< 0: none
        std::size_t connections = 0;
    };

    /// Its master passes it connections and orders.
    static std::unique_ptr<RelayService> of_master(const Limits &limits);
    /// Accepts connections of `listener`, and returns when the master of `options` has accepted it. If it loses the master later,
    /// it connects again.
    static Result<std::unique_ptr<RelayService>> alone(const Limits &limits, Fd listener, const Options &options,
                                                       const wire::OfferRelay &offer);

    virtual ~RelayService() = default;
    virtual void take(Fd socket) = 0;
    virtual void order(const wire::ToPeer &message) = 0;
};

}  // namespace pccl::peer
