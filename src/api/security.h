// The security settings of communicators and masters: from their configuration and from the environment.
#pragma once

#include <string>
#include <vector>

#include <pccl/pccl.h>

#include "base/address.h"
#include "base/result.h"
#include "master/admission.h"
#include "peer/link/options.h"

namespace pccl::api {

/// Where the master is, and how to join it.
struct Target {
    std::vector<HostPort> masters;
    peer::Security security;
};

/// Reads `master_address`, the security fields, PCCL_MASTER, PCCL_MASTER_FILE and PCCL_INSECURE. Error: pcclInvalidArgument. No
/// error text contains a secret.
Result<Target> target_of(const pcclCommConfig_t &config);
Result<master::Security> security_of(const pcclMasterConfig_t &config);
/// PCCL_INSECURE=1 is set.
bool insecure_environment();

}  // namespace pccl::api
