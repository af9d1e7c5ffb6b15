// Preloaded into a program, this has OpenSSL append the keys of all its connections to the file that KEY_LOG names. The library
// itself has no way to reveal them.
#include <dlfcn.h>
#include <openssl/ssl.h>

#include <cstdio>
#include <cstdlib>

namespace {

void append_key(const SSL *, const char *line) {
    const char *const path = std::getenv("KEY_LOG");
    FILE *const file = path ? std::fopen(path, "ae") : nullptr;
    if (!file) std::abort();
    std::fprintf(file, "%s\n", line);
    std::fclose(file);
}

}  // namespace

extern "C" [[gnu::visibility("default")]] SSL_CTX *SSL_CTX_new(const SSL_METHOD *meth) {
    SSL_CTX *const context = reinterpret_cast<decltype(&SSL_CTX_new)>(::dlsym(RTLD_NEXT, "SSL_CTX_new"))(meth);
    if (context) SSL_CTX_set_keylog_callback(context, append_key);
    return context;
}
