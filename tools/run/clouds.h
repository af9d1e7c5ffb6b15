// The notices with which clouds announce that they take a spot machine back. Another cloud is a function and a row in clouds.cc.
#pragma once

#include <string>
#include <string_view>

namespace pccl::tools {

bool is_cloud(std::string_view name);

/// Asks the cloud's metadata service, never through a proxy. METADATA_URL replaces its address. Blocks for a few seconds at most.
/// Throws std::runtime_error if the service does not answer as it should.
bool cloud_gives_notice(std::string_view name);

}  // namespace pccl::tools
