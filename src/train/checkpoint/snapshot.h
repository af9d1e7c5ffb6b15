// A snapshot: the content of a checkpoint as named parts in the caller's memory. docs/internals/formats.md lists the parts.
//
// A *dense* part has one float for each element of the parameters, in their order, without the padding of the flat state. So the
// caller can store it by tensor, and load it with other shards.
#pragma once

#include <cstddef>
#include <cstdint>
#include <functional>
#include <map>
#include <memory>
#include <span>
#include <string>
#include <vector>

#include "base/result.h"

namespace pccl::train {

/// Returns host memory to which a part of a snapshot is copied, or NULL to skip the part.
using SnapshotRoom = std::function<void *(const std::string &name, std::size_t bytes, bool is_dense)>;

/// Copies the parts that a snapshot has left for later, on any thread. The trainer's next outer step waits until this function is
/// destroyed. It is empty if the snapshot is complete.
using SnapshotRest = std::function<Status()>;

/// The parts of a checkpoint that the caller has in memory, by name.
struct Snapshot {
    using Bytes = std::span<const std::byte>;

    /// The parts with one float for each element. Each is a single span, or one span for each parameter; then an empty span means
    /// zeros.
    std::map<std::string, std::vector<Bytes>> dense;
    std::map<std::string, Bytes> opaque;
    /// Whether the opaque parts come from a process that held other shards of the model.
    bool is_resharded = false;
    /// Keeps the memory of the parts alive. The trainer holds it until it has joined.
    std::shared_ptr<void> owner;
};

/// Returns the progress of the outer model, by which a join compares states. `counters` is the snapshot's part of that name.
std::uint64_t model_step_of(std::span<const std::byte> counters);

}  // namespace pccl::train
