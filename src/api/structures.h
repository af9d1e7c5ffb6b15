// The structures of pccl.h that grow (base/structures.h): their names, sizes and defaults.
#pragma once

#include <cstddef>

#include <pccl/pccl.h>

#include "api/arguments.h"
#include "api/state.h"
#include "base/structures.h"

namespace pccl {

// `end_in_2_0_0` is the end of the last field in release 2.0.0.

template <> struct Growing<pcclCommConfig_t> {
    static constexpr const char *name = "pcclCommConfig_t", *init = "pcclCommConfigInit";
    static constexpr std::size_t least = offsetof(pcclCommConfig_t, peer_group);
    static constexpr std::size_t end_in_2_0_0 = offsetof(pcclCommConfig_t, site) + sizeof(pcclCommConfig_t::site);
    static void set_defaults(pcclCommConfig_t &) {}
};

template <> struct Growing<pcclMasterConfig_t> {
    static constexpr const char *name = "pcclMasterConfig_t", *init = "pcclMasterConfigInit";
    static constexpr std::size_t least = offsetof(pcclMasterConfig_t, heartbeat_timeout_ms);
    static constexpr std::size_t end_in_2_0_0 =
        offsetof(pcclMasterConfig_t, journal_context) + sizeof(pcclMasterConfig_t::journal_context);
    static void set_defaults(pcclMasterConfig_t &);
};

template <> struct Growing<pcclReduceOptions_t> {
    static constexpr const char *name = "pcclReduceOptions_t", *init = "pcclReduceOptionsInit";
    static constexpr std::size_t least = offsetof(pcclReduceOptions_t, quantization_block);
    static constexpr std::size_t end_in_2_0_0 =
        offsetof(pcclReduceOptions_t, next_residual) + sizeof(pcclReduceOptions_t::next_residual);
    static void set_defaults(pcclReduceOptions_t &options) { options.factor = options.error_feedback_decay = 1; }
};

template <> struct Growing<pcclReduceReport_t> {
    static constexpr const char *name = "pcclReduceReport_t", *init = "pcclReduceReportInit";
    static constexpr std::size_t least = offsetof(pcclReduceReport_t, tx_bytes);
    static constexpr std::size_t end_in_2_0_0 =
        offsetof(pcclReduceReport_t, device_copy_bytes) + sizeof(pcclReduceReport_t::device_copy_bytes);
    static void set_defaults(pcclReduceReport_t &) {}
};

namespace api {

/// The release of the library.
inline std::string version_text() {
    return std::to_string(PCCL_VERSION_MAJOR) + "." + std::to_string(PCCL_VERSION_MINOR) + "." +
           std::to_string(PCCL_VERSION_PATCH);
}

/// Returns `sizeof` in release 2.0.0. Programs that call an Init function without a size have at least this size.
template <class T> constexpr std::size_t size_in_2_0_0() {
    constexpr std::size_t size = (Growing<T>::end_in_2_0_0 + alignof(T) - 1) / alignof(T) * alignof(T);
    constexpr int version = PCCL_VERSION_MAJOR * 10000 + PCCL_VERSION_MINOR * 100 + PCCL_VERSION_PATCH;
    static_assert(size == sizeof(T) || (size < sizeof(T) && version > 20000),
                  "the structure has grown before 2.0.0 was out: name its last field in end_in_2_0_0");
    return size;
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
