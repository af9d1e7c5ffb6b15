// The status of the run as text: JSON for programs and the status page, and metrics for Prometheus.
//
// docs/reference/metrics.md has the fields; fields are added, and not renamed or removed. Text of peers is data: invalid UTF-8
// is replaced, and readers must not treat it as markup.
#pragma once

#include <string>
#include <vector>

#include "master/status_board.h"

namespace pccl::master {

/// Facts about the master that its protocol does not know.
struct MasterFacts {
    std::string version;
    double started_at = 0, now = 0;  ///< seconds since 1970
};

std::string status_json(const protocol::RunStatus &status, const MasterFacts &facts);
std::string events_json(const std::vector<TimelineEvent> &events);
std::string samples_json(const SampleHistory &samples);
/// Prometheus text format 0.0.4.
std::string metrics_text(const protocol::RunStatus &status, const MasterFacts &facts);

}  // namespace pccl::master
