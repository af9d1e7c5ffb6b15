// Parses the address on which a master listens: "host:port", "[v6]:port", "[v6%zone]:port", ":port" or "port".
#pragma once

#include <functional>
#include <string>

#include "base/address.h"
#include "net/resolve.h"

namespace pccl::api {

/// The default host is 0.0.0.0, which means [::] on a host without IPv4. The default port is 48148, and port 0 stays 0. Host
/// names are resolved, which blocks as resolve() does. An error is pcclInvalidArgument and quotes the text.
Result<SocketAddress> parse_listen_address(const std::string &text, const std::function<bool()> &stop = {});

/// True if the text has only a port. A master or a relay then listens on IPv4 and IPv6.
bool names_no_host(const std::string &text);

}  // namespace pccl::api
