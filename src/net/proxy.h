// The proxy that the environment names, by the rules of curl. No text of this file contains its user or its password.
#pragma once

#include <cstdint>
#include <string>
#include <string_view>

#include "base/address.h"

namespace pccl {

struct Proxy {
    enum class Kind : std::uint8_t {
        none,
        http,
        socks5,
        unusable,  ///< a program that needs no proxy must still work, so only a connection that needs it reports this
    };

    /// Reads https_proxy, all_proxy and no_proxy. A name in lower case has precedence over that in upper case.
    static Proxy of_environment();
    /// `url`: [SCHEME://][USER[:PASSWORD]@]HOST[:PORT], the value of `variable`.
    static Proxy parse(const std::string &variable, std::string_view url, std::string_view no_proxy);

    /// True if there is a proxy, and no_proxy does not exclude this name or address.
    bool serves(std::string_view host) const;
    /// For example "the proxy at 10.0.0.1:3128 (https_proxy)".
    std::string name() const;

    Kind kind = Kind::none;
    std::string variable;
    HostPort address;
    std::string user, password;
    std::string excluded;  ///< the value of no_proxy
    std::string fault;     ///< why it is unusable

    friend bool operator==(const Proxy &, const Proxy &) = default;
};

}  // namespace pccl
