// See tls/keys.h.
#include "tls/keys.h"

#include <algorithm>
#include <array>
#include <limits>

#include <ctime>

#include <openssl/bio.h>
#include <openssl/err.h>
#include <openssl/evp.h>
#include <openssl/pem.h>
#include <openssl/x509.h>
#include <openssl/x509v3.h>

namespace pccl::tls {

namespace {

struct FreeBio {
    void operator()(BIO *bio) const { BIO_free_all(bio); }
};
using Bio = std::unique_ptr<BIO, FreeBio>;

Error invalid(const std::string &what) { return {pcclInvalidArgument, what}; }

/// The encoding of an object by one of OpenSSL's i2d functions; empty: it failed.
template <class F> Der encoded(F i2d) {
    unsigned char *data = nullptr;
    const int bytes = i2d(&data);
    const std::unique_ptr<unsigned char, void (*)(unsigned char *)> owner(data, [](unsigned char *p) { OPENSSL_free(p); });
    if (bytes <= 0) return {};
    const auto *begin = reinterpret_cast<const std::byte *>(data);
    return {begin, begin + bytes};
}

/// A named curve and an uncompressed point, the one encoding of a P-256 key that TLS peers accept: DER up to the coordinates.
constexpr std::array<std::uint8_t, 27> kP256Prefix{0x30, 0x59, 0x30, 0x13, 0x06, 0x07, 0x2a, 0x86, 0x48,
                                                   0xce, 0x3d, 0x02, 0x01, 0x06, 0x08, 0x2a, 0x86, 0x48,
                                                   0xce, 0x3d, 0x03, 0x01, 0x07, 0x03, 0x42, 0x00, 0x04};
constexpr std::size_t kP256Bytes = kP256Prefix.size() + 64;

bool is_p256_der(std::span<const std::byte> der) {
    return der.size() == kP256Bytes && std::equal(kP256Prefix.begin(), kP256Prefix.end(), der.begin(),
                                                  [](std::uint8_t a, std::byte b) { return a == static_cast<std::uint8_t>(b); });
}

Result<Bio> bio_of(std::string_view text) {
    if (text.size() > kMaxPemBytes) {
        return invalid("the PEM text has " + std::to_string(text.size()) + " bytes, more than " + std::to_string(kMaxPemBytes));
    }
    Bio bio(BIO_new_mem_buf(text.data(), static_cast<int>(text.size())));
    if (!bio) return Error{pcclInternalError, "cannot read a PEM text: " + openssl_error()};
    return bio;
}

std::string text_in(BIO *bio) {
    char *data = nullptr;
    const long bytes = BIO_get_mem_data(bio, &data);
    return bytes > 0 ? std::string(data, static_cast<std::size_t>(bytes)) : "";
}

/// nullopt: not a time of the calendar. Times that the clock's type cannot represent become its largest or smallest value.
std::optional<WallTime> time_of(const ASN1_TIME *time) {
    std::tm parts{};
    if (!time || ASN1_TIME_to_tm(time, &parts) != 1) return std::nullopt;
    const std::chrono::sys_days day = std::chrono::year(parts.tm_year + 1900) / (parts.tm_mon + 1) / parts.tm_mday;
    const std::int64_t seconds =
        std::chrono::sys_seconds(day).time_since_epoch().count() + parts.tm_hour * 3600 + parts.tm_min * 60 + parts.tm_sec;
    constexpr auto kMost = std::chrono::duration_cast<std::chrono::seconds>(WallTime::max().time_since_epoch()).count();
    if (seconds >= kMost) return WallTime::max();
    if (seconds <= -kMost) return WallTime::min();
    return WallTime(std::chrono::seconds(seconds));
}

/// The only subject alternative name, if it is a URI of printable ASCII; otherwise "".
std::string only_uri(const X509 *x509) {
    constexpr int kMaxUri = 256;
    struct Free {
        void operator()(GENERAL_NAMES *names) const { GENERAL_NAMES_free(names); }
    };
    int critical = 0;  // negative: absent, or present several times
    const std::unique_ptr<GENERAL_NAMES, Free> names(
        static_cast<GENERAL_NAMES *>(X509_get_ext_d2i(x509, NID_subject_alt_name, &critical, nullptr)));
    if (!names || critical < 0 || sk_GENERAL_NAME_num(names.get()) != 1) return "";
    const GENERAL_NAME *name = sk_GENERAL_NAME_value(names.get(), 0);
    if (name->type != GEN_URI) return "";
    const ASN1_STRING *uri = name->d.uniformResourceIdentifier;
    const int length = ASN1_STRING_length(uri);
    if (length <= 0 || length > kMaxUri) return "";
    const std::string text(reinterpret_cast<const char *>(ASN1_STRING_get0_data(uri)), static_cast<std::size_t>(length));
    return std::all_of(text.begin(), text.end(), [](char c) { return c > 0x20 && c < 0x7f; }) ? text : "";
}

}  // namespace

Result<PrivateKey> PrivateKey::wrap(EVP_PKEY *key) {
    PrivateKey out;
    out.key_.reset(key, EVP_PKEY_free);
    out.public_key_ = encoded([&](unsigned char **data) { return i2d_PUBKEY(key, data); });
    if (out.public_key_.empty()) return invalid("the private key has no public key: " + openssl_error());
    return out;
}

Result<PrivateKey> PrivateKey::generate() {
    ERR_clear_error();
    EVP_PKEY *key = EVP_EC_gen("P-256");
    if (!key) return Error{pcclInternalError, "cannot create a private key: " + openssl_error()};
    return wrap(key);
}

Result<PrivateKey> PrivateKey::from_pem(std::string_view text) {
    ERR_clear_error();
    const auto bio = bio_of(text);
    if (!bio) return bio.error();
    bool encrypted = false;
    // Without a callback, OpenSSL would request the passphrase at the terminal.
    const auto refuse = [](char *, int, int, void *flag) {
        *static_cast<bool *>(flag) = true;
        return -1;
    };
    EVP_PKEY *key = PEM_read_bio_PrivateKey(bio->get(), nullptr, refuse, &encrypted);
    const std::string why = key ? "" : openssl_error();
    ERR_clear_error();
    if (encrypted) {
        EVP_PKEY_free(key);
        return invalid("the private key is encrypted with a passphrase. Remove it with: openssl pkey -in FILE -out FILE");
    }
    if (!key) return invalid("no private key in PEM format: " + why);
    return wrap(key);
}

Result<std::string> PrivateKey::to_pem() const {
    ERR_clear_error();
    const Bio bio(BIO_new(BIO_s_secmem()));
    if (!bio || PEM_write_bio_PKCS8PrivateKey(bio.get(), key_.get(), nullptr, nullptr, 0, nullptr, nullptr) != 1)
        return Error{pcclInternalError, "cannot encode a private key: " + openssl_error()};
    return text_in(bio.get());
}

Result<Der> PrivateKey::secret_with(std::span<const std::byte> other) const {
    const Result<PublicKey> peer = PublicKey::from_der(other);
    if (!peer) return peer.error();
    const std::unique_ptr<EVP_PKEY_CTX, decltype(&EVP_PKEY_CTX_free)> context(EVP_PKEY_CTX_new(native(), nullptr),
                                                                              EVP_PKEY_CTX_free);
    Der secret(static_cast<std::size_t>(EVP_PKEY_get_size(native())));
    std::size_t bytes = secret.size();
    if (!context || EVP_PKEY_derive_init(context.get()) != 1 || EVP_PKEY_derive_set_peer(context.get(), peer->native()) != 1 ||
        EVP_PKEY_derive(context.get(), reinterpret_cast<unsigned char *>(secret.data()), &bytes) != 1)
        return invalid("the keys have no common secret: " + openssl_error());
    secret.resize(bytes);
    return secret;
}

bool PrivateKey::is_p256() const { return is_p256_der(public_key_); }

Result<PublicKey> PublicKey::from_der(std::span<const std::byte> der) {
    if (der.empty() || der.size() > kMaxPublicKeyBytes)
        return invalid("a public key of " + std::to_string(der.size()) + " bytes is not valid");
    ERR_clear_error();
    const auto *at = reinterpret_cast<const unsigned char *>(der.data());
    const auto *end = at + der.size();
    PublicKey out;
    out.key_.reset(d2i_PUBKEY(nullptr, &at, static_cast<long>(der.size())), EVP_PKEY_free);
    const std::string why = openssl_error();
    if (!out.key_) return invalid("the public key cannot be decoded: " + why);
    if (at != end) return invalid("the public key is followed by other bytes");
    out.is_p256_ = is_p256_der(der);
    return out;
}

Result<Certificate> Certificate::adopt(X509 *x509) {
    Certificate out;
    const std::string why = x509 ? "" : openssl_error();
    out.x509_.reset(x509, X509_free);
    if (!x509) return invalid("the certificate cannot be decoded: " + why);
    ERR_clear_error();
    out.der_ = encoded([&](unsigned char **data) { return i2d_X509(x509, data); });
    const Der key = encoded([&](unsigned char **data) { return i2d_X509_PUBKEY(X509_get_X509_PUBKEY(x509), data); });
    const auto begin = time_of(X509_get0_notBefore(x509)), end = time_of(X509_get0_notAfter(x509));
    out.uri_ = only_uri(x509);
    ERR_clear_error();
    if (out.der_.empty() || out.der_.size() > kMaxCertificateBytes) {
        return invalid("the certificate has " + std::to_string(out.der_.size()) + " bytes. The limit is " +
                       std::to_string(kMaxCertificateBytes));
    }
    if (key.empty()) return invalid("the certificate has no public key");
    if (!begin || !end) return invalid("the certificate's time of validity is not a time");
    out.not_before_ = *begin;
    out.not_after_ = *end;
    out.key_hash_ = KeyHash{sha256(key)};
    return out;
}

Result<Certificate> Certificate::from_der(std::span<const std::byte> der) {
    if (der.empty() || der.size() > kMaxCertificateBytes)
        return invalid("a certificate of " + std::to_string(der.size()) + " bytes is not valid");
    ERR_clear_error();
    const auto *at = reinterpret_cast<const unsigned char *>(der.data());
    const auto *end = at + der.size();
    auto out = adopt(d2i_X509(nullptr, &at, static_cast<long>(der.size())));
    if (out && at != end) return invalid("the certificate is followed by other bytes");
    return out;
}

Result<Certificate> Certificate::from_pem(std::string_view text) {
    ERR_clear_error();
    const auto bio = bio_of(text);
    if (!bio) return bio.error();
    X509 *x509 = PEM_read_bio_X509(bio->get(), nullptr, nullptr, nullptr);
    if (!x509) return invalid("no certificate in PEM format: " + openssl_error());
    return adopt(x509);
}

Result<std::string> Certificate::to_pem() const {
    ERR_clear_error();
    const Bio bio(BIO_new(BIO_s_mem()));
    if (!bio || PEM_write_bio_X509(bio.get(), x509_.get()) != 1)
        return Error{pcclInternalError, "cannot encode a certificate: " + openssl_error()};
    return text_in(bio.get());
}

std::optional<PeerName> Certificate::peer() const { return parse_peer_uri(uri_); }

bool Certificate::names_master() const { return uri_ == kMasterUri; }

bool Certificate::matches(const PrivateKey &key) const {
    const bool matching = X509_check_private_key(x509_.get(), key.native()) == 1;
    ERR_clear_error();
    return matching;
}

}  // namespace pccl::tls
