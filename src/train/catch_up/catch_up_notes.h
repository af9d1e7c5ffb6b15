// Catching up: a newcomer fetches the state from members that continue to train. This file has the terms and the messages.
//
// The state is divided into *pieces*. The outer step works element by element, so a piece and the average of its elements give
// the next version of that piece. The *mark* counts the averages that a member's state contains, including those that have
// arrived and will be applied later. A newcomer (state_follower.h) asks several members (state_source.h) for pieces, and for the
// averages of the pieces that it holds. It is *current* when all its pieces have the members' mark.
//
// Newcomers also serve each other the pieces that they have (piece_choice.h).
//
// A newcomer fetches only a state that may replace its own (base/join_rule.h).
//
// No result depends on this. After its admission the newcomer takes part in an ordinary synchronization, which compares hashes
// and sends whatever differs.
#pragma once

#include <cstdint>

namespace pccl::train {

constexpr std::uint64_t kNoMark = UINT64_MAX;
constexpr std::uint64_t kNoPiece = UINT64_MAX;
constexpr std::uint64_t kNoFragment = UINT64_MAX;
/// The piece number that requests an echo: the answer repeats the bytes that follow the request. See link_echo.h.
constexpr std::uint64_t kEcho = UINT64_MAX - 1;

/// The facts of AutoDiLoCo's plan that members send to newcomers. A value of 0 means that it is not known.
struct MembersNews {
    std::uint32_t members = 0;
    /// It is 1 if the outer momentum of each piece counts as zero, as it will be at the admission.
    std::uint32_t drops_momentum = 0;
    /// The least bandwidth with which a newcomer helps the run; see Plan::least_link().
    float least_bytes_per_s = 0.0F;
    /// The time of an undisturbed average with 4 bits; see Plan::settled_average_s().
    float average_s = 0.0F;
};

/// A newcomer's request for one piece of the state, or for a member's mark (the version number of its state).
struct CatchUpAsk {
    enum Phase : std::uint64_t {
        /// The newcomer has never had all pieces in the members' version.
        fetching,
        /// The members may admit the newcomer whenever it has all pieces in their version.
        ready,
        /// The newcomer fetches no more, and the members must not wait for it.
        stopped,
        /// The newcomer may be too slow to help, so the members do not pause their averages for it.
        measuring
    };
    /// A hash of the names and sizes in the state. A member with another hash does not serve the newcomer.
    std::uint64_t schema = 0;
    /// The index of the requested piece. kNoPiece asks only for the member's mark.
    std::uint64_t piece = kNoPiece;
    /// The checksum of the newcomer's present content of the piece.
    std::uint64_t checksum = 0;
    /// The mark (version) of the newcomer's present content of the piece, if it is known.
    std::uint64_t mark = kNoMark;
    /// The last mark at which the newcomer had all pieces.
    std::uint64_t current_at = kNoMark;
    std::uint64_t phase = fetching;
    /// The bandwidth of the newcomer's link as an echo has measured it, or 0 if it is not known.
    std::uint64_t bytes_per_s = 0;
};

/// The header of the answer to a CatchUpAsk. Its `kind` says which bytes follow.
struct CatchUpAnswer {
    enum Kind : std::uint64_t {
        /// An average is in flight or the state is changing, so the newcomer must ask again later.
        busy,
        /// The newcomer has the content of the piece already.
        same,
        /// The piece follows: its parameters, and then its momentum unless that is zero.
        whole,
        /// The piece's part of an average follows (StoredAverage::encode), with which the newcomer updates its copy.
        step,
        /// Another newcomer answers a request for kNoPiece. The states of its pieces follow (PieceChoice::stock).
        stock
    };
    std::uint64_t piece = kNoPiece;
    std::uint64_t kind = busy;
    std::uint64_t mark = 0;
    /// The only fragment in which the state with this mark differs from the one before.
    std::uint64_t changed = kNoFragment;
    /// The size of the average of the fragment `changed`.
    std::uint64_t average_bytes = 0;
    /// The checksum that the piece must have after the newcomer has stored it or made its outer step.
    std::uint64_t checksum = 0;
    /// In an answer of the kind `step`, the factors of the outer step, as OuterRule::pack() encodes them.
    std::uint64_t factors = 0;
    /// The run id of the state (Lineage::id).
    std::uint64_t lineage = 0;
    /// Tells apart the starts of runs with that id (Lineage::founding).
    std::uint64_t founding = 0;
    /// The bytes per second of the member's last averages, or 0 if that is not known.
    std::uint64_t averages_per_s = 0;
    /// The peer id of the newcomer that has asked, which does not know it before its admission. It is 0 in an answer from another
    /// newcomer.
    std::uint64_t asker = 0;
    MembersNews news{};
};

}  // namespace pccl::train
