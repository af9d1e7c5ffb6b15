// Socket addresses as values, and their text form: "host:port", "1.2.3.4:5", "[::1]:5", "[fe80::1%eth0]:5".
#pragma once

#include <array>
#include <compare>
#include <cstdint>
#include <string>
#include <string_view>
#include <vector>

#include <pccl/address.h>

#include "base/result.h"

namespace pccl {

/// An IPv4 address is stored in the first four bytes.
struct IpAddress {
    bool v6 = false;
    std::array<std::uint8_t, 16> octets{};
    std::uint32_t zone =
        0;  ///< the interface of this host that an IPv6 address belongs to ("%eth0"); 0: none. Never sent to others
    friend auto operator<=>(const IpAddress &, const IpAddress &) = default;

    bool unspecified() const { return octets == std::array<std::uint8_t, 16>{}; }
    bool loopback() const {
        return v6 ? octets == std::array<std::uint8_t, 16>{0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 1} : octets[0] == 127;
    }
    /// fe80::/10: valid only with a zone.
    bool link_local() const { return v6 && octets[0] == 0xfe && (octets[1] & 0xc0) == 0x80; }
    /// True if both are of one family, and their first `bits` are equal.
    bool shares_prefix(const IpAddress &other, unsigned bits) const;
    /// 100.64.0.0/10 of RFC 6598.
    bool is_shared_space() const { return shares_prefix({false, {100, 64}}, 10); }
    /// The internet has no route to it: RFC 1918, 3927, 4193 and 6598.
    bool is_private() const;
};

struct SocketAddress {
    IpAddress ip;
    std::uint16_t port = 0;
    friend auto operator<=>(const SocketAddress &, const SocketAddress &) = default;
};

/// A host (name or address, without brackets) and a port. The port is 0 if the text has none.
struct HostPort {
    std::string host;
    std::uint16_t port = 0;
    friend bool operator==(const HostPort &, const HostPort &) = default;
};

/// Splits "host:port", "host", ":port", "[v6]:port", "v6"; "v6" may end in a zone, which stays part of the host. Error:
/// pcclInvalidArgument with the text quoted.
Result<HostPort> parse_host_port(std::string_view text);

/// An entry of a list of addresses. `text` is a part of the list.
struct ListedAddress {
    std::string_view text;
    Result<HostPort> address;
};
/// Splits "host:port,host,..." and parses each entry. An entry without a port gets `default_port`. An empty list has one empty
/// entry. The caller words the errors, because some lists must not be quoted.
std::vector<ListedAddress> parse_host_ports(std::string_view list, std::uint16_t default_port);

/// Parses a literal address and looks up no name. Error: pcclInvalidArgument if `text` is not an address, or its zone (a name or
/// a number) is not an interface of this host. A v4-mapped v6 address becomes the v4 address.
Result<IpAddress> parse_ip(std::string_view text);

std::string to_string(const IpAddress &ip);
std::string to_string(const SocketAddress &address);
/// "host:port", or "[v6]:port".
std::string to_string(const HostPort &address);

SocketAddress from_c(const ccoip_socket_address_t &address);
ccoip_socket_address_t to_c(const SocketAddress &address);

}  // namespace pccl
