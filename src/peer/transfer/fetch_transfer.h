// Carries the requests and answers with which a newcomer fetches the shared state before its admission (wire/fetch_calls.h). Each
// request or answer is one frame, called a note. This class queues the notes that arrive, and sends the notes of its callers.
//
// One mutex guards what the callers' threads share with the I/O thread: the queues of received notes, the list of links, and the
// count of arrived bytes. Everything else belongs to the I/O thread. Collective operations have priority: while one is in flight,
// the large answers that are queued for a peer are sent at one per second.
#pragma once

#include <condition_variable>
#include <deque>
#include <functional>
#include <map>
#include <mutex>

#include "peer/link/link_table.h"
#include "peer/transfer/arrival_meter.h"
#include "wire/fetch_calls.h"

namespace pccl::peer {

/// Gives a FetchTransfer access to the peer that owns it.
class FetchHost {
public:
    virtual ~FetchHost() = default;
    virtual bool is_member() const = 0;
    /// Returns true while this peer has collective operations in flight.
    virtual bool has_operations() const = 0;
    /// Reports how far this newcomer has caught up, and whether the master must still delay its admission.
    virtual void hold_changed(const wire::CatchUp &state) = 0;
    /// Sets the island and the sharding plan that this peer will announce in its next Hello to the master.
    virtual void seat_changed(const wire::Seat & /*seat*/) {}
    /// Runs `task` on the I/O thread. Any thread may call it.
    virtual void run_on_io_thread(std::function<void()> task) = 0;
};

/// Sends and receives the requests and answers with which newcomers fetch the shared state from other peers.
class FetchTransfer final : public FrameConsumer, public wire::FetchCalls {
public:
    FetchTransfer(FetchHost &host, LinkTable &links) : host_(host), links_(links) {}

    void hold_admission(bool holds, std::uint64_t done, std::uint64_t total) override;
    void fall_behind(std::uint64_t bytes_per_s, std::uint64_t needed_per_s) override;
    void rest() override;
    void take_seat(const wire::Seat &seat) override;
    std::uint64_t arrived_bytes() override;
    std::map<PeerId, std::uint32_t> linked() override;
    void ask(PeerId to, std::vector<std::byte> content) override;
    bool next_answer(std::uint32_t timeout_ms, wire::FetchNote &out) override { return take(answers_, timeout_ms, out); }
    void serve(wire::ServerKind server, bool serves) override { open(asks_of(server), serves); }
    bool next_ask(wire::ServerKind server, std::uint32_t timeout_ms, wire::FetchNote &out) override {
        return take(asks_of(server), timeout_ms, out);
    }
    void answer(PeerId to, std::vector<std::byte> content) override;
    void answer_at_once(PeerId to, std::vector<std::byte> content) override;

    std::vector<wire::FrameKind> kinds() const override { return {wire::FrameKind::fetch_ask, wire::FrameKind::fetch_answer}; }
    Intake prepare_receive(Link &link, const wire::FrameHeader &header) override;
    bool receive(Link &link, const wire::FrameHeader &header, std::byte *payload, const Buffer &keep) override;
    void link_up(Link &link) override;
    void link_down(PeerId other) override;
    void tick(Time now) override;
    void clear(const Error &why) override;

    /// Returns the payload bytes that were sent and received, in this order, since the previous call, and resets both counts.
    std::pair<std::uint64_t, std::uint64_t> take_moved() { return {std::exchange(sent_, 0), std::exchange(received_, 0)}; }

private:
    /// Queues received requests or answers until a caller takes them. It accepts them only while `open` is true.
    struct Inbox {
        bool open = false;
        std::deque<wire::FetchNote> notes;
        std::size_t bytes = 0;
    };
    /// Queues the requests and answers that wait to be sent to one peer.
    struct Outbox final : Producer {
        explicit Outbox(FetchHost &of) : host(of) {}
        bool produce(Link &link, OutFrame &frame) override;

        FetchHost &host;
        /// Holds the frames to send, with all small frames ahead of the large ones.
        std::deque<OutFrame> frames;
        std::size_t bytes = 0;
        /// Whether large frames are sent without yielding to collective operations, because the receiver measures how long an
        /// answer takes.
        bool is_timed = false;
        /// The last large frame was handed to the link at this time.
        Time sent;
    };

    Inbox &asks_of(wire::ServerKind server) { return server == wire::ServerKind::trainer ? trainer_asks_ : offer_asks_; }
    void open(Inbox &inbox, bool opens);
    bool take(Inbox &inbox, std::uint32_t timeout_ms, wire::FetchNote &out);
    void send(PeerId to, OutFrame frame, bool is_timed = false);

    FetchHost &host_;
    LinkTable &links_;
    std::map<PeerId, Outbox> outboxes_;
    std::uint64_t sent_ = 0;
    std::uint64_t received_ = 0;

    std::mutex mutex_;
    std::condition_variable changed_;
    /// Queues the requests for the trainer's server. While this inbox is open, it gets all requests.
    Inbox trainer_asks_;
    /// Queues the requests for the server of the kind ServerKind::offer, which gets them only if no trainer serves.
    Inbox offer_asks_;
    Inbox answers_;
    /// Maps each peer with an established link to that link's serial number, which changes when the link is replaced.
    std::map<PeerId, std::uint32_t> linked_;
    ArrivalMeter arrivals_;
    std::uint32_t links_made_ = 0;
};

}  // namespace pccl::peer
