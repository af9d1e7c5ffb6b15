// See libraries.h.
#include "system/libraries.h"

#include <atomic>

#include <dlfcn.h>
#include <link.h>

namespace pccl::sys {

namespace {

/// The number of objects that this process has loaded so far.
unsigned long long objects_loaded() {
    unsigned long long loaded = 0;
    dl_iterate_phdr(
        [](dl_phdr_info *info, std::size_t, void *found) {
            *static_cast<unsigned long long *>(found) = info->dlpi_adds;
            return 1;  // the first object has the number
        },
        &loaded);
    return loaded;
}

}  // namespace

/// dlopen() searches the file system for a library that is not loaded, which takes longer than a small operation. So it is called
/// only after new objects were loaded.
void *cuda_function(const char *name) {
    static std::atomic<void *> cuda{nullptr};
    static std::atomic<unsigned long long> searched{0};
    if (const unsigned long long loaded = objects_loaded(); !cuda && searched != loaded) {
        if (void *const found = dlopen("libcuda.so.1", RTLD_LAZY | RTLD_NOLOAD)) cuda = found;
        searched = loaded;
    }
    return cuda ? dlsym(cuda, name) : nullptr;
}

}  // namespace pccl::sys
