// The calls of libraries.h that every system with dlopen() has.
#include "system/libraries.h"

#include <filesystem>

#include <dlfcn.h>
#ifdef __linux__
#include <sys/auxv.h>
#endif

namespace pccl::sys {

namespace {

bool is_in_program([[maybe_unused]] const void *code) {
#ifdef __linux__
    Dl_info own;
    Dl_info program;
    // NOLINTNEXTLINE(performance-no-int-to-ptr): the system gives the address as a number.
    const auto *const headers = reinterpret_cast<const void *>(getauxval(AT_PHDR));
    return dladdr(code, &own) == 0 || dladdr(headers, &program) == 0 || own.dli_fbase == program.dli_fbase;
#else
    return false;
#endif
}

std::string find_folder_of_this_code() {
    const auto *const code = reinterpret_cast<const void *>(&find_folder_of_this_code);
    if (is_in_program(code)) return "";
    std::error_code unknown;
    return std::filesystem::absolute(file_of_code(code), unknown).remove_filename();
}

/// The system keeps a library's path as it was given, so a relative one is resolved before the program can change its folder.
[[gnu::constructor]] void remember_folder_of_this_code() { folder_of_this_code(); }

}  // namespace

void *load_library(const std::string &name, std::string &why) {
    void *const library = dlopen(name.c_str(), RTLD_NOW | RTLD_LOCAL);
    why = library ? "" : dlerror();
    return library;
}

void *function_of(void *library, const char *name) { return dlsym(library, name); }

std::string file_of_code(const void *function) {
    Dl_info info;
    return dladdr(function, &info) != 0 && info.dli_fname != nullptr ? info.dli_fname : "";
}

std::string folder_of_this_code() {
    static const auto *const folder = new std::string(find_folder_of_this_code());  // Threads may ask while the process ends.
    return *folder;
}

}  // namespace pccl::sys
