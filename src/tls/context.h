// The settings of a side's connections: its key and certificate, and what the other end's certificate must prove. Sessions share
// a context; any thread.
#pragma once

#include <functional>
#include <memory>
#include <optional>
#include <string>
#include <string_view>
#include <vector>

#include <openssl/ssl.h>

#include "base/result.h"
#include "tls/keys.h"
#include "tls/record_kind.h"

namespace pccl::tls {

/// The two kinds of connections. Each end names the kind in its first message (ALPN), so that one kind is never taken for the
/// other.
enum class Kind { control, lane };

/// The certificate that one end shows to the other, and its key.
struct Identity {
    PrivateKey key;
    std::vector<Certificate> chain;  ///< its own certificate first, then those that lead to the authority
};

/// Whose certificates the other end may have.
struct Trust {
    std::vector<Certificate> authorities;  ///< the certificate must come from one of these,
    std::optional<KeyHash> pin;            ///< or from the authority with this key, which the other end sends
    /// The clock for the validity of certificates; empty: this host's.
    std::function<WallTime()> now = {};

    bool any() const { return pin || !authorities.empty(); }
};

class Context {
public:
    /// `identity`: required at an accepting end. A dialling end without one shows no certificate. An accepting end whose `trust`
    /// is empty asks for no certificate.
    /// `best`: a lane offers and accepts AEGIS records only if this names them and why_no_aegis() is empty.
    /// Error: pcclInternalError or pcclInvalidArgument with the reason, for example that key and certificate do not match.
    static Result<std::shared_ptr<const Context>> create(Kind kind, const Identity *identity, Trust trust,
                                                         RecordKind best = RecordKind::aegis);

    Kind kind() const { return kind_; }
    const Trust &trust() const { return trust_; }
    /// Returns the records that a finished handshake of this context has chosen.
    RecordKind agreed_records(const SSL *ssl) const;
    SSL_CTX *native() const { return context_.get(); }

private:
    Context(Kind kind, Trust trust) : kind_(kind), trust_(std::move(trust)) {}
    struct Free {
        void operator()(SSL_CTX *context) const { SSL_CTX_free(context); }
    };
    const Kind kind_;
    const Trust trust_;
    std::string_view protocols_;  ///< The list for ALPN, with the preferred protocol first.
    std::unique_ptr<SSL_CTX, Free> context_;
};

}  // namespace pccl::tls
