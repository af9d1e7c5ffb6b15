// Initialization, last errors and the functions of the C interface that need no handle.
#include "api/state.h"

#include <atomic>
#include <cstdlib>
#include <string_view>

#include <pccl/pccl.h>

#include "base/arguments.h"
#include "base/assert.h"
#include "base/variables.h"
#include "system/descriptors.h"
#include "system/process.h"

namespace pccl::api {
namespace {

std::atomic<bool> initialized_flag{false};

}  // namespace

bool initialized() { return initialized_flag.load(std::memory_order_acquire); }

pcclResult_t fail_not_initialized() noexcept {
    return guarded([] { return fail(pcclNotInitialized, pcclGetErrorString(pcclNotInitialized)); });
}

}  // namespace pccl::api

using namespace pccl::api;

pcclResult_t pcclInit() {
    if (!initialized()) {
        pccl::reserve_standard_descriptors();
        if (pccl::sys::getenv("PCCL_ASSERTIONS"))
            pccl::abort_on_broken_invariants(pccl::word_variable("PCCL_ASSERTIONS") == "abort");
    }
    initialized_flag.store(true, std::memory_order_release);
    return succeed();
}

pcclResult_t pcclGetBuildInfo(pcclBuildInfo_t *info) {
    return guarded([&] {
        if (!info) return fail(pcclInvalidArgument, "pcclGetBuildInfo: info is NULL");
#if defined(PCCL_HAS_CUDA)
        info->has_cuda_support = true;
#else
        info->has_cuda_support = false;
#endif
        return succeed();
    });
}

pcclResult_t pcclGetVersion(int *version_out) {
    return guarded([&] {
        if (!version_out) return fail(pcclInvalidArgument, "pcclGetVersion: version_out is NULL");
        *version_out = 10000 * PCCL_VERSION_MAJOR + 100 * PCCL_VERSION_MINOR + PCCL_VERSION_PATCH;
        return succeed();
    });
}

const char *pcclGetErrorString(pcclResult_t result) {
#define PCCL_STATUS_PHRASE(name, value, phrase)                                                                                  \
    case name: return phrase;
    switch (pccl::raw_number(result)) {
        PCCL_STATUS_TABLE(PCCL_STATUS_PHRASE)
    default: break;
    }
#undef PCCL_STATUS_PHRASE
    return "unknown status code";
}

const char *pcclGetLastError() { return pccl::last_error(); }
