// The calls of libraries.h that every system with dlopen() has.
#include "system/libraries.h"

#include <dlfcn.h>

namespace pccl::sys {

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
    const std::string file = file_of_code(reinterpret_cast<const void *>(&folder_of_this_code));
    return file.substr(0, file.rfind('/') + 1);
}

}  // namespace pccl::sys
