// Compresses the chunks that a link sends, if its gate finds that this saves time. I/O thread only.
//
// Where workers move a link's chunks, they also compress them: a frame then waits here between its producer and a lane. A lane
// through shared memory has no worker, so its frames also wait here while workers make their payloads (OutFrame::make).
#pragma once

#include <functional>
#include <list>
#include <memory>

#include "peer/link/compression_gate.h"
#include "peer/link/lane.h"
#include "peer/link/producers.h"

namespace pccl::peer {

class Compressor {
public:
    /// `on_packed`: take_packed() has a frame.
    Compressor(Compression mode, Workers &workers, WorkerChoice &choice, std::function<void()> on_packed)
        : gate_(mode), workers_(workers), choice_(choice), on_packed_(std::move(on_packed)) {}
    ~Compressor() { clear(); }
    Compressor(const Compressor &) = delete;
    Compressor &operator=(const Compressor &) = delete;

    /// The link is up. Inside one machine compression saves no time: it stays off unless the user has set it to on.
    void begin(Compression mode, Duration round_trip, bool inside_machine) {
        gate_ = CompressionGate(mode == Compression::automatic && inside_machine ? Compression::off : mode, round_trip);
    }
    bool measures() const { return gate_.measures(); }
    /// Fills in `work.saved` and `work.codec`.
    void observe(Time now, LinkWork work);

    /// Compresses the payload of a frame that `producer` has made, if that is allowed and the gate is open. False: a worker has
    /// taken the frame.
    [[nodiscard]] bool pack(OutFrame &frame, Producer &producer);
    /// Has a worker make the payload of a frame, without compressing it.
    void make_by_worker(OutFrame frame);
    /// Returns a frame that a worker has finished. False: there is none.
    bool take_packed(OutFrame &frame);
    /// Every worker has a frame and the next one.
    bool is_full() const { return !waiting_.empty() && waiting_.size() >= 2 * choice_.workers(); }

    /// The producer no longer learns of saved bytes.
    void forget(const Producer *producer);
    /// Drops the frames that use memory of `owner`. True: that has made room for further ones.
    bool detach(const void *owner);
    void clear();

private:
    struct Packing {
        OutFrame frame;
        Producer *producer = nullptr;
        std::size_t kind = 0;
        Buffer memory;  ///< Room for the compressed payload. It is null if the payload is only made.
        Packed packed;
        Duration took{};
        Workers::JobPtr job;  ///< until the loop has continued after it
        bool is_compressed = false;
        bool is_dropped = false;

        void compress();
    };

    void hand_over(const std::shared_ptr<Packing> &packing);
    void finish(Packing &packing);
    void use_packed(OutFrame &frame, Producer *producer);
    void drop_if(const std::function<bool(const Packing &)> &unwanted);

    CompressionGate gate_;
    Workers &workers_;
    WorkerChoice &choice_;
    std::function<void()> on_packed_;
    std::list<std::shared_ptr<Packing>> waiting_;
    std::uint64_t saved_ = 0;
};

}  // namespace pccl::peer
