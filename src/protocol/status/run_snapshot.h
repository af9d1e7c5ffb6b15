// The master's knowledge at one moment. The status and the texts about waits are functions of it, and so cannot change the run.
//
// It refers to four components of the master, which are too large to copy. It is valid until the master's next step.
#pragma once

#include <map>
#include <optional>
#include <string>
#include <vector>

#include "base/address.h"
#include "protocol/call_board.h"
#include "protocol/diagnosis.h"
#include "protocol/link_book.h"
#include "protocol/peer_reports.h"

namespace pccl::protocol {

struct RunSnapshot {
    /// A newcomer `fits` if some ring includes it, and is `ready` if the members can admit it.
    enum class Stage : std::uint8_t { connects, fits, ready, member };
    struct Peer {
        PeerId id;
        GroupId group;
        std::uint64_t island = 0;
        SocketAddress address;
        Time joined, last_heard;
        Stage stage = Stage::connects;
        wire::CatchUp catch_up;
        bool lacks_island = false, lacks_state = false;

        bool is_member() const { return stage == Stage::member; }
    };
    struct Freeze {
        Time since;
        std::vector<PeerId> awaiting;
        std::string why;
    };
    struct Group {
        ViewNumber epoch;
        std::vector<PeerId> ring;
        std::uint64_t revision = 0;
        std::optional<Freeze> freeze;
        bool pulling = false;
        std::vector<PeerId> planned, unplanned;  ///< receivers of the shared state, with and without a link to a holder
    };
    struct Probes {
        std::vector<PeerId> senders;
        std::size_t rounds_left = 0;
    };
    struct Restart {
        std::vector<PeerId> missing;
        Duration lasting{}, left{};
    };

    const LinkBook &links;
    const CallBoard &calls;
    const PeerReports &reports;
    const Diagnosis &diagnosis;
    Time now;
    Snapshot blocked;  ///< the calls in which members wait
    Secret run{};
    ViewNumber view = {};
    std::string closed = {};
    Duration straggler_limit{};
    std::map<PeerId, Peer> peers = {};
    std::map<GroupId, Group> groups = {};
    std::vector<std::string> relays = {};
    std::optional<Probes> probes = {};
    std::optional<Restart> recovery = {};
    std::map<GroupId, RunRecord> records = {};  ///< of the run that each group trains, or has last trained
    std::string awaited = {};                   ///< the text about lost members that may return, or ""
};

}  // namespace pccl::protocol
