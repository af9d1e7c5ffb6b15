// See tls/secrets.h.
#include "tls/secrets.h"

#include <algorithm>

#include <openssl/crypto.h>
#include <openssl/err.h>
#include <openssl/hmac.h>
#include <openssl/rand.h>
#include <openssl/sha.h>

#include "base/assert.h"

namespace pccl::tls {

namespace {

constexpr std::string_view kAlphabet = "ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_";
constexpr std::size_t kTokenSecretBytes = 16;

std::span<const std::byte> bytes_of(std::string_view text) { return std::as_bytes(std::span(text.data(), text.size())); }

}  // namespace

std::string openssl_error() {
    std::string text;
    while (const unsigned long code = ERR_get_error()) {
        const char *reason = ERR_reason_error_string(code);
        text += (text.empty() ? "" : "; ") + (reason ? std::string(reason) : "error " + std::to_string(code));
    }
    return text.empty() ? "no reason given" : text;
}

Status secure_random(std::span<std::byte> out) {
    ERR_clear_error();
    if (RAND_priv_bytes(reinterpret_cast<unsigned char *>(out.data()), static_cast<int>(out.size())) != 1)
        return Error{pcclInternalError, "cannot create random bytes: " + openssl_error()};
    return {};
}

Sha256 sha256(std::span<const std::byte> data) {
    Sha256 out{};
    const auto *result = SHA256(reinterpret_cast<const unsigned char *>(data.data()), data.size(), out.data());
    PCCL_ASSERT(result == out.data());
    return out;
}

Sha256 sha256(std::string_view text) { return sha256(bytes_of(text)); }

bool equal_in_constant_time(std::span<const std::byte> a, std::span<const std::byte> b) {
    return a.size() == b.size() && CRYPTO_memcmp(a.data(), b.data(), a.size()) == 0;
}

bool equal_in_constant_time(std::string_view a, std::string_view b) { return equal_in_constant_time(bytes_of(a), bytes_of(b)); }

std::string to_base64url(std::span<const std::byte> data) {
    std::string text;
    text.reserve((data.size() * 4 + 2) / 3);
    std::uint32_t bits = 0;
    unsigned held = 0;  // bits that are not in `text` yet
    for (const std::byte byte : data) {
        bits = bits << 8 | static_cast<std::uint32_t>(byte);
        for (held += 8; held >= 6; held -= 6)
            text += kAlphabet[bits >> (held - 6) & 63];
    }
    if (held > 0) text += kAlphabet[bits << (6 - held) & 63];
    return text;
}

std::optional<std::vector<std::byte>> from_base64url(std::string_view text) {
    std::vector<std::byte> data;
    data.reserve(text.size() * 3 / 4);
    std::uint32_t bits = 0;
    unsigned held = 0;
    for (const char c : text) {
        const std::size_t value = kAlphabet.find(c);
        if (value == std::string_view::npos) return std::nullopt;
        bits = bits << 6 | static_cast<std::uint32_t>(value);
        held += 6;
        if (held >= 8) {
            held -= 8;
            data.push_back(static_cast<std::byte>(bits >> held));
        }
    }
    if (held >= 6 || (bits & ((1u << held) - 1)) != 0) return std::nullopt;
    return data;
}

std::string to_hex(std::span<const std::uint8_t> data) {
    constexpr std::string_view kDigits = "0123456789abcdef";
    std::string text;
    for (const std::uint8_t byte : data) {
        text += kDigits[byte >> 4];
        text += kDigits[byte & 15];
    }
    return text;
}

std::string to_string(const KeyHash &hash) { return to_base64url(std::as_bytes(std::span(hash.bytes))); }

std::optional<KeyHash> parse_key_hash(std::string_view text) {
    if (text.size() != kKeyHashLength) return std::nullopt;
    const auto data = from_base64url(text);
    if (!data) return std::nullopt;
    KeyHash hash;
    std::transform(data->begin(), data->end(), hash.bytes.begin(),
                   [](std::byte byte) { return static_cast<std::uint8_t>(byte); });
    return hash;
}

Result<std::string> new_token_secret() {
    std::array<std::byte, kTokenSecretBytes> secret{};
    if (const Status filled = secure_random(secret); !filled) return filled.error();
    return to_base64url(secret);
}

bool is_token_secret(std::string_view text) { return text.size() == kTokenSecretLength && from_base64url(text).has_value(); }

Sha256 hmac_sha256(std::span<const std::uint8_t> key, std::span<const std::byte> data) {
    Sha256 digest{};
    const auto *const bytes = reinterpret_cast<const unsigned char *>(data.data());
    if (!HMAC(EVP_sha256(), key.data(), static_cast<int>(key.size()), bytes, data.size(), digest.data(), nullptr))
        throw std::bad_alloc();
    return digest;
}

}  // namespace pccl::tls
