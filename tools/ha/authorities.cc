// See authorities.h.
#include "ha/authorities.h"

#include <cstdlib>

#include <openssl/x509.h>
#include <unistd.h>

namespace pccl::tools {

std::string distribution_authorities(const std::string &root) {
    for (const char *const file : {
             "/etc/ssl/certs/ca-certificates.crt",                 // Debian, Ubuntu, Arch
             "/etc/pki/ca-trust/extracted/pem/tls-ca-bundle.pem",  // RHEL, Fedora, Amazon Linux
             "/etc/pki/tls/certs/ca-bundle.crt",
             "/etc/ssl/ca-bundle.pem",  // SUSE
             "/etc/ssl/cert.pem",
         }) {
        if (::access((root + file).c_str(), R_OK) == 0) return root + file;
    }
    return "";
}

std::string machine_authorities() {
    if (std::getenv(X509_get_default_cert_file_env()) || std::getenv(X509_get_default_cert_dir_env())) return "";
    if (::access(X509_get_default_cert_file(), R_OK) == 0 || ::access(X509_get_default_cert_dir(), R_OK) == 0) return "";
    return distribution_authorities();
}

}  // namespace pccl::tools
