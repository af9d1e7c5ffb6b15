// The structures of pccl.h that grow (base/structures.h): their names, sizes and defaults.
#pragma once

#include <cstddef>

#include <pccl/pccl.h>

#include "api/arguments.h"
#include "api/state.h"
#include "base/structures.h"

namespace pccl {

template <> struct Growing<pcclCommConfig_t> {
    static constexpr const char *name = "pcclCommConfig_t", *init = "pcclCommConfigInit";
    static constexpr std::size_t least = offsetof(pcclCommConfig_t, peer_group);
    static void set_defaults(pcclCommConfig_t &) {}
};

template <> struct Growing<pcclMasterConfig_t> {
    static constexpr const char *name = "pcclMasterConfig_t", *init = "pcclMasterConfigInit";
    static constexpr std::size_t least = offsetof(pcclMasterConfig_t, heartbeat_timeout_ms);
    static void set_defaults(pcclMasterConfig_t &);
};

template <> struct Growing<pcclReduceOptions_t> {
    static constexpr const char *name = "pcclReduceOptions_t", *init = "pcclReduceOptionsInit";
    static constexpr std::size_t least = offsetof(pcclReduceOptions_t, quantization_block);
    static void set_defaults(pcclReduceOptions_t &options) { options.factor = options.error_feedback_decay = 1; }
};

template <> struct Growing<pcclReduceReport_t> {
    static constexpr const char *name = "pcclReduceReport_t", *init = "pcclReduceReportInit";
    static constexpr std::size_t least = offsetof(pcclReduceReport_t, tx_bytes);
    static void set_defaults(pcclReduceReport_t &) {}
};

namespace api {

/// The release of the library.
inline std::string version_text() {
    return std::to_string(PCCL_VERSION_MAJOR) + "." + std::to_string(PCCL_VERSION_MINOR) + "." +
           std::to_string(PCCL_VERSION_PATCH);
}

/// Sets `*out`, which has room for `struct_size` bytes, to the defaults.
template <class T> pcclResult_t init(T *out, std::size_t struct_size) {
    return guarded([&] {
        T whole;
        set_fresh(whole);
        return write_defaults(whole, out, struct_size);
    });
}

}  // namespace api
}  // namespace pccl
