// The encryption of a Stream's bytes, and the proof of the identities at its ends. It moves no bytes itself: all functions go
// from memory to memory, so that the same code serves every event loop and every test.
//
// One thread can seal the records of a connection while another one opens its records.
#pragma once

#include <cstddef>
#include <memory>
#include <span>
#include <string>
#include <vector>

#include "system/types.h"

namespace pccl {

/// Encrypts the bytes of one direction.
class RecordSealer {
public:
    virtual ~RecordSealer() = default;

    struct Sealed {
        std::size_t taken = 0;  ///< bytes of the parts
        std::size_t made = 0;   ///< bytes of `out`; 0: failed
    };
    /// Encrypts bytes from the front of the parts into `out`, which has room for kMaxRecord bytes at least. Takes one byte at
    /// least.
    virtual Sealed seal(std::span<const iovec> parts, std::span<std::byte> out) = 0;
    /// Makes the record that says that no more follow, and returns its length.
    virtual std::size_t seal_end(std::span<std::byte> out) = 0;
    /// Why a function failed.
    virtual std::string why() const = 0;

    /// The most bytes that one record carries.
    static constexpr std::size_t kMaxPlain = std::size_t{16} << 10;
    /// The longest record with its header and its tag.
    static constexpr std::size_t kMaxRecord = 5 + kMaxPlain + 256;
};

/// Decrypts the bytes of one direction.
class RecordOpener {
public:
    virtual ~RecordOpener() = default;

    struct Opened {
        enum class State { done, needs_input, failed, ended } state = State::needs_input;
        std::size_t consumed = 0;  ///< bytes of `in`
        std::size_t made = 0;      ///< bytes of the parts. done: at least one
    };
    /// Decrypts one record from the front of `in` into the first part that has room. A record that does not fit is kept inside,
    /// and later calls return the rest of it first. needs_input: all of `in` was consumed, and did not complete a record. failed:
    /// the part has no byte of that record, but zeros can have replaced its content.
    virtual Opened open(std::span<std::byte> in, std::span<const iovec> parts) = 0;
    /// Decrypted bytes that are kept inside.
    virtual std::size_t buffered() const = 0;
    /// Why a function failed.
    virtual std::string why() const = 0;
};

/// A handshake, and the records that follow it unless the ends agree on others.
class StreamSecurity : public RecordSealer, public RecordOpener {
public:
    enum class Handshake { done, needs_input, failed };
    /// Continues the handshake with the bytes that arrived, and appends the bytes to send, including those of a failure. After
    /// `done`, take_rest() returns the bytes that arrived behind the handshake.
    virtual Handshake handshake(std::span<const std::byte> arrived, std::vector<std::byte> &to_send) = 0;
    virtual std::vector<std::byte> take_rest() = 0;

    struct Records {
        std::shared_ptr<RecordSealer> sealer;
        std::shared_ptr<RecordOpener> opener;
    };
    /// Returns the records on which the ends have agreed. Call it once, after the handshake. `self` owns this object.
    virtual Records take_records(const std::shared_ptr<StreamSecurity> &self) = 0;

    std::string why() const override = 0;
};

}  // namespace pccl
