// Sends one request to a master, as a client that does not join: for the status of the run, or to change it.
#pragma once

#include <string>
#include <vector>

#include "base/address.h"
#include "base/result.h"
#include "peer/link/options.h"
#include "wire/messages.h"

namespace pccl::peer {

/// `message`: a StatusRequest or a RunCommand. Tries the addresses in turn and blocks for at most `timeout` at each. Any thread.
/// Returns the text of the answer. Error: pcclMasterConnectionFailed if no master answers or it refuses this client; otherwise
/// the reason why the master did not do it.
Result<std::string> ask_master(const std::vector<HostPort> &masters, const Security &security, const wire::ToMaster &message,
                               Duration timeout);

}  // namespace pccl::peer
