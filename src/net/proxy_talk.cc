// See proxy_talk.h.
#include "net/proxy_talk.h"

#include <algorithm>
#include <array>

namespace pccl {
namespace {

constexpr std::size_t kLongestProxyReply = 64 << 10, kLongestTarget = 255;
constexpr char kSocksVersion = 5, kNoLogin = 0, kWithLogin = 2, kLoginVersion = 1, kSocksConnect = 1;
constexpr char kSocksV4 = 1, kSocksName = 3, kSocksV6 = 4;

Error refusal(std::string why) { return {pcclMasterConnectionFailed, std::move(why)}; }

std::string in_base64(std::string_view bytes) {
    constexpr std::string_view kDigits = "ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/";
    std::string text;
    for (std::size_t at = 0; at < bytes.size(); at += 3) {
        const std::string_view group = bytes.substr(at, 3);
        unsigned bits = 0;
        for (std::size_t i = 0; i < 3; ++i)
            bits = bits << 8U | (i < group.size() ? static_cast<unsigned char>(group[i]) : 0U);
        for (std::size_t i = 0; i < 4; ++i)
            text += i <= group.size() ? kDigits[bits >> (18 - 6 * i) & 63U] : '=';
    }
    return text;
}

std::string with_length(const std::string &text) { return static_cast<char>(text.size()) + text; }

}  // namespace

Result<std::string> ProxyTalk::begin() {
    const auto is_visible = [](char c) { return c > ' ' && c <= '~'; };
    if (target_.host.size() > kLongestTarget || !std::ranges::all_of(target_.host, is_visible))
        return refusal("the name of the host is not valid");
    if (proxy_.kind == Proxy::Kind::socks5) {
        stage_ = Stage::socks_method;
        return kSocksVersion + with_length(proxy_.user.empty() ? std::string{kNoLogin} : std::string{kNoLogin, kWithLogin});
    }
    const std::string where = to_string(target_);
    const std::string login = "Proxy-Authorization: Basic " + in_base64(proxy_.user + ":" + proxy_.password) + "\r\n";
    return "CONNECT " + where + " HTTP/1.1\r\nHost: " + where + "\r\nUser-Agent: pccl\r\n" + (proxy_.user.empty() ? "" : login) +
           "\r\n";
}

Result<std::string> ProxyTalk::answer(std::string_view arrived) {
    if (arrived_.size() + arrived.size() > kLongestProxyReply) return refusal("its answer does not end");
    arrived_ += arrived;
    switch (stage_) {
    case Stage::http_reply: return read_http();
    case Stage::socks_method:
    case Stage::socks_login: return read_socks_choice();
    case Stage::socks_reply: return read_socks_reply();
    case Stage::done: break;
    }
    return std::string();
}

Error ProxyTalk::needs_login() const {
    return refusal(proxy_.user.empty()
                       ? "it needs a user and a password. Write USER:PASSWORD@ before the host in " + proxy_.variable
                       : "it has not accepted the user and the password in " + proxy_.variable);
}

Result<std::string> ProxyTalk::read_http() {
    constexpr std::string_view kForm = "HTTP/1.# ###";
    for (std::size_t i = 0; i < std::min(kForm.size(), arrived_.size()); ++i) {
        if (kForm[i] == '#' ? arrived_[i] < '0' || arrived_[i] > '9' : arrived_[i] != kForm[i])
            return refusal("it does not speak HTTP");
    }
    if (arrived_.size() < kForm.size()) return std::string();
    const std::string status = arrived_.substr(kForm.size() - 3, 3);
    if (status == "407" || status == "401") return needs_login();
    if (status == "403" && target_.port != 443)
        return refusal("it has answered 403. Most proxies permit only port 443, so start the master with --listen :443 --relay");
    if (status[0] != '2') return refusal("it has answered " + status);
    if (arrived_.find("\n\r\n") != std::string::npos || arrived_.find("\n\n") != std::string::npos) stage_ = Stage::done;
    return std::string();
}

Result<std::string> ProxyTalk::read_socks_choice() {
    if (arrived_.size() < 2) return std::string();
    const std::string choice = std::exchange(arrived_, {});
    if (stage_ == Stage::socks_method && choice[0] != kSocksVersion) return refusal("it does not speak SOCKS 5");
    if (choice[1] == 0) return socks_request();
    if (stage_ == Stage::socks_login || choice[1] != kWithLogin || proxy_.user.empty()) return needs_login();
    stage_ = Stage::socks_login;
    return kLoginVersion + with_length(proxy_.user) + with_length(proxy_.password);
}

std::string ProxyTalk::socks_request() {
    stage_ = Stage::socks_reply;
    std::string request{kSocksVersion, kSocksConnect, 0};
    if (const auto ip = parse_ip(target_.host))
        request += (ip->v6 ? kSocksV6 : kSocksV4) + std::string(ip->octets.begin(), ip->octets.begin() + (ip->v6 ? 16 : 4));
    else
        request += kSocksName + with_length(target_.host);
    return request + static_cast<char>(target_.port >> 8U) + static_cast<char>(target_.port & 255U);
}

Result<std::string> ProxyTalk::read_socks_reply() {
    constexpr std::array kReasons{"",
                                  "it has failed",
                                  "its rules do not permit the connection",
                                  "it cannot reach the network",
                                  "it cannot reach the host",
                                  "the host has refused its connection"};
    if (arrived_.size() < 5) return std::string();
    if (const auto code = static_cast<unsigned char>(arrived_[1]); code != 0)
        return refusal(code < kReasons.size() ? kReasons.at(code) : "it has answered " + std::to_string(code));
    const std::size_t address = arrived_[3] == kSocksV4   ? 4
                                : arrived_[3] == kSocksV6 ? 16
                                                          : 1U + static_cast<unsigned char>(arrived_[4]);
    if (arrived_.size() >= 6 + address) stage_ = Stage::done;
    return std::string();
}

}  // namespace pccl
