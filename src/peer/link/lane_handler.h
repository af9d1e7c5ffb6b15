// The interface between a lane and its user: the frames that the user sends, the places for the payloads that it receives, and
// the callbacks. I/O thread only.
#pragma once

#include <cstddef>
#include <cstdint>
#include <functional>
#include <string>
#include <utility>

#include "base/time.h"
#include "peer/memory/packed.h"
#include "wire/frame.h"

namespace pccl::peer {

class Lane;

/// A payload of at least this many bytes is bulk: it is timed, it is read without a copy, and a worker can move it.
inline constexpr std::size_t kBulkBytes = std::size_t{32} << 10;

/// A frame to send. `keep` keeps `payload` alive, or `owner` does, and calls detach() before it frees the memory.
struct OutFrame {
    wire::FrameHeader header;
    const std::byte *payload = nullptr;
    Buffer keep;
    const void *owner = nullptr;  ///< for detach(); null if `keep` holds the payload
    std::uint8_t planes = 0;      ///< element size of the payload, if the link may compress it; 0: it may not
    PackedPtr packed;             ///< compressed form, shared by all frames with the same payload; null: not shared
    Time taken;                   ///< bulk frames: when the lane took it
    bool brief = false;           ///< belongs to a call that is too short for workers
    bool attended = false;        ///< see Producer::attended()
    /// Writes the payload and returns its checksum, on any thread. It holds no buffer, and needs `owner`. Empty: that is done.
    std::function<std::uint64_t()> make = {};
    bool small = false;  ///< see Producer::is_small()

    void make_now() {
        if (make) header.checksum = std::exchange(make, {})();
    }
};

/// Where a lane puts the payload of a frame whose header has arrived.
struct Intake {
    enum class Action { take, drain, hold, reject } action = Action::drain;
    std::byte *into = nullptr;    ///< take: header.bytes of room
    Buffer keep;                  ///< keeps `into` alive if set
    const void *owner = nullptr;  ///< for detach()
    std::string why;              ///< reject
    bool taker_checks = false;    ///< take: on_frame() verifies the checksum while it processes the payload, unless it is sampled
    bool in_place = false;    ///< take, with taker_checks: on_frame() only reads the payload, which may then be in the memory of
                              ///< the lane instead of `into`. `keep` is null in this case
    bool past_cache = false;  ///< take: this process does not read the payload soon
    bool brief = false;       ///< as in OutFrame
    bool attended = false;    ///< as in OutFrame

    /// Receives the payload into a buffer of the library.
    static Intake take(Buffer buffer) {
        std::byte *const into = buffer.get();
        return {Action::take, into, std::move(buffer), nullptr, {}};
    }
    static Intake reject(std::string why) { return {Action::reject, nullptr, nullptr, nullptr, std::move(why)}; }
    static Intake hold() { return {Action::hold, nullptr, nullptr, nullptr, {}}; }
};

class LaneHandler {
public:
    virtual ~LaneHandler() = default;
    /// A header with a correct checksum arrived. If the payload travels compressed, `bytes` is its plain length. After `hold`,
    /// the lane reads nothing until resume(), and then calls this again.
    virtual Intake on_header(Lane &lane, const wire::FrameHeader &header) = 0;
    /// A payload was received completely, and decompressed. Its checksum is correct, or it is verified here if
    /// Intake::taker_checks is set. False: the checksum is wrong; on_damaged() follows.
    virtual bool on_frame(Lane &lane, const wire::FrameHeader &header, std::byte *payload, const Buffer &keep) = 0;
    /// The payload of a frame has a wrong checksum. `header` describes the plain payload.
    /// True: the handler has requested the frame again, and the lane continues. False: the lane fails.
    virtual bool on_damaged(Lane & /*lane*/, const wire::FrameHeader & /*header*/) { return false; }
    /// The memory that a payload is received into is not writable, because its owner has freed it. The rest of the payload is
    /// drained.
    virtual void on_unwritable(Lane & /*lane*/, const wire::FrameHeader & /*header*/) {}
    /// Makes the next frame to send. The lane fills in the checksum of the header. False: there is none.
    virtual bool next_frame(Lane &lane, OutFrame &frame) = 0;
    /// A frame was written to the socket completely.
    virtual void on_sent(Lane & /*lane*/, const OutFrame & /*frame*/) {}
    /// The connection has failed, and the lane does nothing more. Always called from the event loop.
    virtual void on_lane_down(Lane &lane, const std::string &why) = 0;
};

/// The state that a lane shares with its FrameReader and its FrameWriter. A callback can change it. Workers do not use it.
struct LaneContext {
    /// The lane that the callbacks name.
    Lane &lane;
    /// The handler is null after Lane::close().
    LaneHandler *handler = nullptr;
    /// Whether the lane was closed or has failed. No frame is received or sent after that.
    bool closed = false;
};

}  // namespace pccl::peer
