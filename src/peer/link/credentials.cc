// See credentials.h.
#include "peer/link/credentials.h"

#include <algorithm>

#include "base/state_folder.h"
#include "net/interfaces.h"
#include "tls/join_file.h"
#include "tls/pki_files.h"
#include "wire/messages.h"

namespace pccl::peer {
namespace {

using tls::Certificate;
using tls::Context;
using tls::Kind;
using tls::PrivateKey;
using tls::Session;
using tls::Trust;

constexpr const char *kHowToJoin = "Set PCCL_MASTER to the join string that pccl-master printed when it started (pccl://...), or "
                                   "PCCL_MASTER_FILE to a file with it";

std::span<const std::byte> bytes_of(const std::string &text) { return std::as_bytes(std::span(text)); }

}  // namespace

// ------------------------------------------------------------------------------------------------------------ to the master --

Result<std::shared_ptr<const Context>> Credentials::own_pki() const {
    auto authorities = tls::load_certificates(security_.authority_file);
    if (!authorities) return authorities.error();
    const auto identity = tls::load_identity(security_.certificate_file, security_.key_file);
    if (!identity) return identity.error();
    return Context::create(Kind::control, &*identity, Trust{std::move(*authorities), std::nullopt});
}

/// The join string of the master at `target`: that of the configuration or the environment, or the one that the master has left
/// on this host.
Result<tls::JoinString> Credentials::find_join_string(const HostPort &master, const SocketAddress &target) const {
    std::optional<tls::JoinString> join = security_.join;
    if (!security_.join_file.empty()) {  // a master that has lost its folder writes another key
        const auto text = tls::read_join_file(security_.join_file);
        if (auto now = tls::parse_join_string(text ? *text : "");
            now && now->authority && std::ranges::find(now->addresses, master) != now->addresses.end())
            join = std::move(*now);
    }
    // A join string of the environment may belong to another run than the one that a program starts on this machine.
    const bool named = join && std::ranges::find(join->addresses, master) != join->addresses.end();
    if (!named && is_of_this_host(target.ip)) {
        auto found = tls::find_join_string(state_folder(), target.port, target.ip);
        if (!found || !*found) {
            auto other = tls::find_join_string(temporary_state_folder(), target.port, target.ip);
            if (other && *other) found = std::move(other);
        }
        if (!found) return found.error();
        if (*found) {
            auto parsed = tls::parse_join_string(**found);
            if (!parsed) return parsed.error();
            join = std::move(*parsed);
        }
    }
    if (!join) {
        return Error{pcclInvalidArgument, is_of_this_host(target.ip)
                                              ? "there is no join string of a master at port " + std::to_string(target.port) +
                                                    " among this user's files. " + kHowToJoin +
                                                    ". A master that runs with --insecure needs PCCL_INSECURE=1. A master of "
                                                    "protocol version 6 has no join string, and this peer uses version " +
                                                    std::to_string(wire::kVersion) + "; use one release everywhere"
                                              : std::string("there is no join string. ") + kHowToJoin};
    }
    if (!join->authority) {
        return Error{pcclInvalidArgument, "the join string has no key (K1...), and no certificate files are set. Copy the whole "
                                          "string that pccl-master printed"};
    }
    return std::move(*join);
}

Result<std::unique_ptr<Session>> Credentials::call_master(const HostPort &master, const SocketAddress &target) {
    token_.clear();
    if (plain()) return std::unique_ptr<Session>();
    if (!security_.authority_file.empty()) {
        auto context = own_pki();
        if (!context) return context.error();
        return Session::connect(std::move(*context), {.peer = {}, .host = master.host, .server_name = master.host});
    }
    const auto join = find_join_string(master, target);
    if (!join) return join.error();
    token_ = join->token;
    auto context = Context::create(Kind::control, nullptr, Trust{{}, join->authority});
    if (!context) return context.error();
    tls::Expectation expect;
    expect.master = true;
    expect.server_name = master.host;
    return Session::connect(std::move(*context), std::move(expect));
}

Status Credentials::share_master(const HostPort &master, const SocketAddress &target) {
    token_.clear();
    if (plain() || !security_.authority_file.empty()) return {};
    const auto join = find_join_string(master, target);
    if (!join) return join.error();
    token_ = join->token;
    return {};
}

Result<wire::Credentials> Credentials::request(bool renewal) {
    auto key = PrivateKey::generate();
    if (!key) return key.error();
    requested_ = std::move(*key);
    const auto &der = requested_->public_key();
    return wire::Credentials{renewal ? "" : token_, std::string(reinterpret_cast<const char *>(der.data()), der.size())};
}

Status Credentials::adopt(const wire::Certificates &certificates, const Secret &run, PeerId self) {
    if (plain() || !requested_) return Error{pcclInternalError, "the master sent a certificate that this peer did not request"};
    auto own = Certificate::from_der(bytes_of(certificates.certificate));
    if (!own) return own.error();
    auto authority = Certificate::from_der(bytes_of(certificates.authority));
    if (!authority) return authority.error();
    const tls::PeerName name{tls::RunLabel::of(run), self};
    if (own->peer() != name || !own->matches(*requested_))
        return Error{pcclInternalError, "the master sent a certificate of another peer"};
    constexpr auto kLatest = std::chrono::duration_cast<std::chrono::milliseconds>(tls::WallTime::max().time_since_epoch()) / 2;
    if (certificates.now_ms > static_cast<std::uint64_t>(kLatest.count()))
        return Error{pcclInternalError, "the master sent a time that is not valid"};
    const Time received = monotonic_now();
    // Certificates are valid by the master's clock, so this host's clock may be wrong.
    const tls::WallTime there{std::chrono::milliseconds(certificates.now_ms)};
    const auto now = [received, there] { return there + (monotonic_now() - received); };
    const tls::Identity identity{*requested_, {*own}};
    auto lanes = Context::create(Kind::lane, &identity, Trust{{*authority}, std::nullopt, now}, security_.records);
    if (!lanes) return lanes.error();
    run_ = name.run;
    lanes_ = std::move(*lanes);
    requested_.reset();
    const Duration lifetime = std::chrono::milliseconds(std::min<std::uint64_t>(certificates.lifetime_ms, UINT32_MAX));
    expires_at_ = received + lifetime;
    renew_at_ = received + lifetime / 2;
    return {};
}

bool Credentials::renewal_due(Time now) {
    if (plain() || !lanes_ || now < renew_at_) return false;
    renew_at_ = now + std::max<Duration>((expires_at_ - now) / 4, std::chrono::milliseconds(100));
    return true;
}

// --------------------------------------------------------------------------------------------------------------- data lanes --

Result<std::unique_ptr<Session>> Credentials::dial(PeerId other, const std::string &link,
                                                   const std::optional<tls::LinkSecret> &secret) const {
    if (plain()) return std::unique_ptr<Session>();
    if (!lanes_) return Error{pcclInternalError, "this peer has no certificate yet"};
    return Session::connect(lanes_, {name_of(other), "", link, secret});
}

Result<std::unique_ptr<Session>> Credentials::accept(Session::FindLink find_link) const {
    if (plain()) return std::unique_ptr<Session>();
    if (!lanes_) return Error{pcclInternalError, "this peer has no certificate yet"};
    return Session::accept(lanes_, std::move(find_link));
}

}  // namespace pccl::peer
