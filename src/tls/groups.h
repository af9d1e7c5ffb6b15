// The groups for the key exchange of TLS.
#pragma once

#include <initializer_list>
#include <string>

#include <openssl/err.h>
#include <openssl/ssl.h>

namespace pccl::tls {

/// Offers those of the groups that OpenSSL's providers have, in this order. OpenSSL refuses a whole list for one group that it
/// lacks, and its FIPS provider has no X25519. False: it has none of them.
inline bool offer_groups(SSL_CTX *context, std::initializer_list<const char *> names) {
    std::string list;
    for (const char *const name : names) {
        if (SSL_CTX_set1_groups_list(context, name) == 1) list.append(list.empty() ? "" : ":").append(name);
    }
    ERR_clear_error();
    return !list.empty() && SSL_CTX_set1_groups_list(context, list.c_str()) == 1;
}

}  // namespace pccl::tls
