// The checkpoints of one trainer. It writes and reads them wherever the outer state is, and keeps a loaded one until the first
// join has ended. The trainer's thread calls everything.
#pragma once

#include <cstdint>
#include <functional>
#include <optional>
#include <string>
#include <vector>

#include "train/checkpoint/snapshot.h"
#include "train/state/outer_state.h"

namespace pccl::train {

/// Saves the outer state of one trainer to files or snapshots, and loads it from them.
class Checkpoints {
public:
    /// Identifies the run and the revision from which a loaded state comes; see LoadedFile.
    struct Origin {
        std::uint64_t revision = 0;
        /// The record of the run, without its name and step.
        RunRecord record;
        bool is_named = false;
    };

    /// The arguments must outlive this object. `place` says whether `state` is in host memory or on which device.
    Checkpoints(const pcclTrainerConfig_t &config, const std::vector<Parameter> &parameters, const Layout &layout,
                const device::Place &place, OuterState &state)
        : config_(config), parameters_(parameters), layout_(layout), place_(place), state_(state) {}

    /// Adds the settings and the program's parameters to the parts of an exact checkpoint.
    Status complete(OwnState &own) const;
    /// Writes a checkpoint file. `whole` is the outer state or a copy of it. With `own`, this peer's private state, the
    /// checkpoint is exact.
    Status write(const std::string &path, const OuterState &whole, std::uint64_t revision, const RunRecord &record,
                 const OwnState *own) const;
    /// Replaces the outer state. `fits` checks the parts of an exact checkpoint.
    Result<Origin> load(const std::string &path, const std::function<bool(const OwnState &)> &fits);
    Result<Origin> load(const Snapshot &from, const std::function<bool(const OwnState &)> &fits);
    /// Copies the content of a checkpoint, as write() would save it, to the memory that `room` provides. With OwnState::reading,
    /// it leaves the outer parameters and the momentum to the result.
    Result<SnapshotRest> copy_to(const SnapshotRoom &room, const OuterState &whole, const Origin &origin, OwnState own) const;
    /// Gives the program the parameters of an exact checkpoint.
    Status publish(const OwnState &own) const;

    bool is_loaded() const { return loaded_.has_value(); }
    /// Returns this peer's private state from the loaded checkpoint if that is exact, and otherwise NULL.
    const OwnState *exact() const { return exact_ ? &*exact_ : nullptr; }
    bool can_reload() const { return loaded_ && loaded_->is_unchanged(); }
    /// Reads the loaded file into the outer state again. Returns false if that is not possible.
    bool reload() { return loaded_ && can_reload() && read(loaded_->read_again); }
    /// Records that the state now has another layout than the loaded file, which therefore cannot be read again.
    void outgrow();
    /// Preserves the loaded file under another name, after the run's state has replaced its content, which had `outer_steps`
    /// outer steps. Returns a sentence for the log.
    std::string keep_displaced(std::uint64_t outer_steps);
    /// Preserves the file that is now at the loaded path under another name, after another run has replaced the one that
    /// continued from it.
    void keep_superseded(std::uint32_t lineage, std::uint64_t outer_steps);
    /// Releases the loaded checkpoint when the first join has ended. Returns this peer's private state if the checkpoint was
    /// exact.
    std::optional<OwnState> forget();

private:
    Status open_on_host(OuterState &host) const;
    Status read(const std::function<Status(OuterState &)> &into);
    std::string signature() const;
    Status drop_parts_of_other_settings(OwnState &own) const;

    const pcclTrainerConfig_t &config_;
    const std::vector<Parameter> &parameters_;
    const Layout &layout_;
    const device::Place &place_;
    OuterState &state_;
    std::optional<LoadedFile> loaded_;
    std::optional<OwnState> exact_;
    std::string loaded_path_;
    /// The path of a file whose state was replaced and that could not be copied. write() refuses to overwrite it.
    std::string unkept_;
};

}  // namespace pccl::train
