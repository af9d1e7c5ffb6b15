// See sealed.h.
#include "ha/sealed.h"

#include <memory>
#include <stdexcept>

#include <openssl/evp.h>
#include <openssl/rand.h>

#include "tls/private_file.h"
#include "tls/secrets.h"

namespace pccl::tools {
namespace {

constexpr std::size_t kNonce = 12, kTag = 16;  ///< bytes before the ciphertext
constexpr std::size_t kLeast = 32, kMost = 4096;

struct Free {
    void operator()(EVP_CIPHER_CTX *context) const { EVP_CIPHER_CTX_free(context); }
};
using Cipher = std::unique_ptr<EVP_CIPHER_CTX, Free>;

unsigned char *bytes(std::string &text) { return reinterpret_cast<unsigned char *>(text.data()); }
const unsigned char *bytes(std::string_view text) { return reinterpret_cast<const unsigned char *>(text.data()); }
int length(std::string_view text) { return static_cast<int>(text.size()); }

}  // namespace

Result<std::string> read_secret_file(const std::string &file, const std::string &option) {
    auto content = tls::read_private_file(file, kMost);
    if (!content) return content.error();
    if (!*content)
        return Error{pcclInvalidArgument, "the file of " + option + " does not exist. The option takes the name of a file"};
    if ((*content)->starts_with("\uFEFF")) return (*content)->substr(3);
    return std::move(**content);
}

Result<std::vector<SharedKey>> read_shared_keys(const std::string &file) {
    constexpr const char *kMake = ". Make it with `openssl rand -hex 32`, and copy it to each machine", *kSpace = " \t\r\n";
    const auto content = read_secret_file(file, "--ha-key");
    if (!content) return Error{content.error().code, content.error().what + kMake};
    if (content->size() < kLeast)
        return Error{pcclInvalidArgument, file + " has fewer than " + std::to_string(kLeast) + " characters" + kMake};
    std::string bare = content->substr(0, content->find_last_not_of(kSpace) + 1);
    bare.erase(0, bare.find_first_not_of(kSpace));
    return std::vector{tls::sha256(bare + "\n"), tls::sha256(*content), tls::sha256(bare), tls::sha256(bare + "\r\n"),
                       tls::sha256("\uFEFF" + *content)};
}

std::string seal(const SharedKey &key, std::string_view name, std::string_view text) {
    std::string out(kNonce + kTag + text.size(), '\0');
    const Cipher cipher(EVP_CIPHER_CTX_new());
    int written = 0;
    const bool done = cipher && RAND_bytes(bytes(out), kNonce) == 1 &&
                      EVP_EncryptInit_ex(cipher.get(), EVP_aes_256_gcm(), nullptr, key.data(), bytes(out)) == 1 &&
                      EVP_EncryptUpdate(cipher.get(), nullptr, &written, bytes(name), length(name)) == 1 &&
                      EVP_EncryptUpdate(cipher.get(), bytes(out) + kNonce + kTag, &written, bytes(text), length(text)) == 1 &&
                      EVP_EncryptFinal_ex(cipher.get(), bytes(out) + out.size(), &written) == 1 &&
                      EVP_CIPHER_CTX_ctrl(cipher.get(), EVP_CTRL_GCM_GET_TAG, kTag, bytes(out) + kNonce) == 1;
    if (!done) throw std::runtime_error("OpenSSL cannot encrypt");
    return out;
}

std::optional<std::string> open_sealed(const SharedKey &key, std::string_view name, std::string_view sealed) {
    if (sealed.size() < kNonce + kTag) return std::nullopt;
    std::string tag(sealed.substr(kNonce, kTag)), out(sealed.size() - kNonce - kTag, '\0');
    const std::string_view text = sealed.substr(kNonce + kTag);
    const Cipher cipher(EVP_CIPHER_CTX_new());
    int written = 0;
    const bool done = cipher && EVP_DecryptInit_ex(cipher.get(), EVP_aes_256_gcm(), nullptr, key.data(), bytes(sealed)) == 1 &&
                      EVP_DecryptUpdate(cipher.get(), nullptr, &written, bytes(name), length(name)) == 1 &&
                      EVP_DecryptUpdate(cipher.get(), bytes(out), &written, bytes(text), length(text)) == 1 &&
                      EVP_CIPHER_CTX_ctrl(cipher.get(), EVP_CTRL_GCM_SET_TAG, kTag, bytes(tag)) == 1 &&
                      EVP_DecryptFinal_ex(cipher.get(), bytes(out) + out.size(), &written) == 1;
    return done ? std::optional(std::move(out)) : std::nullopt;
}

}  // namespace pccl::tools
