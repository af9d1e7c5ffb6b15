// Requests and answers between a newcomer and the members, with which it fetches state before its admission.
//
// A note is one frame. It can be lost, and notes can overtake each other. train/catch_up/catch_up_notes.h describes their
// content. All functions are thread-safe, and only the two with a timeout block.
#pragma once

#include <cstddef>
#include <cstdint>
#include <map>
#include <memory>
#include <span>
#include <string>
#include <vector>

#include "base/ids.h"

namespace pccl::wire {

inline constexpr std::size_t kMaxFetchAskBytes = std::size_t{64} << 10U;

/// The size of the answer of a peer that is no member yet.
inline constexpr std::size_t kNoMemberAnswerBytes = 1;

struct FetchNote {
    PeerId from;
    std::shared_ptr<std::byte[]> data;
    std::size_t size = 0;

    std::span<const std::byte> bytes() const { return {data.get(), size}; }
};

/// An object that answers requests for as long as it exists.
class FetchServer {
public:
    virtual ~FetchServer() = default;
};

/// A communicator can have one server of each kind. While both serve, the trainer gets all requests.
enum class ServerKind : std::uint8_t { offer, trainer };

/// Replaces these fields of the next Hello.
struct Seat {
    std::uint64_t island = 0;
    std::uint32_t island_peers = 0;
    std::string cut;
};

class FetchCalls {
public:
    virtual ~FetchCalls() = default;

    // For a newcomer.

    /// Only while this peer is not connected.
    virtual void take_seat(const Seat & /*seat*/) {}
    /// While `holds` is set, the master does not admit this peer to a group that has members. `done` and `total` are bytes, for
    /// displays; `total` is 0 when the peer no longer fetches. Answers are accepted only while it does.
    virtual void hold_admission(bool holds, std::uint64_t done, std::uint64_t total) = 0;
    /// Ends the hold and the fetching, because this peer cannot catch up. The master then admits or refuses it.
    virtual void fall_behind(std::uint64_t bytes_per_s, std::uint64_t needed_per_s) = 0;
    /// As a hold, for a peer that fetches nothing, because its link has slowed the run. A member calls it before it leaves.
    virtual void rest() = 0;
    /// Grows by the bytes that arrive while this peer fetches, including those of incomplete answers.
    virtual std::uint64_t arrived_bytes() = 0;
    /// The peers to which a link is up. The number changes when the link is replaced.
    virtual std::map<PeerId, std::uint32_t> linked() = 0;
    virtual void ask(PeerId to, std::vector<std::byte> content) = 0;
    /// False: no answer arrived in time. An empty answer comes from a member that does not serve.
    virtual bool next_answer(std::uint32_t timeout_ms, FetchNote &out) = 0;

    // For a peer that serves.

    /// Starts or ends accepting requests. The end also ends the wait of next_ask().
    virtual void serve(ServerKind server, bool serves) = 0;
    virtual bool next_ask(ServerKind server, std::uint32_t timeout_ms, FetchNote &out) = 0;
    /// Large answers wait while this peer's operations are in flight.
    virtual void answer(PeerId to, std::vector<std::byte> content) = 0;
    /// For an answer that is timed.
    virtual void answer_at_once(PeerId to, std::vector<std::byte> content) { answer(to, std::move(content)); }
};

}  // namespace pccl::wire
