// The C interface of pccl/relay.h.
#include <pccl/relay.h>

#include "api/arguments.h"
#include "api/listen_address.h"
#include "api/security.h"
#include "api/state.h"
#include "api/structures.h"
#include "master/callers.h"
#include "net/descriptors.h"
#include "net/resolve.h"
#include "peer/relay/relay_service.h"

struct pcclRelay_t {
    std::unique_ptr<pccl::peer::RelayService> service;
    int generation = pccl::fork_generation();
};

namespace pccl::api {
namespace {

constexpr std::size_t kRelayConnections = 16384;

Result<SocketAddress> advertised_relay(const char *text, std::uint16_t port) {
    if (!text) return SocketAddress{{}, port};
    const auto given = parse_host_port(text);
    if (!given) return given.error();
    const auto ip = given->host.empty() ? Result<IpAddress>(IpAddress{}) : resolve(given->host);
    if (!ip) return ip.error();
    return SocketAddress{*ip, given->port != 0 ? given->port : port};
}

Status start_relay(const pcclCommConfig_t *config, const std::string &listen, std::uint32_t mbit_per_s, pcclRelay_t &relay,
                   std::uint16_t &port) {
    pcclCommConfig_t whole;
    set_fresh(whole);
    if (config) PCCL_TRY(complete(*config, whole));
    auto target = target_of(whole);
    if (!target) return target.error();
    peer::Options options;
    options.masters = std::move(target->masters);
    options.security = std::move(target->security);
    const auto address = parse_listen_address(listen);
    if (!address) return address.error();
    auto listener = master::bind_to(*address);
    if (!listener) return listener.error();
    PCCL_TRY(master::listen_on(*listener));
    port = master::local_address(*listener).port;
    const auto advertised = advertised_relay(whole.advertise_address, port);
    if (!advertised) return advertised.error();
    const peer::RelayService::Limits limits{mbit_per_s, master::connection_limit(kRelayConnections)};
    auto service = peer::RelayService::alone(limits, std::move(*listener), options, *advertised);
    if (!service) return service.error();
    relay.service = std::move(*service);
    return {};
}

}  // namespace
}  // namespace pccl::api

pcclResult_t pcclStartRelay(const pcclCommConfig_t *config, const char *listen_address, uint32_t mbit_per_s,
                            pcclRelay_t **relay_out, uint16_t *port_out) {
    using namespace pccl::api;
    return guarded([&] {
        if (!relay_out) return fail(pccl::invalid("relay_out is NULL"));
        auto relay = std::make_unique<pcclRelay_t>();
        std::uint16_t port = 0;
        const std::string listen = listen_address ? listen_address : "0.0.0.0:" + std::to_string(PCCL_RELAY_PORT);
        if (const auto started = start_relay(config, listen, mbit_per_s, *relay, port); !started) return fail(started.error());
        if (port_out) *port_out = port;
        *relay_out = relay.release();
        return succeed();
    });
}

pcclResult_t pcclDestroyRelay(pcclRelay_t *relay) {
    using namespace pccl::api;
    return guarded([&] {
        if (!relay) return fail(pccl::invalid("relay is NULL"));
        if (relay->generation == pccl::fork_generation()) delete relay;  // a fork does not have its thread
        return succeed();
    });
}
