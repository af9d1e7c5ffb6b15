// The life of a master: when it ends by itself, whether it keeps its port, and whether it waits for a suspended group.
//
// The starter of a job's master is the rank that has started its process. The master outlives that rank, so that the other ranks
// can form a new group. It must not outlive the job.
#pragma once

#include <cstdint>

namespace pccl::protocol {

enum class Life : std::uint8_t {
    standing,   ///< It runs until it is interrupted, or until its starter ends.
    damaged,    ///< Its starter lives, and a process group has lost a rank.
    repaired,   ///< Its starter lives, and survivors have formed a group after the last loss.
    unused,     ///< It will end with its last peer, and none has come yet.
    in_use,     ///< It ends with its last peer.
    outlived,   ///< Its starter has ended, and no rank was lost. Other ranks of the job can continue.
    orphaned,   ///< Its starter has ended, and no survivors have formed a group after the last loss. The job has failed.
    inherited,  ///< Its starter has ended, but survivors have formed a group after the last loss, so the job continues.
    displaced,  ///< It was orphaned, and the master of a new job has taken its port. Its peers keep their connections.
    over,       ///< It must end.
};

enum class LifeEvent : std::uint8_t {
    has_peers,
    has_no_peers,
    first_peer_overdue,
    starter_ended,
    rank_lost,
    group_formed,
    port_wanted,  ///< The master of a new job on this host asks for the port.
};

constexpr Life next_life(Life life, LifeEvent event) {
    using enum Life;
    switch (event) {
    case LifeEvent::has_peers: return life == unused ? in_use : life;
    case LifeEvent::has_no_peers:
        return life == in_use || life == outlived || life == orphaned || life == inherited || life == displaced ? over : life;
    case LifeEvent::first_peer_overdue: return life == unused ? over : life;
    case LifeEvent::starter_ended:
        if (life == standing) return outlived;
        if (life == damaged) return orphaned;
        return life == repaired ? inherited : life;
    case LifeEvent::rank_lost:
        if (life == standing || life == repaired) return damaged;
        return life == outlived || life == inherited ? orphaned : life;
    case LifeEvent::group_formed:
        if (life == damaged) return repaired;
        return life == outlived || life == orphaned ? inherited : life;
    case LifeEvent::port_wanted: return life == orphaned ? displaced : life;
    }
    return life;
}

/// Whether a group whose members have all fallen silent is taken for a suspended job, and keeps its members. A vanished machine
/// looks the same. But no peer leaves while a job is suspended, so `has_peer_left_since` tells the two apart.
constexpr bool waits_for_silent_group(Life life, bool has_peer_left_since) {
    if (life == Life::outlived || life == Life::orphaned || life == Life::displaced) return false;
    return life != Life::inherited || !has_peer_left_since;
}

}  // namespace pccl::protocol
