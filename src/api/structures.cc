// Sets structures that grow to their defaults. The macros of the header pass the caller's size.
#include "api/structures.h"

#include <pccl/ports.h>

namespace pccl {

void Growing<pcclMasterConfig_t>::set_defaults(pcclMasterConfig_t &config) {
    config.listen_address = ":48148";
    static_assert(CCOIP_PROTOCOL_PORT_MASTER == 48148);
    config.heartbeat_timeout_ms = 10000;
    config.misuse_grace_ms = 10000;
    config.max_connections = 8192;
    config.recovery_window_ms = 10000;
    config.straggler_after_ms = 10000;
    config.certificate_lifetime_ms = 3600000;
}

}  // namespace pccl

using pccl::api::init;

extern "C" {

pcclResult_t pcclCommConfigInitSized(pcclCommConfig_t *config, size_t struct_size) { return init(config, struct_size); }
pcclResult_t pcclMasterConfigInitSized(pcclMasterConfig_t *config, size_t struct_size) { return init(config, struct_size); }
pcclResult_t pcclReduceOptionsInitSized(pcclReduceOptions_t *options, size_t struct_size) { return init(options, struct_size); }
pcclResult_t pcclReduceReportInitSized(pcclReduceReport_t *report, size_t struct_size) { return init(report, struct_size); }

}  // extern "C"
