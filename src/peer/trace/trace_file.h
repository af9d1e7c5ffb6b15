// Writes a trace as a file that https://ui.perfetto.dev opens, and that `pccl-trace merge` joins with those of other peers.
//
// The format is the JSON of Chrome's trace viewer. docs/internals/formats.md describes what this library adds.
#pragma once

#include <cstdint>
#include <optional>
#include <string>

#include "base/ids.h"
#include "base/result.h"
#include "peer/trace/flight_recorder.h"
#include "protocol/clock_offset.h"

namespace pccl::peer {

struct TraceOrigin {
    std::uint64_t run = 0;  ///< a checksum of the run's id
    PeerId peer;
    std::string name, host, version;
    std::string reason;  ///< why the trace was written
    std::optional<protocol::ClockOffset::Estimate> clock;
};

std::string trace_text(const Trace &trace, const TraceOrigin &origin);
/// Creates the folder of `path` if necessary. Only this user can read the file. Any thread.
Status write_trace_file(const std::string &path, const Trace &trace, const TraceOrigin &origin);

}  // namespace pccl::peer
