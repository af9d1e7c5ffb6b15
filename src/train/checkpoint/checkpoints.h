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

class Checkpoints {
public:
    /// Where a loaded state comes from, as in LoadedFile.
    struct Origin {
        std::uint64_t revision = 0;
        RunRecord record;  ///< without name and step
        bool is_named = false;
    };

    /// The arguments must outlive it. `place` is that of `state`.
    Checkpoints(const pcclTrainerConfig_t &config, const std::vector<Parameter> &parameters, const Layout &layout,
                const device::Place &place, OuterState &state)
        : config_(config), parameters_(parameters), layout_(layout), place_(place), state_(state) {}

    /// Adds the settings and the program's parameters to the parts of an exact checkpoint.
    Status complete(OwnState &own) const;
    /// `whole` is the outer state or a copy of it. With `own` the checkpoint is exact.
    Status write(const std::string &path, const OuterState &whole, std::uint64_t revision, const RunRecord &record,
                 const OwnState *own) const;
    /// Replaces the outer state. `fits` checks the parts of an exact checkpoint.
    Result<Origin> load(const std::string &path, const std::function<bool(const OwnState &)> &fits);
    Result<Origin> load(const Snapshot &from, const std::function<bool(const OwnState &)> &fits);
    /// As write(), to a snapshot.
    Status copy_to(const SnapshotRoom &room, const OuterState &whole, const Origin &origin, OwnState own) const;
    /// Gives the program the parameters of an exact checkpoint.
    Status publish(const OwnState &own) const;

    bool is_loaded() const { return loaded_.has_value(); }
    /// The rest of the loaded checkpoint if it is exact; or NULL.
    const OwnState *exact() const { return exact_ ? &*exact_ : nullptr; }
    bool can_reload() const { return loaded_ && loaded_->is_unchanged(); }
    /// Reads the loaded file into the outer state again. False: that is not possible.
    bool reload() { return loaded_ && can_reload() && read(loaded_->read_again); }
    /// The state has another layout than the loaded file from now on.
    void outgrow();
    /// The run's state has displaced the loaded one, which had this outer step. Keeps its file, and returns words for the log.
    std::string keep_displaced(std::uint64_t outer_steps);
    /// Another run has displaced the one that continued from the loaded file. Keeps the file that is at its place now.
    void keep_superseded(std::uint32_t lineage, std::uint64_t outer_steps);
    /// The first join has ended. Returns the rest of an exact checkpoint.
    std::optional<OwnState> forget();

private:
    Status open_on_host(OuterState &host) const;
    Status read(const std::function<Status(OuterState &)> &into);
    std::string signature() const;
    void drop_parts_of_other_settings(OwnState &own) const;

    const pcclTrainerConfig_t &config_;
    const std::vector<Parameter> &parameters_;
    const Layout &layout_;
    const device::Place &place_;
    OuterState &state_;
    std::optional<LoadedFile> loaded_;
    std::optional<OwnState> exact_;
    std::string loaded_path_;
    std::string unkept_;  ///< a displaced file without a copy, which must not be replaced
};

}  // namespace pccl::train
