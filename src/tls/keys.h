// Private keys and certificates. Input from the network and from files is untrusted: every defect is an Error. No error text
// contains bytes of a key. Objects do not change after their creation, so copies share their content and any thread may use them.
#pragma once

#include <chrono>
#include <cstddef>
#include <memory>
#include <optional>
#include <span>
#include <string>
#include <string_view>
#include <vector>

#include <openssl/types.h>

#include "base/result.h"
#include "tls/names.h"
#include "tls/secrets.h"

namespace pccl::tls {

using Der = std::vector<std::byte>;
using WallTime = std::chrono::system_clock::time_point;

inline constexpr std::size_t kMaxCertificateBytes = std::size_t{16} << 10;  ///< DER
inline constexpr std::size_t kMaxPemBytes = std::size_t{64} << 10;
inline constexpr std::size_t kMaxPublicKeyBytes = std::size_t{4} << 10;  ///< DER SubjectPublicKeyInfo

class PrivateKey {
public:
    /// A new key on the curve P-256.
    static Result<PrivateKey> generate();
    /// The first private key in a PEM text, of any algorithm that OpenSSL knows. Error: pcclInvalidArgument. An encrypted key is
    /// refused and no passphrase is requested.
    static Result<PrivateKey> from_pem(std::string_view text);

    /// PKCS #8, without encryption.
    Result<std::string> to_pem() const;
    /// DER SubjectPublicKeyInfo.
    const Der &public_key() const { return public_key_; }
    bool is_p256() const;
    /// The secret that only this key and the owner of `other` (DER SubjectPublicKeyInfo) can compute, by Diffie-Hellman.
    Result<Der> secret_with(std::span<const std::byte> other) const;
    EVP_PKEY *native() const { return key_.get(); }

private:
    static Result<PrivateKey> wrap(EVP_PKEY *key);
    PrivateKey() = default;

    std::shared_ptr<EVP_PKEY> key_;
    Der public_key_;
};

/// A public key: input for a certificate.
class PublicKey {
public:
    /// DER SubjectPublicKeyInfo without further bytes. Error: pcclInvalidArgument.
    static Result<PublicKey> from_der(std::span<const std::byte> der);

    /// A key on P-256 in its usual encoding: the name of the curve and an uncompressed point.
    bool is_p256() const { return is_p256_; }
    EVP_PKEY *native() const { return key_.get(); }

private:
    PublicKey() = default;
    std::shared_ptr<EVP_PKEY> key_;
    bool is_p256_ = false;
};

class Certificate {
public:
    /// One X.509 certificate without further bytes. Error: pcclInvalidArgument.
    static Result<Certificate> from_der(std::span<const std::byte> der);
    /// The first certificate in a PEM text.
    static Result<Certificate> from_pem(std::string_view text);
    /// As from_der(), and takes ownership of `x509`; null is an error.
    static Result<Certificate> adopt(X509 *x509);

    const Der &to_der() const { return der_; }
    Result<std::string> to_pem() const;
    WallTime not_before() const { return not_before_; }
    WallTime not_after() const { return not_after_; }
    /// SHA-256 of its public key.
    const KeyHash &key_hash() const { return key_hash_; }
    /// The identity of a peer. nullopt: the subject alternative names are not exactly one URI of that form.
    std::optional<PeerName> peer() const;
    /// The subject alternative names are exactly "pccl://master".
    bool names_master() const;
    bool matches(const PrivateKey &key) const;
    X509 *native() const { return x509_.get(); }

private:
    Certificate() = default;

    std::shared_ptr<X509> x509_;
    Der der_;
    WallTime not_before_{}, not_after_{};
    KeyHash key_hash_;
    std::string uri_;  ///< the only subject alternative name; empty: there are others or none
};

}  // namespace pccl::tls
