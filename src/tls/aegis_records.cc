// See aegis_records.h.
#include "tls/aegis_records.h"

#include <algorithm>
#include <cstring>
#include <string_view>
#include <utility>

#include <openssl/crypto.h>

#include "net/io_parts.h"
#include "system/descriptors.h"
#include "tls/next_record.h"
#include "tls/session.h"

namespace pccl::tls {
namespace {

constexpr std::size_t kAegisHeader = 5;
constexpr std::size_t kAegisTag = 32;
/// A header is these bytes, and then the length of the ciphertext and the tag as a big-endian u16 (RFC 8446, section 5.2).
constexpr std::array<std::byte, 3> kApplicationData{std::byte{23}, std::byte{3}, std::byte{3}};
static_assert(kAegisHeader + RecordSealer::kMaxPlain + kAegisTag <= RecordSealer::kMaxRecord);

unsigned char *chars(std::byte *bytes) { return reinterpret_cast<unsigned char *>(bytes); }
const unsigned char *chars(const std::byte *bytes) { return reinterpret_cast<const unsigned char *>(bytes); }

/// Returns the length of the record that begins with this header, or 0 if the header is invalid.
std::size_t record_length(std::span<const std::byte> header) {
    const std::size_t body = std::to_integer<std::size_t>(header[3]) << 8U | std::to_integer<std::size_t>(header[4]);
    const bool is_valid = std::ranges::equal(header.first(kApplicationData.size()), kApplicationData) &&
                          body <= RecordSealer::kMaxPlain + kAegisTag;
    return is_valid ? kAegisHeader + body : 0;
}

/// Sets `out` to the first block of HKDF-Expand (RFC 5869) of the secret. `out` can be the secret.
void expand(Sha256 &out, const Sha256 &secret, std::string_view info_and_one) {
    Sha256 block = hmac_sha256(secret, std::as_bytes(std::span(info_and_one)));
    out = block;
    OPENSSL_cleanse(block.data(), block.size());
}

}  // namespace

// --------------------------------------------------------------------------------------------------------------------- keys --

RecordKeys::RecordKeys(const Secret &secret, std::uint64_t records_per_key) : records_per_key_(records_per_key), secret_(secret) {
    replace_key();
}

RecordKeys::~RecordKeys() {
    OPENSSL_cleanse(secret_.data(), secret_.size());
    OPENSSL_cleanse(key_and_mask_.data(), key_and_mask_.size());
}

void RecordKeys::replace_key() {
    expand(key_and_mask_, secret_, "pccl key\x01");
    expand(secret_, secret_, "pccl next\x01");
    records_ = 0;
}

RecordKeys::Nonce RecordKeys::next() {
    if (records_ == records_per_key_) replace_key();
    Nonce nonce{};
    std::ranges::copy(std::span(key_and_mask_).last(nonce.size()), nonce.begin());
    for (std::size_t i = 0; i < sizeof records_; ++i)
        nonce[i] ^= static_cast<unsigned char>(records_ >> (8 * i));
    ++records_;
    return nonce;
}

// ------------------------------------------------------------------------------------------------------------------ sealing --

AegisSealer::AegisSealer(const Sodium &sodium, const RecordKeys::Secret &secret, std::uint64_t records_per_key)
    : sodium_(sodium), fork_generation_(fork_generation()), keys_(secret, records_per_key) {}

RecordSealer::Sealed AegisSealer::seal(std::span<const iovec> from, std::span<std::byte> out) {
    IoParts parts(from);
    if (parts.room() == 0) return {};
    const std::span<const std::byte> plain = next_record(parts, out.subspan(kAegisHeader, kMaxPlain));
    const std::size_t made = seal_record(plain, out);
    return {made > 0 ? plain.size() : 0, made};
}

/// Returns the length of the record, or 0 after a failure. `plain` can be at its place in `out` already.
std::size_t AegisSealer::seal_record(std::span<const std::byte> plain, std::span<std::byte> out) {
    if (fork_generation() != fork_generation_) {
        why_ = "the connection belongs to the process from which this one was forked";
        return 0;
    }
    const std::size_t body = plain.size() + kAegisTag;
    std::ranges::copy(kApplicationData, out.begin());
    out[3] = static_cast<std::byte>(body >> 8U);
    out[4] = static_cast<std::byte>(body);
    const RecordKeys::Nonce nonce = keys_.next();
    unsigned char *const text = chars(out.data()) + kAegisHeader;
    if (sodium_.encrypt(text, text + plain.size(), nullptr, chars(plain.data()), plain.size(), chars(out.data()), kAegisHeader,
                        nullptr, nonce.data(), keys_.key()) == 0)
        return kAegisHeader + body;
    why_ = "the encryption failed in libsodium";
    return 0;
}

// ------------------------------------------------------------------------------------------------------------------ opening --

AegisOpener::AegisOpener(const Sodium &sodium, const RecordKeys::Secret &secret, std::shared_ptr<RecordOpener> handshake,
                         std::uint64_t records_per_key)
    : sodium_(sodium), keys_(secret, records_per_key), handshake_(std::move(handshake)) {}

RecordOpener::Opened AegisOpener::open(std::span<std::byte> in, std::span<const iovec> parts) {
    const auto part = std::ranges::find_if(parts, [](const iovec &each) { return each.iov_len > 0; });
    if (!why_.empty() || part == parts.end()) return {Opened::State::failed, 0, 0};
    if (ended_) return {Opened::State::ended, 0, 0};
    std::span<std::byte> room(static_cast<std::byte *>(part->iov_base), part->iov_len);
    const std::size_t offered = in.size();
    Opened::State state = Opened::State::done;
    if (plain_.empty()) {
        const std::span<std::byte> record = whole_record(in);
        if (record.empty()) return {why_.empty() ? Opened::State::needs_input : Opened::State::failed, offered - in.size(), 0};
        state = decrypt(record, room);
        begun_.clear();
    }
    const std::size_t copied = std::min(plain_.size(), room.size());
    std::ranges::copy(plain_.first(copied), room.begin());
    plain_ = plain_.subspan(copied);
    return {state, offered - in.size(), part->iov_len - room.size() + copied};
}

/// Takes the next record from the front of `in`. The result is empty if the record is incomplete, or its header is invalid.
std::span<std::byte> AegisOpener::whole_record(std::span<std::byte> &in) {
    const auto take = [&in](std::size_t bytes) { return std::exchange(in, in.subspan(bytes)).first(bytes); };
    const auto collect = [&](std::size_t length) {
        const auto more = take(std::min(in.size(), length - std::min(length, begun_.size())));
        begun_.insert(begun_.end(), more.begin(), more.end());
        return begun_.size() >= length;
    };
    const bool has_header = begun_.empty() && in.size() >= kAegisHeader;
    if (!has_header && !collect(kAegisHeader)) return {};
    const std::size_t length = record_length(has_header ? in : std::span(begun_));
    if (length == 0) {
        fail({});
        return {};
    }
    if (has_header && length <= in.size()) return take(length);
    return collect(length) ? std::span(begun_) : std::span<std::byte>();
}

/// Opens a record into the front of `room`, which loses those bytes, or into `plain_` if the room is too small.
RecordOpener::Opened::State AegisOpener::decrypt(std::span<std::byte> record, std::span<std::byte> &room) {
    if (record.size() < kAegisHeader + kAegisTag) {
        fail(record);
        return Opened::State::failed;
    }
    const std::size_t bytes = record.size() - kAegisHeader - kAegisTag;
    const bool fits = bytes <= room.size();
    if (!fits && opened_.size() < bytes) opened_.resize(bytes);
    const std::span<std::byte> plain = (fits ? room : std::span(opened_)).first(bytes);
    const RecordKeys::Nonce nonce = keys_.next();
    const unsigned char *const text = chars(record.data()) + kAegisHeader;
    if (sodium_.decrypt(chars(plain.data()), nullptr, text, bytes, text + bytes, chars(record.data()), kAegisHeader, nonce.data(),
                        keys_.key()) != 0) {
        // libsodium zeroes the bytes too, but its manual does not promise that.
        std::ranges::fill(plain, std::byte{0});
        fail(record);
        return Opened::State::failed;
    }
    handshake_.reset();
    if (fits)
        room = room.subspan(bytes);
    else
        plain_ = plain;
    ended_ = bytes == 0;
    return ended_ ? Opened::State::ended : Opened::State::done;
}

void AegisOpener::fail(std::span<std::byte> record) {
    why_ = kBadRecord;
    const auto handshake = std::exchange(handshake_, nullptr);
    if (!handshake || record.empty()) return;
    std::byte unused{};
    const iovec part{&unused, 1};
    (void)handshake->open(record, {&part, 1});
    if (std::string alert = handshake->why(); alert.starts_with(kRefusedByOtherEnd)) why_ = std::move(alert);
}

}  // namespace pccl::tls
