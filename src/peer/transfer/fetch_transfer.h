// The frames of wire/fetch_calls.h: queues the notes that arrive, and sends those of callers.
//
// The queues of arrived notes and the list of links are shared with callers, under one mutex. All else belongs to the I/O thread.
// Operations have priority: while one is in flight, each peer gets one large answer per second.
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

class FetchHost {
public:
    virtual ~FetchHost() = default;
    virtual bool is_member() const = 0;
    virtual bool has_operations() const = 0;
    virtual void hold_changed(const wire::CatchUp &state) = 0;
    virtual void seat_changed(const wire::Seat & /*seat*/) {}
    /// Any thread.
    virtual void run_on_io_thread(std::function<void()> task) = 0;
};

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

    /// The bytes of the notes since the last call: those sent, and those received.
    std::pair<std::uint64_t, std::uint64_t> take_moved() { return {std::exchange(sent_, 0), std::exchange(received_, 0)}; }

private:
    struct Inbox {
        bool open = false;
        std::deque<wire::FetchNote> notes;
        std::size_t bytes = 0;
    };
    /// The answers for one peer.
    struct Outbox final : Producer {
        explicit Outbox(FetchHost &of) : host(of) {}
        bool produce(Link &link, OutFrame &frame) override;

        FetchHost &host;
        std::deque<OutFrame> frames;  ///< small ones first
        std::size_t bytes = 0;
        bool is_timed = false;  ///< its frames do not wait for operations
        Time sent;              ///< of the last large frame
    };

    Inbox &asks_of(wire::ServerKind server) { return server == wire::ServerKind::trainer ? trainer_asks_ : offer_asks_; }
    void open(Inbox &inbox, bool opens);
    bool take(Inbox &inbox, std::uint32_t timeout_ms, wire::FetchNote &out);
    void send(PeerId to, OutFrame frame, bool is_timed = false);

    FetchHost &host_;
    LinkTable &links_;
    std::map<PeerId, Outbox> outboxes_;
    std::uint64_t sent_ = 0, received_ = 0;

    std::mutex mutex_;
    std::condition_variable changed_;
    Inbox trainer_asks_, offer_asks_, answers_;
    std::map<PeerId, std::uint32_t> linked_;
    ArrivalMeter arrivals_;
    std::uint32_t links_made_ = 0;
};

}  // namespace pccl::peer
