// What a program tells its trainer about the place where it saves.
#pragma once

#include <cstdint>

namespace pccl::train {

/// The facts about the program's checkpoint directory that the trainer needs.
struct DirectoryFacts {
    /// The run id of the checkpoints in the directory.
    std::uint32_t lineage = 0;
    /// A hash of the program's data set or experiment; see StateClaim::saved_data.
    std::uint64_t data = 0;
    /// The bytes of checkpoints that have been uploaded.
    std::uint64_t uploaded = 0;
    /// The part of the traffic limit that the uploads of checkpoints use.
    double bytes_per_s = 0.0;
    /// A hash of the settings and the data of a program with autosaves, or 0.
    std::uint64_t experiment = 0;
    /// Whether the program is known to begin a new run on purpose if the same experiment has finished already.
    bool repeats = false;
};

}  // namespace pccl::train
