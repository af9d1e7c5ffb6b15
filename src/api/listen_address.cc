// See api/listen_address.h.
#include "api/listen_address.h"

#include <algorithm>

#include <pccl/ports.h>

#include "net/interfaces.h"

namespace pccl::api {

bool names_no_host(const std::string &text) {
    return text.find_first_not_of("0123456789", text.starts_with(':') ? 1 : 0) == std::string::npos;
}

Result<SocketAddress> parse_listen_address(const std::string &text, const std::function<bool()> &stop) {
    const bool bare_port = !text.empty() && std::all_of(text.begin(), text.end(), [](char c) { return c >= '0' && c <= '9'; });
    const auto split = parse_host_port(bare_port ? ':' + text : text);
    if (!split) return split.error();
    SocketAddress address;
    address.port = split->port;
    // The text is only a host, without a port.
    if (text == split->host || text == '[' + split->host + ']') address.port = CCOIP_PROTOCOL_PORT_MASTER;
    if (!split->host.empty()) {
        const auto ip = resolve(split->host, kResolveLimit, stop);
        if (!ip) return ip.error();
        address.ip = *ip;
    }
    if (address.ip == IpAddress{}) address.ip = all_addresses();
    return address;
}

}  // namespace pccl::api
