// After a synchronization, each newcomer gets a data stream of its own, and the record of a peer that had the run's state.
// program.h explains both terms.
//
// Guarantee: no two members have one stream. A member keeps its stream, and a checkpoint's stream goes to the first peer that
// brings it. If the source of the record is lost, the next one sends its own. Runs on the trainer's thread.
#pragma once

#include <atomic>
#include <cstdint>
#include <span>

#include "train/program/program.h"
#include "train/run/collectives.h"

namespace pccl::train {

/// The facts that each peer sends all others after a synchronization, from which they assign data streams and choose a record.
struct Card {
    enum class Role : std::uint64_t {
        /// The peer has just joined, and has received the run's step from others.
        follows,
        /// The peer has just joined with a state that was at the run's step already.
        brings,
        member
    };
    static constexpr std::uint64_t kNoStream = UINT64_MAX;

    std::uint64_t peer = 0;
    Role role = Role::follows;
    /// It is 1 if the peer's program has a record and is in a call, so that the peer can send the record.
    std::uint64_t can_send = 0;
    std::uint64_t stream = kNoStream;
    /// It is 1 if the peer has been a member with `stream` before.
    std::uint64_t has_used_stream = 0;
    /// The peer's inner step after the synchronization.
    std::uint64_t step = 0;
};

/// Returns the peer that sends its record to the others, or 0 if none can or a peer is alone. `cards` are sorted by peer id.
/// Pure.
std::uint64_t source_of_record(std::span<const Card> cards);
/// Returns the data stream that `peer` gets, which differs from those of all other peers in `cards`. Pure.
std::uint64_t stream_of(std::span<const Card> cards, std::uint64_t peer);

/// Exchanges the members' cards, and gives `out` this peer's data stream and the run's record. All members call this, with the
/// number of members that they have counted last. Blocks. `out` has a stream after a failure too.
Status introduce(Collectives &collectives, const std::atomic<bool> &interrupted, std::size_t members, const Card &own,
                 const ProgramHooks &program, Introduction &out);

}  // namespace pccl::train
