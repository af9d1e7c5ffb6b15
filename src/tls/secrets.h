// Random bytes, hashes, comparison in constant time and base64url. OpenSSL does the work. Any thread.
#pragma once

#include <array>
#include <cstddef>
#include <cstdint>
#include <optional>
#include <span>
#include <string>
#include <string_view>
#include <vector>

#include "base/result.h"

namespace pccl::tls {

/// Returns the reasons in this thread's queue of OpenSSL, the oldest first, and empties the queue. "no reason given" if there is
/// none. The text contains no input.
std::string openssl_error();

/// Fills `out` from OpenSSL's generator for secrets. Error: the system has no random source.
Status secure_random(std::span<std::byte> out);

using Sha256 = std::array<std::uint8_t, 32>;
Sha256 sha256(std::span<const std::byte> data);
Sha256 sha256(std::string_view text);
Sha256 hmac_sha256(std::span<const std::uint8_t> key, std::span<const std::byte> data);

/// Takes the same time for all contents. Different sizes are unequal.
bool equal_in_constant_time(std::span<const std::byte> a, std::span<const std::byte> b);
bool equal_in_constant_time(std::string_view a, std::string_view b);

/// RFC 4648, section 5, without padding.
std::string to_base64url(std::span<const std::byte> data);
/// Accepts only the text that to_base64url() makes: no padding, no white space, and unused bits are zero.
std::optional<std::vector<std::byte>> from_base64url(std::string_view text);
std::string to_hex(std::span<const std::uint8_t> data);

/// SHA-256 of a public key (DER SubjectPublicKeyInfo). Names a certificate authority in a join string.
struct KeyHash {
    Sha256 bytes{};
    friend bool operator==(const KeyHash &, const KeyHash &) = default;
};
inline constexpr std::size_t kKeyHashLength = 43;  ///< characters of its text
std::string to_string(const KeyHash &hash);        ///< base64url
std::optional<KeyHash> parse_key_hash(std::string_view text);

/// The secret of a token: 128 random bits as base64url.
inline constexpr std::size_t kTokenSecretLength = 22;
Result<std::string> new_token_secret();
bool is_token_secret(std::string_view text);

}  // namespace pccl::tls
