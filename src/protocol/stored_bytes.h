// The elements of a stored record: little-endian numbers without padding, and a u32 count before every text and list.
//
// This code is separate from wire/codec.h, so that the protocol can change while stored bytes do not. Writer and Reader have the
// same functions, and one description of a layout (record_layout.h) serves both. A function takes a field of exactly its type, so
// a field that becomes wider does not compile. A Reader never reads past its end, and reads only zeros after its first error.
#pragma once

#include <algorithm>
#include <array>
#include <bit>
#include <cstddef>
#include <cstdint>
#include <span>
#include <string>
#include <vector>

#include "base/assert.h"

namespace pccl::protocol::stored {

using Bytes = std::vector<std::byte>;
using Octets = std::array<std::uint8_t, 16>;

class Writer {
public:
    void flag(bool &value) { put(value ? 1 : 0, 1); }
    void u16(std::uint16_t &value) { put(value, sizeof value); }
    void u32(std::uint32_t &value) { put(value, sizeof value); }
    void u64(std::uint64_t &value) { put(value, sizeof value); }
    void f64(double &value) { put(std::bit_cast<std::uint64_t>(value), sizeof value); }
    void octets(Octets &value) {
        for (const std::uint8_t octet : value)
            put(octet, 1);
    }
    /// One byte: the code that `codes` has for the value.
    template <class E, class Codes> void code(E &value, const Codes &codes) {
        const auto found = std::ranges::find(codes, value, &Codes::value_type::second);
        PCCL_ASSERT(found != codes.end());
        put(found->first, 1);
    }
    /// A text is cut at its limit, because the Reader would refuse a longer one.
    void text(std::string &value, std::size_t limit) {
        const auto part = std::as_bytes(std::span(value).first(std::min(value.size(), limit)));
        put(part.size(), sizeof(std::uint32_t));
        bytes_.insert(bytes_.end(), part.begin(), part.end());
    }
    template <class T, class Each> void list(std::vector<T> &items, std::size_t /*limit*/, Each each) {
        put(items.size(), sizeof(std::uint32_t));
        for (T &item : items)
            each(item);
    }

    Bytes take() { return std::move(bytes_); }

private:
    void put(std::uint64_t value, std::size_t bytes) {
        for (std::size_t i = 0; i < bytes; ++i)
            bytes_.push_back(static_cast<std::byte>(value >> (8 * i)));
    }

    Bytes bytes_;
};

class Reader {
public:
    explicit Reader(std::span<const std::byte> bytes) : rest_(bytes) {}

    void flag(bool &value) {
        const std::uint64_t byte = get(1);
        if (byte > 1) fail();
        value = byte == 1;
    }
    void u16(std::uint16_t &value) { value = static_cast<std::uint16_t>(get(sizeof value)); }
    void u32(std::uint32_t &value) { value = static_cast<std::uint32_t>(get(sizeof value)); }
    void u64(std::uint64_t &value) { value = get(sizeof value); }
    void f64(double &value) { value = std::bit_cast<double>(get(sizeof value)); }
    void octets(Octets &value) {
        for (std::uint8_t &octet : value)
            octet = static_cast<std::uint8_t>(get(1));
    }
    template <class E, class Codes> void code(E &value, const Codes &codes) {
        const auto found = std::ranges::find(codes, static_cast<std::uint8_t>(get(1)), &Codes::value_type::first);
        if (found == codes.end()) return fail();
        value = found->second;
    }
    void text(std::string &value, std::size_t limit) {
        value.resize(count(limit));
        for (char &c : value)
            c = static_cast<char>(get(1));
    }
    template <class T, class Each> void list(std::vector<T> &items, std::size_t limit, Each each) {
        items.clear();
        for (std::size_t left = count(limit); left > 0 && ok_; --left)
            each(items.emplace_back());
    }

    /// True if every field was present and valid, and no bytes are left over.
    bool finished() const { return ok_ && rest_.empty(); }

private:
    void fail() {
        ok_ = false;
        rest_ = {};
    }
    std::uint64_t get(std::size_t bytes) {
        if (bytes > rest_.size()) fail();
        if (!ok_) return 0;
        std::uint64_t value = 0;
        for (std::size_t i = 0; i < bytes; ++i)
            value |= std::to_integer<std::uint64_t>(rest_[i]) << (8 * i);
        rest_ = rest_.subspan(bytes);
        return value;
    }
    /// Every item takes at least one byte, so a count beyond the remaining bytes is invalid.
    std::size_t count(std::size_t limit) {
        const std::uint64_t value = get(sizeof(std::uint32_t));
        if (value > limit || value > rest_.size()) fail();
        return ok_ ? value : 0;
    }

    std::span<const std::byte> rest_;
    bool ok_ = true;
};

}  // namespace pccl::protocol::stored
