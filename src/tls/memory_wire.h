// The wire of one OpenSSL connection, in memory: OpenSSL reads from one span and writes to another. It keeps no bytes.
//
// OpenSSL's own read-ahead moves all that it has read once for each record, and its memory BIO copies every byte once more. So
// the stream reads many records at a time, and OpenSSL takes them from here one by one.
#pragma once

#include <cstddef>
#include <span>
#include <vector>

#include <openssl/bio.h>

namespace pccl::tls {

struct MemoryWire {
    std::span<const std::byte> in;           ///< loses the bytes that OpenSSL reads
    std::span<std::byte> out;                ///< loses the room that OpenSSL fills. A write that does not fit fails
    std::vector<std::byte> *more = nullptr;  ///< if set, it takes what OpenSSL writes, in place of `out`
    bool starved = false;                    ///< OpenSSL wanted to read more than `in` had

    /// A BIO over this object, which must outlive it and must not move. Null: out of memory.
    BIO *make_bio();
};

}  // namespace pccl::tls
