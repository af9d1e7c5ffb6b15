// See sodium.h.
#include "tls/sodium.h"

#include <openssl/evp.h>
#include <openssl/provider.h>

#include "system/libraries.h"
#include "system/types.h"

namespace pccl::tls {

namespace {

constexpr const char *kSodiumFile = sys::kSystem == sys::System::windows ? "libpccl_sodium.dll"
                                    : sys::kSystem == sys::System::macos ? "libpccl_sodium.dylib"
                                                                         : "libpccl_sodium.so";

struct LoadedSodium {
    Sodium functions{};
    /// Empty if the functions can be used.
    std::string why_not;
};

/// A configuration can also activate the FIPS provider alone, without asking for its property.
bool fips_is_in_force() {
    return EVP_default_properties_is_fips_enabled(nullptr) == 1 || OSSL_PROVIDER_available(nullptr, "fips") == 1;
}

void *open_sodium(std::string &why) {
    const std::string folder = sys::folder_of_this_code();
    // Without a folder, Linux searches the program's run path. Other systems would search the current folder.
    if (!folder.empty() || sys::kIsLinux) return sys::load_library(folder + kSodiumFile, why);
    why = "the folder of PCCL's library is not known";
    return nullptr;
}

template <typename Function> bool find_in_sodium(void *library, const char *name, Function *&function) {
    function = reinterpret_cast<Function *>(sys::function_of(library, name));
    return function != nullptr;
}

/// Returns the reason of a failure, or "".
std::string load_sodium(Sodium &functions) {
    std::string why;
    void *const library = open_sodium(why);
    if (library == nullptr) {
        return "libsodium cannot be loaded: " + why + ". Build PCCL with libsodium (docs/start/install.md), and keep " +
               kSodiumFile + " in the folder of PCCL's library";
    }
    int (*initialize)() = nullptr;
    // libsodium has this cipher under the conditions under which AEGIS uses AES instructions, both when compiled and at run time.
    int (*has_aes_gcm)() = nullptr;
    const bool is_complete = find_in_sodium(library, "sodium_init", initialize) &&
                             find_in_sodium(library, "crypto_aead_aes256gcm_is_available", has_aes_gcm) &&
                             find_in_sodium(library, "crypto_aead_aegis128l_encrypt_detached", functions.encrypt) &&
                             find_in_sodium(library, "crypto_aead_aegis128l_decrypt_detached", functions.decrypt);
    if (!is_complete) return std::string(kSodiumFile) + " lacks AEGIS-128L. Install the file that was built with this PCCL";
    if (initialize() < 0) return "libsodium cannot be initialized";
    if (has_aes_gcm() != 1) return "this processor lacks the AES instructions that libsodium uses";
    return "";
}

const LoadedSodium &loaded_sodium() {
    static const auto *const loaded = [] {
        auto *const made = new LoadedSodium;  // never destroyed: threads may use it while the process ends
        made->why_not = load_sodium(made->functions);
        return made;
    }();
    return *loaded;
}

}  // namespace

const Sodium *sodium() { return loaded_sodium().why_not.empty() ? &loaded_sodium().functions : nullptr; }

std::string why_no_sodium() { return loaded_sodium().why_not; }

std::string why_no_aegis() {
    return fips_is_in_force() ? "OpenSSL's FIPS provider is in force, and FIPS 140 does not approve AEGIS-128L" : why_no_sodium();
}

}  // namespace pccl::tls
