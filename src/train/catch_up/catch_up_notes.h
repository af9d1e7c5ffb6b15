// Catching up: a newcomer fetches the state from members that continue to train. This file has the terms and the notes.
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

constexpr std::uint64_t kNoMark = UINT64_MAX, kNoPiece = UINT64_MAX, kNoFragment = UINT64_MAX;
/// In place of a piece: the answer has the bytes that follow the request. See link_echo.h.
constexpr std::uint64_t kEcho = UINT64_MAX - 1;

/// The facts of AutoDiLoCo's plan that newcomers need. 0: not known.
struct MembersNews {
    std::uint32_t members = 0;
    std::uint32_t drops_momentum = 0;  ///< 1: the momentum of each piece counts as zero, as it will be at the admission
    float least_bytes_per_s = 0.0F;    ///< Plan::least_link()
    float average_s = 0.0F;            ///< Plan::settled_average_s()
};

struct CatchUpAsk {
    enum Phase : std::uint64_t {
        fetching,  ///< it has never been current
        ready,     ///< the members may admit it whenever it is current
        stopped,   ///< it fetches no more, and the members must not wait for it
        measuring  ///< it may be too slow to help, and the members make no room for it
    };
    std::uint64_t schema = 0;        ///< a hash of the names and sizes of the state; a member with another one does not serve
    std::uint64_t piece = kNoPiece;  ///< kNoPiece asks for the member's mark only
    std::uint64_t checksum = 0;      ///< of the newcomer's content of the piece
    std::uint64_t mark = kNoMark;    ///< of that content, if it is known
    std::uint64_t current_at = kNoMark;
    std::uint64_t phase = fetching;
    std::uint64_t bytes_per_s = 0;  ///< of its link, by an echo; 0: not known
};

struct CatchUpAnswer {
    enum Kind : std::uint64_t {
        busy,   ///< an average is in flight, or the state is changing: ask again later
        same,   ///< the newcomer has the content of the piece
        whole,  ///< the piece follows: its parameters, then its momentum unless that is zero
        step,   ///< the piece's part of an average follows (StoredAverage::encode)
        stock   ///< another newcomer answers kNoPiece; PieceChoice::stock() follows
    };
    std::uint64_t piece = kNoPiece;
    std::uint64_t kind = busy;
    std::uint64_t mark = 0;
    std::uint64_t changed = kNoFragment;      ///< the only fragment in which this mark differs from the one before
    std::uint64_t average_bytes = 0;          ///< the size of that fragment's average
    std::uint64_t checksum = 0;               ///< step: of the piece afterwards
    std::uint64_t factors = 0;                ///< step: OuterRule::pack()
    std::uint64_t lineage = 0, founding = 0;  ///< of the state, as in Lineage
    std::uint64_t averages_per_s = 0;         ///< bytes of the member's last averages per second; 0: not known
    std::uint64_t asker = 0;  ///< the receiver's number, which it does not know before its admission; 0 from a newcomer
    MembersNews news{};
};

}  // namespace pccl::train
