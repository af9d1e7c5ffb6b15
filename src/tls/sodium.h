// The cipher AEGIS-128L (RFC 10032), from a private copy of libsodium that is loaded at the first call and stays loaded.
//
// The copy shares no symbol and no state with another libsodium in the process (cmake/PcclSodium.cmake).
#pragma once

#include <string>

namespace pccl::tls {

/// The two functions have the signatures of libsodium's crypto_aead_aegis128l_{en,de}crypt_detached. Keys and nonces have 16
/// bytes, and tags have 32. After a bad tag, `decrypt` returns -1 and has filled `m` with zeros.
struct Sodium {
    int (*encrypt)(unsigned char *c, unsigned char *mac, unsigned long long *maclen, const unsigned char *m,
                   unsigned long long mlen, const unsigned char *ad, unsigned long long adlen, const unsigned char *nsec,
                   const unsigned char *npub, const unsigned char *k);
    int (*decrypt)(unsigned char *m, unsigned char *nsec, const unsigned char *c, unsigned long long clen,
                   const unsigned char *mac, const unsigned char *ad, unsigned long long adlen, const unsigned char *npub,
                   const unsigned char *k);
};

/// Null if this process has no libsodium, or no AES instructions that libsodium uses. The first call decides for the life of the
/// process. Any thread.
const Sodium *sodium();

/// Why sodium() is null, as a sentence for a user; empty otherwise.
std::string why_no_sodium();

/// Why new links must not use AEGIS-128L; empty if they can. A program can turn OpenSSL's FIPS provider on at any time.
std::string why_no_aegis();

}  // namespace pccl::tls
