// The records of a connection: AES-128-GCM with keys from the TLS handshake. SECURITY.md describes the construction and its
// limits.
//
// OpenSSL's own records copy each byte twice more, and cost more for each small message (bench/tls_bench.cc). A record begins
// with the five bytes of a TLS 1.3 record of application data, which are authenticated, and ends with the tag. The nonce is a
// counter, so a record that is changed, lost, repeated or moved does not authenticate.
#pragma once

#include <array>
#include <cstdint>
#include <memory>
#include <optional>
#include <span>
#include <vector>

#include <openssl/evp.h>

#include "net/stream_security.h"

namespace pccl::tls {

/// The secret of one direction of a connection.
using RecordSecret = std::array<std::uint8_t, 32>;

/// One direction: the key, the counter, and the next key in time.
class RecordKey {
public:
    explicit RecordKey(const RecordSecret &secret);
    ~RecordKey();
    RecordKey(const RecordKey &) = delete;
    RecordKey &operator=(const RecordKey &) = delete;

    /// The cipher, ready for the next record; null if OpenSSL failed. `header` is authenticated.
    EVP_CIPHER_CTX *next_record(bool encrypt, std::span<const std::byte> header);
    /// For tests: continues as if this many records had been used.
    void skip(std::uint64_t records) { count_ = records; }

    /// A key serves this many records, 64 GiB at most: far below the limit of 2^24.5 full records (RFC 8446, section 5.5).
    static constexpr std::uint64_t kRecordsPerKey = std::uint64_t{1} << 22;

private:
    void derive();

    struct Free {
        void operator()(EVP_CIPHER_CTX *context) const { EVP_CIPHER_CTX_free(context); }
    };
    std::unique_ptr<EVP_CIPHER_CTX, Free> cipher_;
    RecordSecret secret_;
    std::array<std::uint8_t, 16> key_{};
    std::array<std::uint8_t, 12> iv_{};
    std::uint64_t count_ = 0;  ///< records with this key
    bool keyed_ = false;       ///< `cipher_` has the key
    bool usable_ = false;
};

/// Both directions of a connection.
class SealedRecords {
public:
    SealedRecords(const RecordSecret &sending, const RecordSecret &receiving) : seal_(sending), open_(receiving) {}

    StreamSecurity::Sealed seal(std::span<const iovec> parts, std::span<std::byte> out);
    StreamSecurity::Opened open(std::span<std::byte> in, std::span<const iovec> parts);
    std::size_t buffered() const { return kept_.size() - kept_begin_; }
    RecordKey &sending() { return seal_; }
    RecordKey &receiving() { return open_; }

    static constexpr std::size_t kHeader = 5, kTag = 16;
    static constexpr std::size_t kMaxPlain = std::size_t{16} << 10;

private:
    bool decrypt(std::span<const std::byte> record, std::span<const iovec> into);
    std::size_t take_kept(std::span<const iovec> parts);

    RecordKey seal_, open_;
    std::vector<std::byte> kept_;  ///< the plain bytes of a record that did not fit
    std::size_t kept_begin_ = 0;
};

}  // namespace pccl::tls
