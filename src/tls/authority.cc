// See tls/authority.h.
#include "tls/authority.h"

#include <algorithm>
#include <array>

#include <openssl/bn.h>
#include <openssl/err.h>
#include <openssl/evp.h>
#include <openssl/x509.h>
#include <openssl/x509v3.h>

#include "tls/private_file.h"

namespace pccl::tls {

namespace {

using namespace std::chrono_literals;

constexpr auto kValidity = std::chrono::hours(24 * 365 * 20);
constexpr auto kClockTolerance = 5min;  ///< by which a verifier's clock may be behind
constexpr const char *kName = "PCCL run";

struct FreeX509 {
    void operator()(X509 *x509) const { X509_free(x509); }
};
using NewCertificate = std::unique_ptr<X509, FreeX509>;

Error failed(const std::string &what) {
    return {pcclInternalError, "cannot create a certificate: " + what + ": " + openssl_error()};
}

/// The part of a certificate that differs between the authority's own and those that it signs.
struct Template {
    const char *common_name;
    EVP_PKEY *public_key;
    WallTime not_before, not_after;
    std::vector<std::pair<int, std::string>> extensions;  ///< in the notation of openssl.cnf
};

bool set_random_serial(X509 *x509) {
    std::array<std::byte, 16> bytes{};
    if (!secure_random(bytes)) return false;
    const std::unique_ptr<BIGNUM, void (*)(BIGNUM *)> number(
        BN_bin2bn(reinterpret_cast<const unsigned char *>(bytes.data()), static_cast<int>(bytes.size()), nullptr), BN_free);
    return number && BN_to_ASN1_INTEGER(number.get(), X509_get_serialNumber(x509)) != nullptr;
}

bool set_common_name(X509 *x509, const char *text) {
    const std::unique_ptr<X509_NAME, void (*)(X509_NAME *)> name(X509_NAME_new(), X509_NAME_free);
    return name &&
           X509_NAME_add_entry_by_txt(name.get(), "CN", MBSTRING_ASC, reinterpret_cast<const unsigned char *>(text), -1, -1, 0) ==
               1 &&
           X509_set_subject_name(x509, name.get()) == 1;
}

/// Rounded up to the second, the resolution of a certificate.
bool set_time(ASN1_TIME *field, WallTime time) {
    return ASN1_TIME_set(field, std::chrono::ceil<std::chrono::seconds>(time).time_since_epoch().count()) != nullptr;
}

bool add_extension(X509 *x509, X509 *issuer, int nid, const std::string &value) {
    X509V3_CTX context{};
    X509V3_set_ctx_nodb(&context);
    X509V3_set_ctx(&context, issuer, x509, nullptr, nullptr, 0);
    const std::unique_ptr<X509_EXTENSION, void (*)(X509_EXTENSION *)> extension(
        X509V3_EXT_conf_nid(nullptr, &context, nid, value.c_str()), X509_EXTENSION_free);
    return extension && X509_add_ext(x509, extension.get(), -1) == 1;
}

/// `issuer`: null for the authority's own certificate.
Result<Certificate> sign(const Template &content, X509 *issuer, EVP_PKEY *key) {
    ERR_clear_error();
    const NewCertificate made(X509_new());
    X509 *x509 = made.get();
    if (!x509 || X509_set_version(x509, X509_VERSION_3) != 1 || !set_random_serial(x509)) return failed("serial number");
    if (!set_common_name(x509, content.common_name) ||
        X509_set_issuer_name(x509, X509_get_subject_name(issuer ? issuer : x509)) != 1)
        return failed("names");
    if (!set_time(X509_getm_notBefore(x509), content.not_before) || !set_time(X509_getm_notAfter(x509), content.not_after))
        return failed("validity");
    if (X509_set_pubkey(x509, content.public_key) != 1) return failed("public key");
    for (const auto &[nid, value] : content.extensions) {
        if (!add_extension(x509, issuer ? issuer : x509, nid, value)) return failed(OBJ_nid2ln(nid));
    }
    if (X509_sign(x509, key, EVP_sha256()) == 0) return failed("signature");
    // Decoded again, so that the certificate is exactly the one that a receiver sees.
    unsigned char *data = nullptr;
    const int bytes = i2d_X509(x509, &data);
    if (bytes <= 0) return failed("encoding");
    auto certificate = Certificate::from_der({reinterpret_cast<const std::byte *>(data), static_cast<std::size_t>(bytes)});
    OPENSSL_free(data);
    return certificate;
}

Result<Certificate> sign_own(const PrivateKey &key, WallTime now) {
    return sign({kName,
                 key.native(),
                 now - kValidity,  // the next master of the run can have another clock
                 now + kValidity,
                 {{NID_basic_constraints, "critical,CA:TRUE,pathlen:0"},
                  {NID_key_usage, "critical,keyCertSign"},
                  {NID_subject_key_identifier, "hash"}}},
                nullptr, key.native());
}

Error cannot_use(const std::string &path, const std::string &what) {
    return {pcclInvalidArgument, "the keys of the run cannot be used: " + path + ": " + what +
                                     ". Restore the file from a copy, or remove the folder to create new keys. Peers then need a "
                                     "new join string"};
}

}  // namespace

Result<Authority> Authority::create(WallTime now) {
    auto key = PrivateKey::generate();
    if (!key) return key.error();
    auto certificate = sign_own(*key, now);
    if (!certificate) return certificate.error();
    return Authority(std::move(*key), std::move(*certificate));
}

Result<Authority> Authority::open(const std::string &folder, WallTime now) {
    if (const Status made = make_private_folder(folder); !made) return made.error();
    const std::string key_path = folder + "/" + kKeyFile, certificate_path = folder + "/" + kCertificateFile;
    const auto key_pem = read_private_file(key_path, kMaxPemBytes);
    if (!key_pem) return key_pem.error();
    const auto certificate_pem = read_private_file(certificate_path, kMaxPemBytes);
    if (!certificate_pem) return certificate_pem.error();
    if (*certificate_pem) return load(folder, now);
    // The key is written first. A key without a certificate is a creation that was interrupted.
    auto key = *key_pem ? PrivateKey::from_pem(**key_pem) : PrivateKey::generate();
    if (!key) return *key_pem ? cannot_use(key_path, key.error().what) : key.error();
    if (!key->is_p256()) return cannot_use(key_path, "the key is not on the curve P-256");
    if (!*key_pem) {
        const auto pem = key->to_pem();
        if (!pem) return pem.error();
        if (const Status written = write_private_file(key_path, *pem); !written) return written.error();
    }
    auto certificate = sign_own(*key, now);
    if (!certificate) return certificate.error();
    const auto pem = certificate->to_pem();
    if (!pem) return pem.error();
    if (const Status written = write_private_file(certificate_path, *pem); !written) return written.error();
    return Authority(std::move(*key), std::move(*certificate));
}

Result<Authority> Authority::load(const std::string &folder, WallTime now) {
    const std::string key_path = folder + "/" + kKeyFile, certificate_path = folder + "/" + kCertificateFile;
    const auto key_pem = read_private_file(key_path, kMaxPemBytes);
    if (!key_pem) return key_pem.error();
    const auto certificate_pem = read_private_file(certificate_path, kMaxPemBytes);
    if (!certificate_pem) return certificate_pem.error();
    if (!*key_pem) return cannot_use(key_path, "does not exist");
    if (!*certificate_pem) return cannot_use(certificate_path, "does not exist");
    auto key = PrivateKey::from_pem(**key_pem);
    if (!key) return cannot_use(key_path, key.error().what);
    auto certificate = Certificate::from_pem(**certificate_pem);
    if (!certificate) return cannot_use(certificate_path, certificate.error().what);
    if (!key->is_p256()) return cannot_use(key_path, "the key is not on the curve P-256");
    if (!certificate->matches(*key)) return cannot_use(key_path, "the key does not match the certificate " + certificate_path);
    if (X509_check_ca(certificate->native()) != 1) return cannot_use(certificate_path, "is not the certificate of an authority");
    if (certificate->not_after() <= now) return cannot_use(certificate_path, "the certificate has expired");
    return Authority(std::move(*key), std::move(*certificate));
}

Result<Certificate> Authority::issue(std::span<const std::byte> public_key, const Subject &subject, WallTime now,
                                     Duration lifetime) const {
    const auto key = PublicKey::from_der(public_key);
    if (!key) return key.error();
    if (!key->is_p256()) return Error{pcclInvalidArgument, "the public key is not on the curve P-256"};
    if (lifetime <= Duration{0}) return Error{pcclInvalidArgument, "the lifetime of a certificate must be more than 0"};
    if (now >= certificate_.not_after()) return Error{pcclInvalidArgument, "the authority of the run has expired"};
    const bool fits = lifetime < certificate_.not_after() - now;
    return sign({subject.common_name,
                 key->native(),
                 now - kClockTolerance,
                 fits ? now + lifetime : certificate_.not_after(),
                 {{NID_basic_constraints, "critical,CA:FALSE"},
                  {NID_key_usage, "critical,digitalSignature"},
                  {NID_ext_key_usage, subject.usage},
                  {NID_subject_alt_name, "URI:" + subject.uri},
                  {NID_subject_key_identifier, "hash"},
                  {NID_authority_key_identifier, "keyid:always"}}},
                certificate_.native(), key_.native());
}

Result<Certificate> Authority::issue_peer(std::span<const std::byte> public_key, const RunLabel &run, PeerId peer, WallTime now,
                                          Duration lifetime) const {
    if (peer.value == 0) return Error{pcclInvalidArgument, "a certificate of peer 0 is not valid"};
    return issue(public_key, {"PCCL peer", "serverAuth,clientAuth", to_uri(PeerName{run, peer})}, now, lifetime);
}

Result<Certificate> Authority::issue_master(std::span<const std::byte> public_key, WallTime now, Duration lifetime) const {
    return issue(public_key, {"PCCL master", "serverAuth", std::string(kMasterUri)}, now, lifetime);
}

}  // namespace pccl::tls
