// See session.h.
#include "tls/session.h"

#include <algorithm>
#include <stdexcept>
#include <utility>

#include <openssl/err.h>
#include <openssl/x509_vfy.h>
#include <openssl/x509v3.h>

#include "net/io_parts.h"
#include "tls/aegis_records.h"
#include "tls/next_record.h"
#include "tls/session_callbacks.h"

namespace pccl::tls {
namespace {

constexpr std::string_view kLinkLabel = "EXPORTER-pccl-link";
constexpr std::string_view kRecordsLabel = "EXPORTER-pccl-records";
/// The contexts of that label have the version of the records, the cipher and the direction.
constexpr std::string_view kFromDialler = "1 AEGIS-128L from the dialler";
constexpr std::string_view kFromAcceptor = "1 AEGIS-128L from the acceptor";
constexpr std::size_t kMaxLinkName = 128;
static_assert(RecordSealer::kMaxPlain == SSL3_RT_MAX_PLAIN_LENGTH);

bool export_secret(SSL *ssl, std::string_view label, std::span<std::uint8_t> out, std::string_view context = {}) {
    return SSL_export_keying_material(ssl, out.data(), out.size(), label.data(), label.size(),
                                      reinterpret_cast<const unsigned char *>(context.data()), context.size(),
                                      context.empty() ? 0 : 1) == 1;
}

/// A session that holds the secret of a link. Null: OpenSSL failed.
SSL_SESSION *session_of(SSL *ssl, const LinkSecret &secret) {
    constexpr std::array<unsigned char, 2> kAes128Gcm{0x13, 0x01};
    const SSL_CIPHER *const cipher = SSL_CIPHER_find(ssl, kAes128Gcm.data());
    SSL_SESSION *const session = SSL_SESSION_new();
    if (session && cipher && SSL_SESSION_set1_master_key(session, secret.data(), secret.size()) == 1 &&
        SSL_SESSION_set_cipher(session, cipher) == 1 &&
        SSL_SESSION_set1_id_context(session, session_context(), kSessionContext.size()) == 1 &&
        SSL_SESSION_set_protocol_version(session, TLS1_3_VERSION) == 1)
        return session;
    SSL_SESSION_free(session);
    return nullptr;
}

/// A certificate that OpenSSL holds; nullopt if it cannot be read.
std::optional<Certificate> certificate_of(X509 *held) {
    X509_up_ref(held);
    auto certificate = Certificate::adopt(held);
    return certificate ? std::optional(std::move(*certificate)) : std::nullopt;
}

struct FreeStack {
    void operator()(STACK_OF(X509) * stack) const { sk_X509_free(stack); }
};

}  // namespace

// ---------------------------------------------------------------------------------------------------------------- callbacks --

struct Session::Callbacks {
    static Session &of(const SSL *ssl) { return *static_cast<Session *>(SSL_get_app_data(ssl)); }

    static int verify(X509_STORE_CTX *store, void *) {
        const auto *ssl = static_cast<const SSL *>(X509_STORE_CTX_get_ex_data(store, SSL_get_ex_data_X509_STORE_CTX_idx()));
        return of(ssl).verify(store) ? 1 : 0;
    }

    static int use_link(SSL *ssl, const EVP_MD *digest, const unsigned char **name, std::size_t *name_bytes,
                        SSL_SESSION **session) {
        Session &self = of(ssl);
        *session = nullptr;
        if (!self.expect_.secret || (digest && EVP_MD_get_type(digest) != NID_sha256)) return 1;
        *name = reinterpret_cast<const unsigned char *>(self.expect_.link.data());
        *name_bytes = self.expect_.link.size();
        *session = session_of(ssl, *self.expect_.secret);
        return *session ? 1 : 0;
    }

    static int find_link(SSL *ssl, const unsigned char *name, std::size_t name_bytes, SSL_SESSION **session) {
        Session &self = of(ssl);
        *session = nullptr;
        if (!self.find_link_ || name_bytes > kMaxLinkName) return 1;
        const auto known = self.find_link_({reinterpret_cast<const char *>(name), name_bytes});
        if (!known) return 1;
        self.peer_ = known->peer;
        *session = session_of(ssl, known->secret);
        return *session ? 1 : 0;
    }
};

void install_session_callbacks(SSL_CTX *context) {
    SSL_CTX_set_cert_verify_callback(context, Session::Callbacks::verify, nullptr);
    SSL_CTX_set_psk_use_session_callback(context, Session::Callbacks::use_link);
    SSL_CTX_set_psk_find_session_callback(context, Session::Callbacks::find_link);
}

// ---------------------------------------------------------------------------------------------------------------- handshake --

Session::Session(std::shared_ptr<const Context> context, bool dials) : context_(std::move(context)), dials_(dials) {
    ssl_.reset(SSL_new(context_->native()));
    BIO *const bio = ssl_ ? wire_.make_bio() : nullptr;
    if (!bio) throw std::bad_alloc();
    SSL_set_bio(ssl_.get(), bio, bio);
    SSL_set_app_data(ssl_.get(), this);
}

Session::~Session() { OPENSSL_cleanse(link_secret_.data(), link_secret_.size()); }

std::unique_ptr<Session> Session::connect(std::shared_ptr<const Context> context, Expectation expect) {
    std::unique_ptr<Session> session(new Session(std::move(context), true));
    session->expect_ = std::move(expect);
    std::string name = session->expect_.server_name;  // RFC 6066, section 3: no address, and no final dot
    if (name.ends_with('.')) name.pop_back();
    if (name.find(':') == std::string::npos && name.find_first_not_of("0123456789.") != std::string::npos)
        SSL_ctrl(session->ssl_.get(), SSL_CTRL_SET_TLSEXT_HOSTNAME, TLSEXT_NAMETYPE_host_name, name.data());
    SSL_set_connect_state(session->ssl_.get());
    return session;
}

std::unique_ptr<Session> Session::accept(std::shared_ptr<const Context> context, FindLink find_link) {
    std::unique_ptr<Session> session(new Session(std::move(context), false));
    session->find_link_ = std::move(find_link);
    SSL_set_accept_state(session->ssl_.get());
    return session;
}

StreamSecurity::Handshake Session::handshake(std::span<const std::byte> arrived, std::vector<std::byte> &to_send) {
    if (!arrived.empty()) {
        // A handshake record or an alert.
        if (!heard_ && arrived[0] != std::byte{22} && arrived[0] != std::byte{21}) {
            not_tls_ = true;
            why_ = "the other end does not use TLS";
            return Handshake::failed;
        }
        heard_ = true;
    }
    wire_ = {.in = arrived, .out = {}, .more = &to_send};
    ERR_clear_error();
    const int result = SSL_do_handshake(ssl_.get());
    const auto rest = std::exchange(wire_, {}).in;
    if (result != 1 && SSL_get_error(ssl_.get(), result) == SSL_ERROR_WANT_READ) return Handshake::needs_input;
    shaken_ = result == 1 && finish();
    if (shaken_) rest_.assign(rest.begin(), rest.end());
    if (!shaken_ && why_.empty()) why_ = queued_error("the handshake failed");
    ERR_clear_error();  // the queue belongs to the thread, which serves other connections too
    return shaken_ ? Handshake::done : Handshake::failed;
}

std::string Session::queued_error(const std::string &fallback) const {
    const unsigned long code = ERR_peek_last_error();
    const char *const text = code != 0 ? ERR_reason_error_string(code) : nullptr;
    if (!text) return fallback;
    // "sslv3 alert ..." and "tlsv1 alert ..." are OpenSSL's words for what the other end sent, in any version.
    const std::string_view reason = text;
    if (const auto alert = reason.find("alert "); alert != std::string_view::npos)
        return kRefusedByOtherEnd + std::string(reason.substr(alert + 6));
    return fallback + ": " + std::string(reason);
}

/// Reads the identity of the other end, and derives the secret of the link.
bool Session::finish() {
    resumed_ = SSL_session_reused(ssl_.get()) == 1;
    if (resumed_) {
        if (dials_) peer_ = expect_.peer;
    } else if (X509 *const certificate = SSL_get0_peer_certificate(ssl_.get())) {
        showed_certificate_ = true;
        const auto shown = certificate_of(certificate);
        peer_ = shown ? shown->peer() : std::nullopt;
    } else {
        peer_.reset();
    }
    record_kind_ = context_->agreed_records(ssl_.get());
    return export_secret(ssl_.get(), kLinkLabel, link_secret_);
}

std::vector<std::byte> Session::take_rest() { return std::exchange(rest_, {}); }

// ------------------------------------------------------------------------------------------------------------- verification --

bool Session::verify(X509_STORE_CTX *store) {
    const Trust &trust = context_->trust();
    const std::unique_ptr<STACK_OF(X509), FreeStack> trusted(sk_X509_new_null());
    if (!trusted) return false;
    for (const Certificate &authority : trust.authorities)
        sk_X509_push(trusted.get(), authority.native());
    STACK_OF(X509) *const sent = X509_STORE_CTX_get0_untrusted(store);
    for (int i = 1; trust.pin && i < sk_X509_num(sent); ++i) {
        X509 *const candidate = sk_X509_value(sent, i);
        if (const auto shown = certificate_of(candidate); shown && shown->key_hash() == *trust.pin)
            sk_X509_push(trusted.get(), candidate);
    }
    if (sk_X509_num(trusted.get()) == 0) {
        why_ = "the certificate comes from another authority than the one that the join string names";
        X509_STORE_CTX_set_error(store, X509_V_ERR_UNABLE_TO_GET_ISSUER_CERT);
        return false;
    }
    X509_STORE_CTX_set0_trusted_stack(store, trusted.get());
    X509_VERIFY_PARAM *const parameters = X509_STORE_CTX_get0_param(store);
    if (trust.now) X509_VERIFY_PARAM_set_time(parameters, std::chrono::system_clock::to_time_t(trust.now()));
    // The join string names the key of the master, which signs its own certificate. Dates add nothing, and a clock can be wrong.
    if (trust.pin && !trust.now) X509_VERIFY_PARAM_set_flags(parameters, X509_V_FLAG_NO_CHECK_TIME);
    if (X509_verify_cert(store) != 1) {
        const int error = X509_STORE_CTX_get_error(store);
        why_ = std::string("the certificate is refused: ") + X509_verify_cert_error_string(error);
        if (error == X509_V_ERR_CERT_NOT_YET_VALID || error == X509_V_ERR_CERT_HAS_EXPIRED)
            why_ += ". Check its dates, and the clocks of both machines";
        return false;
    }
    if (check_names(X509_STORE_CTX_get0_cert(store))) return true;
    X509_STORE_CTX_set_error(store, X509_V_ERR_APPLICATION_VERIFICATION);
    return false;
}

bool Session::check_names(X509 *leaf) {
    if (expect_.peer) {
        const auto shown = certificate_of(leaf);
        const auto name = shown ? shown->peer() : std::nullopt;
        if (!name || *name != *expect_.peer) {
            why_ = !name ? "the certificate names no peer"
                   : name->run != expect_.peer->run
                       ? "the certificate belongs to another run"
                       : "the certificate belongs to " + to_string(name->peer) + ", not to " + to_string(expect_.peer->peer);
            return false;
        }
    }
    if (expect_.master) {
        const auto shown = certificate_of(leaf);
        if (!shown || !shown->names_master()) {
            why_ = "the certificate does not belong to a master";
            return false;
        }
    }
    if (expect_.host.empty()) return true;
    const bool named = X509_check_ip_asc(leaf, expect_.host.c_str(), 0) == 1 ||
                       X509_check_host(leaf, expect_.host.data(), expect_.host.size(), 0, nullptr) == 1;
    if (!named) why_ = "the certificate does not name the host " + expect_.host;
    return named;
}

// ------------------------------------------------------------------------------------------------------------------ records --

/// The exporter depends on the whole handshake with its fresh key exchange, so every connection has its own two secrets. A second
/// call would repeat their nonces, so it fails.
StreamSecurity::Records Session::take_records(const std::shared_ptr<StreamSecurity> &self) {
    if (record_kind_ == RecordKind::tls) return {self, self};
    if (std::exchange(records_taken_, true)) throw std::logic_error("the records of a connection were taken twice");
    struct Exported {
        RecordKeys::Secret secret{};
        ~Exported() { OPENSSL_cleanse(secret.data(), secret.size()); }
    };
    Exported sending;
    Exported receiving;
    if (!export_secret(ssl_.get(), kRecordsLabel, sending.secret, dials_ ? kFromDialler : kFromAcceptor) ||
        !export_secret(ssl_.get(), kRecordsLabel, receiving.secret, dials_ ? kFromAcceptor : kFromDialler))
        throw std::bad_alloc();  // The same exporter has just worked for the secret of the link.
    SSL_free_buffers(ssl_.get());
    return {std::make_shared<AegisSealer>(*sodium(), sending.secret),
            std::make_shared<AegisOpener>(*sodium(), receiving.secret, dials_ ? self : nullptr)};
}

StreamSecurity::Sealed Session::seal(std::span<const iovec> from, std::span<std::byte> out) {
    IoParts parts(from);
    if (!shaken_ || parts.room() == 0) return {};  // a connection that ends within its handshake
    std::array<std::byte, kMaxPlain> joined;
    const std::span<const std::byte> plain = next_record(parts, joined);
    const std::lock_guard lock(mutex_);
    const bool keyed = records_ < kRecordsPerKey || SSL_key_update(ssl_.get(), SSL_KEY_UPDATE_NOT_REQUESTED) == 1;
    records_ = records_ % kRecordsPerKey + 1;
    wire_ = {.in = {}, .out = out};
    std::size_t taken = 0;
    const bool written = keyed && SSL_write_ex(ssl_.get(), plain.data(), plain.size(), &taken) == 1;
    const std::size_t made = out.size() - std::exchange(wire_, {}).out.size();
    if (written) return {taken, made};
    // OpenSSL also refuses to write after a bad record has arrived, which then stays the reason.
    const std::string error = openssl_error();
    if (why_.empty()) why_ = "the encryption failed: " + error;
    return {};
}

std::size_t Session::seal_end(std::span<std::byte> out) {
    const std::lock_guard lock(mutex_);
    wire_ = {.in = {}, .out = out};
    if (shaken_ && why_.empty() && SSL_shutdown(ssl_.get()) < 0) ERR_clear_error();
    return out.size() - std::exchange(wire_, {}).out.size();
}

StreamSecurity::Opened Session::open(std::span<std::byte> in, std::span<const iovec> parts) {
    const auto part = std::ranges::find_if(parts, [](const iovec &each) { return each.iov_len > 0; });
    if (!shaken_ || part == parts.end()) return {Opened::State::failed, 0, 0};
    const std::lock_guard lock(mutex_);
    if (in.empty() && SSL_pending(ssl_.get()) == 0) return {Opened::State::needs_input, 0, 0};
    wire_ = {.in = in, .out = {}};
    std::size_t made = 0;
    const bool read = SSL_read_ex(ssl_.get(), part->iov_base, part->iov_len, &made) == 1;
    const std::size_t consumed = in.size() - std::exchange(wire_.in, {}).size();
    if (!read) return not_opened(consumed);
    opened_any_ = true;
    return {Opened::State::done, consumed, made};
}

/// Does without SSL_get_error(), which would need the thread's queue of errors to be cleared before each record.
StreamSecurity::Opened Session::not_opened(std::size_t consumed) {
    if (wire_.starved) return {Opened::State::needs_input, consumed, 0};
    const bool alerted = (SSL_get_shutdown(ssl_.get()) & SSL_RECEIVED_SHUTDOWN) != 0;
    // The queue can hold errors of others. A fatal alert puts the session back "in init", and the alert of a clean end does not.
    if (alerted && SSL_in_init(ssl_.get()) == 0) return {Opened::State::ended, consumed, 0};
    if (alerted) {
        why_ = queued_error("the other end refused the connection");
    } else {
        why_ = kBadRecord;
        if (!opened_any_) why_ += ", or the other end runs PCCL 2.0, which needs an upgrade";
    }
    ERR_clear_error();
    return {Opened::State::failed, consumed, 0};
}

std::size_t Session::buffered() const {
    const std::lock_guard lock(mutex_);
    return shaken_ ? static_cast<std::size_t>(SSL_pending(ssl_.get())) : 0;
}

std::string Session::why() const {
    const std::lock_guard lock(mutex_);
    return why_;
}

}  // namespace pccl::tls
