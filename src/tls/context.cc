// See context.h.
#include "tls/context.h"

#include <cstring>

#include "tls/groups.h"
#include "tls/session_callbacks.h"
#include "tls/sodium.h"

namespace pccl::tls {
namespace {

// ALPN: a length, then the name.
constexpr std::string_view kControlName = "\x0cpccl-control", kLaneName = "\x09pccl-lane";
constexpr std::string_view kAegisAndLaneNames = "\x11pccl-lane-aegis/1\x09pccl-lane";
constexpr std::string_view kAegisName = kAegisAndLaneNames.substr(1, kAegisAndLaneNames.front());
/// The longest certificate chain that another end may send.
constexpr long kMaxChainBytes = 32 << 10;

std::string_view alpn_of(Kind kind, RecordKind best) {
    if (kind == Kind::control) return kControlName;
    return best == RecordKind::aegis && why_no_aegis().empty() ? kAegisAndLaneNames : kLaneName;
}

int select_alpn(SSL *, const unsigned char **out, unsigned char *out_length, const unsigned char *offered, unsigned int length,
                void *name) {
    const std::string_view &wanted = *static_cast<const std::string_view *>(name);
    unsigned char *found = nullptr;
    if (SSL_select_next_proto(&found, out_length, reinterpret_cast<const unsigned char *>(wanted.data()),
                              static_cast<unsigned int>(wanted.size()), offered, length) != OPENSSL_NPN_NEGOTIATED)
        return SSL_TLSEXT_ERR_ALERT_FATAL;
    *out = found;
    return SSL_TLSEXT_ERR_OK;
}

Error failed(const std::string &what) { return {pcclInternalError, "TLS: " + what + ": " + openssl_error()}; }

Status show(SSL_CTX *context, const Identity &identity) {
    if (identity.chain.empty()) return Error{pcclInvalidArgument, "TLS: there is no certificate"};
    if (SSL_CTX_use_certificate(context, identity.chain.front().native()) != 1) return failed("cannot use the certificate");
    if (SSL_CTX_use_PrivateKey(context, identity.key.native()) != 1 || SSL_CTX_check_private_key(context) != 1)
        return Error{pcclInvalidArgument,
                     "TLS: the private key does not belong to the certificate. Give the two files that were made together"};
    for (std::size_t i = 1; i < identity.chain.size(); ++i) {
        if (SSL_CTX_add1_chain_cert(context, identity.chain[i].native()) != 1) return failed("cannot use the certificate chain");
    }
    return {};
}

}  // namespace

RecordKind Context::agreed_records(const SSL *ssl) const {
    const unsigned char *name = nullptr;
    unsigned int length = 0;
    SSL_get0_alpn_selected(ssl, &name, &length);
    const bool is_aegis = std::string_view(reinterpret_cast<const char *>(name), length) == kAegisName;
    return is_aegis && protocols_ == kAegisAndLaneNames ? RecordKind::aegis : RecordKind::tls;
}

Result<std::shared_ptr<const Context>> Context::create(Kind kind, const Identity *identity, Trust trust, RecordKind best) {
    std::shared_ptr<Context> context(new Context(kind, std::move(trust)));
    context->context_.reset(SSL_CTX_new(TLS_method()));
    SSL_CTX *const native = context->context_.get();
    if (!native) return failed("cannot create a context");
    const bool set = SSL_CTX_set_min_proto_version(native, TLS1_3_VERSION) == 1 &&
                     SSL_CTX_set_ciphersuites(native, "TLS_AES_128_GCM_SHA256") == 1 && SSL_CTX_set_num_tickets(native, 0) == 1;
    if (!set) return failed("TLS 1.3 is not available");
    if (!offer_groups(native, {"X25519", "P-256"}))
        return Error{pcclInternalError, "TLS: OpenSSL has neither X25519 nor P-256. Check the providers in its openssl.cnf"};
    SSL_CTX_set_session_cache_mode(native, SSL_SESS_CACHE_OFF);
    SSL_CTX_set_mode(native, SSL_MODE_ENABLE_PARTIAL_WRITE | SSL_MODE_ACCEPT_MOVING_WRITE_BUFFER);
    // A master has thousands of idle connections. A lane keeps its 34 KiB, or it would allocate them for each record.
    if (kind == Kind::control) SSL_CTX_set_mode(native, SSL_MODE_RELEASE_BUFFERS);
    SSL_CTX_set_max_cert_list(native, kMaxChainBytes);
    SSL_CTX_set_session_id_context(native, session_context(), kSessionContext.size());
    const auto name = context->protocols_ = alpn_of(kind, best);
    SSL_CTX_set_alpn_select_cb(native, select_alpn, &context->protocols_);
    if (SSL_CTX_set_alpn_protos(native, reinterpret_cast<const unsigned char *>(name.data()),
                                static_cast<unsigned int>(name.size())) != 0)
        return failed("cannot set the protocol");
    if (identity) {
        if (const Status shown = show(native, *identity); !shown) return shown.error();
    }
    SSL_CTX_set_verify(native, context->trust_.any() ? SSL_VERIFY_PEER | SSL_VERIFY_FAIL_IF_NO_PEER_CERT : SSL_VERIFY_NONE,
                       nullptr);
    install_session_callbacks(native);
    return std::shared_ptr<const Context>(std::move(context));
}

}  // namespace pccl::tls
