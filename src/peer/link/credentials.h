// The identity of a peer: how it proves its right to join to the master, and the certificate that it gets for its data links. I/O
// thread only.
//
// A peer recognizes its master by the hash in the join string, or by the operator's own PKI. The master signs a certificate of
// this peer for a short time; this object requests the next one before that time ends. Lanes that are up are not affected.
#pragma once

#include <memory>
#include <optional>
#include <string>

#include "base/address.h"
#include "base/ids.h"
#include "base/result.h"
#include "base/time.h"
#include "peer/link/options.h"
#include "tls/session.h"
#include "wire/credentials.h"

namespace pccl::peer {

class Credentials {
public:
    explicit Credentials(const Security &security) : security_(security) {}

    /// True if connections are plain TCP.
    bool plain() const { return security_.insecure; }

    /// The session for a connection to the master at `target`, whose address was given as `master`. Null: plain TCP. Error:
    /// pcclInvalidArgument: there is no join string, or a file cannot be used.
    Result<std::unique_ptr<tls::Session>> call_master(const HostPort &master, const SocketAddress &target);
    /// Selects the token for a connection to the master at `target` that exists already. Errors as call_master().
    Status share_master(const HostPort &master, const SocketAddress &target);
    /// The message that requests a certificate: the first one of a connection, or a renewal.
    Result<wire::Credentials> request(bool renewal);
    /// The master's answer. `run`, `self`: of the Welcome before it.
    Status adopt(const wire::Certificates &certificates, const Secret &run, PeerId self);
    /// True if the certificate should be renewed now. Then false until a quarter of the remaining time has passed.
    bool renewal_due(Time now);

    /// True if links can be made.
    bool ready() const { return plain() || lanes_; }
    tls::PeerName name_of(PeerId peer) const { return {*run_, peer}; }
    /// Sessions for data lanes; null: plain TCP. `secret`: of the link's first lane, to resume its handshake.
    Result<std::unique_ptr<tls::Session>> dial(PeerId other, const std::string &link,
                                               const std::optional<tls::LinkSecret> &secret) const;
    Result<std::unique_ptr<tls::Session>> accept(tls::Session::FindLink find_link) const;

private:
    Result<std::shared_ptr<const tls::Context>> own_pki() const;
    Result<tls::JoinString> find_join_string(const HostPort &master, const SocketAddress &target) const;

    const Security &security_;
    std::string token_;                         ///< for the present connection to the master
    std::optional<tls::PrivateKey> requested_;  ///< the key of the certificate that was requested
    std::optional<tls::RunLabel> run_;
    std::shared_ptr<const tls::Context> lanes_;
    Time renew_at_{}, expires_at_{};
};

}  // namespace pccl::peer
