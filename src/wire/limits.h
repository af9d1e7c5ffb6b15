// Every limit on data that arrives from a socket. A length meets its limit before it becomes an allocation or an index.
#pragma once

#include <chrono>
#include <cstddef>
#include <cstdint>

namespace pccl::wire {

/// Bytes of a control message's body before the sender's Hello, and after it.
inline constexpr std::size_t kMaxHelloBytes = 1024;
inline constexpr std::size_t kMaxControlBytes = std::size_t{16} << 20;

inline constexpr std::size_t kMaxText = 4096;           ///< bytes of a reason as text
inline constexpr std::size_t kMaxCut = 320;             ///< bytes of Hello::cut
inline constexpr std::size_t kMaxPeers = 4096;          ///< members and newcomers of one run
inline constexpr std::size_t kMaxTensors = 65536;       ///< in one shared state
inline constexpr std::size_t kMaxTensorName = 1024;     ///< bytes
inline constexpr std::size_t kMaxOpsInMessage = 65536;  ///< operations named by one message
inline constexpr std::size_t kMaxTags = 262144;         ///< with a counter at one member; a call with another one waits
inline constexpr std::size_t kMaxTagsInMessage = 524288;
inline constexpr std::size_t kMaxStatusText = std::size_t{15} << 20;  ///< bytes
inline constexpr std::size_t kMaxPublished = 64;                      ///< values that a peer shows in the run's status
inline constexpr std::size_t kMaxLabel = 128;          ///< bytes of a name that people chose: of a peer, a host or a value
inline constexpr std::size_t kMaxReported = 256;       ///< operations, peers or links in a ProgressReport
inline constexpr std::size_t kMaxOpenOps = 65536;      ///< operations a member may have open
inline constexpr std::size_t kMaxFinalRanges = 65536;  ///< ranges of final elements in one Frozen, of all its operations
inline constexpr std::size_t kMaxViewRanges = 262144;  ///< ranges of final elements in one View, of all members

/// The tensors of an OfferState: the bytes of each besides its name, and the bytes of all.
inline constexpr std::size_t kOfferBytesPerTensor = 30;
inline constexpr std::size_t kMaxOfferBytes = kMaxControlBytes - 64;

/// Paths between peers.
inline constexpr std::size_t kMaxInterfaces = 8;                   ///< addresses of a peer's own
inline constexpr std::size_t kMaxCandidates = kMaxInterfaces + 4;  ///< addresses at which a peer is tried
inline constexpr std::size_t kPunchPorts = 4;                      ///< of each end; any two give a lane
inline constexpr std::size_t kMaxHostName = 255;                   ///< bytes
inline constexpr std::size_t kProofBytes = 9216;                   ///< fill a packet, even a jumbo frame
inline constexpr int kSmallSegmentBytes = 1000;                    ///< pass several tunnels inside each other

/// Data lanes.
inline constexpr std::size_t kMaxLanes = 64;
inline constexpr std::size_t kMaxChunkBytes = std::size_t{4} << 20;  ///< payload of one data frame
/// Bytes that a peer sends, per link, for operations that the receiver has not posted yet: the bytes that a path carries in 1.5
/// round trips at 1 Gbit/s, within these limits. Members commit an operation at most half a round trip apart, and the op_open of
/// the next one takes another half.
inline constexpr std::size_t kEagerBytes = std::size_t{1} << 20;
inline constexpr std::size_t kMaxEagerBytes = std::size_t{16} << 20;
/// Bytes of such frames that a receiver holds, per link. Frames of operations that failed before they were posted here are
/// dropped with the epoch.
inline constexpr std::size_t kMaxEagerHeld = 4 * kMaxEagerBytes;
/// Frames that a receiver holds, per link, for operations that it has not posted: an opening and two more for each open one.
inline constexpr std::size_t kMaxEagerFrames = 3 * kMaxOpenOps;

/// Frames that a peer retransmits over one link until an operation ends. A link that damages more fails.
inline constexpr std::size_t kMaxSentAgain = 64;

inline constexpr std::size_t kMaxDegree = 64;  ///< neighbours asked for in a graph

/// Messages between peers.
inline constexpr std::size_t kMaxInlineMessage = std::size_t{16} << 10;  ///< bytes of a message that is sent inside its offer
inline constexpr std::uint32_t kMessageQueues = 32768;  ///< from one peer to another; each has one message in flight
/// A tag has at most this many messages in flight to one peer.
inline constexpr std::size_t kMessageWindow = 1024;
/// The bytes of messages that may travel to one peer inside offers for receives, before their ends are known.
inline constexpr std::size_t kEagerMessageBytes = std::size_t{4} << 20;
inline constexpr std::size_t kMinMessageChunk = std::size_t{4} << 10;
inline constexpr std::uint64_t kMaxMessageChunks = std::uint64_t{1} << 24;

inline constexpr std::chrono::seconds kHelloTimeout{10};  ///< a connection without a Hello is closed after this time

}  // namespace pccl::wire
