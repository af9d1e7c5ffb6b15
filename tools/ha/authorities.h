// The certificate authorities that this machine trusts.
//
// OpenSSL looks for them in a folder that was chosen when it was built. The OpenSSL inside a wheel cannot know the folder of the
// machine's distribution.
#pragma once

#include <string>

namespace pccl::tools {

/// The file of the distribution's authorities under `root`; "": there is none.
std::string distribution_authorities(const std::string &root = "");
/// The file to pass to OpenSSL; "": OpenSSL finds the authorities itself, or SSL_CERT_FILE or SSL_CERT_DIR names them.
std::string machine_authorities();

}  // namespace pccl::tools
