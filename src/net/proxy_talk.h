// The request that makes a proxy forward a connection: CONNECT of RFC 9110, or SOCKS of RFC 1928 and 1929. It does no I/O.
//
// The proxy resolves names, because a host without a way out often has no name server for the outside either. The server behind
// the proxy must not speak first. No error quotes the bytes of the proxy.
#pragma once

#include <cstdint>
#include <string>
#include <string_view>
#include <utility>

#include "base/result.h"
#include "net/proxy.h"

namespace pccl {

class ProxyTalk {
public:
    /// `proxy` must be of the kind http or socks5.
    ProxyTalk(Proxy proxy, HostPort target) : proxy_(std::move(proxy)), target_(std::move(target)) {}

    /// Returns the first bytes to send.
    Result<std::string> begin();
    /// Takes bytes of the proxy, and returns those to send next, which can be none.
    Result<std::string> answer(std::string_view arrived);
    /// True if the connection leads to the target now.
    bool done() const { return stage_ == Stage::done; }

private:
    enum class Stage : std::uint8_t { http_reply, socks_method, socks_login, socks_reply, done };

    Result<std::string> read_http();
    Result<std::string> read_socks_choice();
    Result<std::string> read_socks_reply();
    std::string socks_request();
    Error needs_login() const;

    const Proxy proxy_;
    const HostPort target_;
    Stage stage_ = Stage::http_reply;
    std::string arrived_;
};

}  // namespace pccl
