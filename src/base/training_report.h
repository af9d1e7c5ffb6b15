// A trainer as the status of the run shows it. The trainer fills it, and wire::PeerReport carries it to the master.
//
// Moments are microseconds of the sender's steady clock. The report has that clock's reading, so ages survive a restart of the
// master. No agreement of the protocol depends on it.
#pragma once

#include <cstdint>
#include <string>

namespace pccl {

struct TrainingReport {
    enum class Phase : std::uint8_t { none, joining, training, finished };
    /// Why an average does not contain all of a peer's contribution.
    enum class Flaw : std::uint8_t { none, not_finite, outlier };
    enum class Checkpoint : std::uint8_t { none, loaded, saved };
    /// Sums over the last rounds.
    struct Window {
        std::uint64_t time_us = 0, waited_us = 0, own_steps = 0, inner_steps = 0, outer_steps = 0, sent_bytes = 0;

        friend bool operator==(const Window &, const Window &) = default;
    };

    Phase phase = Phase::none;
    Flaw flaw = Flaw::none;  ///< of its last round
    Checkpoint checkpoint = Checkpoint::none;
    std::uint32_t lineage = 0, fragments = 0;
    std::uint64_t outer_steps = 0, inner_steps = 0;
    std::uint64_t total_steps = 0;  ///< 0: not known
    std::uint64_t checkpoint_step = 0;
    std::uint64_t rounds_left_out = 0;
    std::uint64_t void_averages = 0;     ///< since the last outer step; they were not finite
    std::uint64_t longest_pause_us = 0;  ///< between two steps of the program; 0: it has made none
    std::uint64_t now_us = 0, step_at_us = 0, outer_step_at_us = 0;
    std::uint64_t flaw_at_us = 0;  ///< when the flaw came in a second round in a row, or 0
    std::uint64_t checkpoint_at_us = 0;
    Window window;
    bool has_directory = false;         ///< the library saves its checkpoints; otherwise its program may
    std::uint64_t order_seen = 0;       ///< the RunOrder::number that it has last passed to its program
    std::uint64_t order_saved = 0;      ///< the number of the last order after which a save has ended, with or without success
    std::uint64_t epoch_samples = 0;    ///< unless it is 0, the run shares its epochs, and its inner steps count samples
    std::string save_failure{};         ///< why its last save has failed; "": it has not
    bool cannot_help = false;           ///< it is far slower than the fastest member
    std::string plan{}, plan_reason{};  ///< of AutoDiLoCo, for people
    std::uint64_t uploaded = 0;         ///< bytes of its checkpoints, to a store in the network

    std::uint64_t round() const { return fragments > 1 ? outer_steps / fragments : outer_steps; }
    friend bool operator==(const TrainingReport &, const TrainingReport &) = default;
};

}  // namespace pccl
