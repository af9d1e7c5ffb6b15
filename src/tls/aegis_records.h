// The records of a lane whose ends have agreed on AEGIS-128L (RFC 10032) in their TLS handshake. libsodium does the cipher.
//
// A record is a header of 5 bytes, at most 16 KiB of ciphertext, and a tag of 32 bytes. The header is that of a TLS record, so
// that firewalls which follow a TLS connection let it pass, and it is the associated data. A record without ciphertext ends the
// direction. docs/internals/protocol.md has the format and the key schedule.
//
// The sealer and the opener of a connection share nothing. One thread at a time uses each of them.
#pragma once

#include <array>
#include <cstdint>
#include <memory>
#include <string>
#include <vector>

#include "net/stream_security.h"
#include "tls/secrets.h"
#include "tls/sodium.h"

namespace pccl::tls {

/// The keys and nonces of one direction of one connection. Both ends count its records, so none of this travels.
class RecordKeys {
public:
    using Secret = Sha256;
    using Nonce = std::array<unsigned char, 16>;

    /// A key serves this many records, which are 64 GiB at most.
    static constexpr std::uint64_t kRecordsPerKey = std::uint64_t{1} << 22;

    /// `secret` comes from the exporter of the handshake. Tests pass a small `records_per_key`.
    explicit RecordKeys(const Secret &secret, std::uint64_t records_per_key = kRecordsPerKey);
    ~RecordKeys();
    /// A copy would repeat the nonces.
    RecordKeys(const RecordKeys &) = delete;
    RecordKeys &operator=(const RecordKeys &) = delete;

    /// Counts one more record, and returns its nonce. key() then is the key of that record.
    Nonce next();
    const unsigned char *key() const { return key_and_mask_.data(); }

private:
    void replace_key();

    const std::uint64_t records_per_key_;
    Secret secret_;          ///< The next key comes from this secret.
    Sha256 key_and_mask_{};  ///< The first half is the key. A nonce is the second half, XOR the number of its record.
    std::uint64_t records_ = 0;
};

class AegisSealer final : public RecordSealer {
public:
    AegisSealer(const Sodium &sodium, const RecordKeys::Secret &secret,
                std::uint64_t records_per_key = RecordKeys::kRecordsPerKey);

    Sealed seal(std::span<const iovec> parts, std::span<std::byte> out) override;
    std::size_t seal_end(std::span<std::byte> out) override { return seal_record({}, out); }
    std::string why() const override { return why_; }

private:
    std::size_t seal_record(std::span<const std::byte> plain, std::span<std::byte> out);

    const Sodium &sodium_;
    const int fork_generation_;  ///< The child of a fork has a copy of the counter, and must not use it.
    RecordKeys keys_;
    std::string why_;
};

class AegisOpener final : public RecordOpener {
public:
    /// `handshake` opens TLS records, or is null. The accepting end judges a certificate when the dialling end has finished its
    /// handshake, so the first record that arrives there can be a TLS alert. Only the reason of the failure is taken from it.
    AegisOpener(const Sodium &sodium, const RecordKeys::Secret &secret, std::shared_ptr<RecordOpener> handshake = nullptr,
                std::uint64_t records_per_key = RecordKeys::kRecordsPerKey);

    Opened open(std::span<std::byte> in, std::span<const iovec> parts) override;
    std::size_t buffered() const override { return plain_.size(); }
    std::string why() const override { return why_; }

private:
    std::span<std::byte> whole_record(std::span<std::byte> &in);
    Opened::State decrypt(std::span<std::byte> record, std::span<std::byte> &room);
    void fail(std::span<std::byte> record);

    const Sodium &sodium_;
    RecordKeys keys_;
    std::shared_ptr<RecordOpener> handshake_;  ///< It is released with the first record that authenticates.
    std::vector<std::byte> begun_;             ///< The beginning of a record whose rest has not arrived.
    std::vector<std::byte> opened_;            ///< The memory for a record that is longer than the caller's part.
    std::span<const std::byte> plain_;         ///< The bytes of `opened_` that the caller has not got yet.
    bool ended_ = false;
    std::string why_;  ///< It is set by the first failure, after which nothing is opened.
};

}  // namespace pccl::tls
