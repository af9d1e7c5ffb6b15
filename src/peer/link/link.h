// The link between this peer and one other: its lanes, and the frames that wait to be sent over them. I/O thread only.
//
// A lane that can send pulls the next frame: first the few urgent ones (openings, replies), then one frame of each producer
// (operation, probe, state transfer) in turn, so that they share the link fairly. Any frame may take any lane. When one lane
// breaks, it is unknown which of its frames arrived, so the whole link breaks, and the master has a new one made.
//
// Both ends can look for a path at the same time (path_finder.h). Each has at most one link_hello without an answer. The end that
// the master has named (`leads`) takes the other's hello only while it has none of its own pending, so both choose the same
// connection. The end whose hello was taken dials the further lanes.
//
// A link lives only while the other peer answers. On a direct connection, the acknowledgements of TCP show that. Where a relay or
// another program stands between the ends, both send heartbeats on every lane.
#pragma once

#include <deque>
#include <functional>
#include <map>
#include <memory>
#include <optional>
#include <set>
#include <string>
#include <vector>

#include <asio/io_context.hpp>
#include <asio/ip/tcp.hpp>
#include <asio/steady_timer.hpp>

#include "base/ids.h"
#include "base/time.h"
#include "peer/link/backlog_meter.h"
#include "peer/link/busy_rate.h"
#include "peer/link/compressor.h"
#include "peer/link/eager_credit.h"
#include "peer/link/frame_consumer.h"
#include "peer/link/lane.h"
#include "peer/link/lane_choice.h"
#include "peer/link/lane_search.h"
#include "peer/link/options.h"
#include "peer/link/pacer.h"
#include "peer/link/path_finder.h"
#include "peer/link/producers.h"
#include "peer/link/rate_meter.h"
#include "peer/link/uplink_shares.h"
#include "peer/trace/flight_recorder.h"
#include "tls/session.h"
#include "wire/messages.h"

namespace pccl::peer {

class Credentials;

/// Learns when links come up and go down.
class LinkOwner {
public:
    virtual ~LinkOwner() = default;
    virtual void on_link_up(Link &link) = 0;
    virtual void on_link_down(Link &link, const std::string &why) = 0;
    /// A consumer uses the link to this member, or would if there were one.
    virtual void on_link_needed(PeerId /*other*/) {}
    virtual void send_to_master(const wire::ToMaster & /*message*/) {}
};

class Link final : public LaneHandler, public std::enable_shared_from_this<Link> {
public:
    /// `consumers`: receive the frames that arrive. `dead_after`: the link breaks when nothing is acknowledged for that long.
    Link(asio::io_context &io, LinkOwner &owner, PathServices &services, const FrameConsumers &consumers,
         FlightRecorder &recorder, const wire::OpenLink &how, const wire::LinkHello &hello, const Options &options,
         const Credentials &credentials, WorkerChoice &choice, Duration dead_after);

    /// Connects the first lane, and the others after the first was accepted, unless this end only waits.
    void start();
    /// Further lanes wait until the link has carried far more bytes than their handshakes need.
    void defer_lanes() { bytes_before_lanes_ = lanes_asked_ > 0 ? 0 : 1U << 20U; }
    /// For the lanes that it has deferred.
    void limit_lanes(std::size_t most) { most_lanes_ = lanes_asked_ > 0 ? SIZE_MAX : most; }
    PathFinder *finder() { return finder_.get(); }
    /// True if the master lets the other end dial, and if a connection of that end can be a lane now.
    bool may_be_dialled() const { return !leads_ || how_.search.both; }
    bool adopts() const { return up_ ? !dials_ : !leads_ || greeting_.empty(); }
    /// Adds a connection whose hello matched. `secret`: of its handshake; nullopt over plain TCP.
    void adopt(const std::shared_ptr<Lane> &lane, const std::optional<tls::LinkSecret> &secret, const Route &route);
    /// The name by which further lanes resume the handshake of the first one.
    std::string name() const;
    /// The secret with which they do; nullopt before the first lane is up, and over plain TCP.
    const std::optional<tls::LinkSecret> &secret() const { return secret_; }

    PeerId other() const { return hello_.to; }
    std::uint32_t attempt() const { return hello_.attempt; }
    bool dials() const { return dials_; }
    bool up() const { return up_; }
    Route route() const { return local() ? Route{wire::Way::memory, route_.address, {}, wire::Records::memory} : route_; }
    /// What its failure shows about the path.
    wire::PathFault fault() const { return fault_; }
    /// Mbit/s that calls have reached, if that is news.
    std::optional<RateMeter::Rate> take_rate(Time now) { return rate_meter_.take(now); }
    const wire::LinkHello &hello() const { return hello_; }
    std::size_t lanes() const { return lanes_.size(); }
    /// The number of lanes that take this end's frames. A long path can let some of them rest.
    std::size_t sending_lanes() const;
    Duration round_trip() const { return round_trip_; }
    /// True if it goes through shared memory.
    bool local() const { return !lanes_.empty() && lanes_.front()->local(); }
    /// True if its bytes cannot be damaged unnoticed: they go through shared memory, or have the tags of records.
    bool guarded() const { return local() || (!lanes_.empty() && lanes_.front()->encrypted()); }
    std::uint64_t read_bytes() const;
    /// During FrameConsumer::receive(): the compressed form in which the frame arrived. Null if it arrived plain, and at any
    /// other time.
    const PackedPtr &arrived_packed() const { return arrived_packed_; }

    /// The state of the link, for the master's diagnosis.
    wire::LinkProgress progress();
    /// round_trip() includes the queues at the moment when the link was made. This is the shortest one of the last minutes.
    std::uint32_t least_round_trip_us() const;

    /// Called every 25 milliseconds.
    void tick(Time now);
    /// Continues the search for the number of lanes of a short path (lane_search.h), after tick(). It tries at most `most`.
    void search_lanes(std::size_t most);
    bool has_producers() const { return !producers_.empty(); }
    /// After tick(). Empty: the link has no part in an operation that UplinkShares governs.
    std::optional<UplinkShares::Demand> demand() const { return spreads() ? std::optional(demand_) : std::nullopt; }
    /// Applies while it has such a part.
    void set_share(const std::optional<UplinkShares::Share> &share);
    /// Fails the link if a frame of a future view has waited for more than 30 s. Time without a master does not count:
    /// `master_up_since` is when the control connection came up.
    void check_held(Time now, Time master_up_since);

    void send_urgent(OutFrame frame) {
        queue_urgent(std::move(frame));
        kick();
    }
    /// Leaves the kick() to the caller, so that many frames share system calls.
    void queue_urgent(OutFrame frame);
    /// Sends a frame again that arrived with a wrong checksum. Only the library may write to `payload`. After kMaxSentAgain such
    /// frames the link fails.
    void send_again(const wire::FrameHeader &header, Buffer payload);
    /// The operation has ended: its damaged frames are no longer expected, and the count of frames sent again restarts at 0.
    void forget_damaged(const OpId &op) {
        sent_again_ = 0;
        if (!damaged_.empty()) std::erase_if(damaged_, [&](const FrameName &name) { return name.op == op; });
    }
    /// Fails the link, from the event loop.
    void give_up(std::string why) { fail_soon(std::move(why)); }
    /// Call kick() when the producer has a frame.
    void add_producer(Producer *producer);
    void remove_producer(Producer *producer) {
        producers_.remove(producer);
        compressor_.forget(producer);
    }
    void wake(Producer *producer) { producers_.wake(producer); }
    void kick();
    void resume();
    void detach(const void *owner);
    /// There are no callbacks after this.
    void close();

    /// The credit for frames of operations that the other side has not posted yet, and the bytes that may be sent so (see
    /// wire::kEagerBytes).
    EagerCredit &eager_credit() { return eager_credit_; }
    std::size_t eager_budget() const;

private:
    Intake on_header(Lane &lane, const wire::FrameHeader &header) override;
    bool on_frame(Lane &lane, const wire::FrameHeader &header, std::byte *payload, const Buffer &keep) override;
    bool on_damaged(Lane &lane, const wire::FrameHeader &header) override;
    void on_unwritable(Lane &, const wire::FrameHeader &header) override {
        consumers_.of(header.kind)->unwritable(*this, header);
    }
    bool next_frame(Lane &lane, OutFrame &frame) override;
    void on_sent(Lane &lane, const OutFrame &frame) override;
    void on_lane_down(Lane &lane, const std::string &why) override;

    void on_asked_again(const std::byte *payload);
    std::size_t number_of(const Lane &lane) const;

    void dial_lane();
    bool dial_locally();
    void await_first_lane(Duration limit, Duration waited);
    void found(PathFinder::Found found);
    void offer_next();
    void await_proof(const std::shared_ptr<Lane> &lane);
    void drop_greeting(Lane &lane);
    void measure_rate(Time now);
    void dialled(const std::shared_ptr<Lane> &lane);
    void on_accept(Lane &lane);
    void fail(const std::string &why);
    void fail_soon(std::string why);
    void add_lanes_for_path();
    bool may_add_lanes() const;
    bool searches_lanes() const;
    void add_lanes_for_workers();
    void want_lanes(std::size_t lanes);
    Intake on_lanes_wanted(const wire::FrameHeader &header);
    void dial_up_to(std::size_t lanes);
    void kick_on_short_path();
    bool take_produced(OutFrame &frame);
    void took_on_short_path(Lane &lane, const OutFrame &frame);
    void watch(Time now);
    void tune(Time now);
    void judge_compression(Time now);
    void came_up(const Lane &lane);

    asio::io_context &io_;
    LinkOwner &owner_;
    const FrameConsumers &consumers_;
    FlightRecorder &recorder_;
    PathServices &services_;
    const wire::OpenLink how_;
    wire::LinkHello hello_;  ///< as this end sends it
    Route route_;            ///< of the lanes, or of the hello that has no answer
    std::uint32_t lanes_asked_;
    const bool leads_;
    bool dials_;  ///< once it is up: this end's hello was taken
    std::shared_ptr<PathFinder> finder_;
    std::deque<PathFinder::Found> found_;  ///< connections that wait for the answer to another one's hello
    RateMeter rate_meter_;
    BusyRate busy_rate_;
    bool tries_locally_;  ///< the other peer may be a process of this user on this host
    const Options &options_;
    const Credentials &credentials_;
    WorkerChoice &choice_;
    std::size_t lanes_dialled_ = 0, lanes_for_path_ = 0, most_lanes_ = SIZE_MAX;
    std::uint64_t bytes_before_lanes_ = 0;
    std::size_t lanes_for_workers_ = 0;  ///< The number of this end's workers, once one of them has served the link.
    std::size_t others_workers_ = 0;     ///< The number of workers with which the other end wants to receive.
    LaneSearch lane_search_;
    BacklogMeter backlog_meter_;
    std::size_t measured_lanes_ = 1;  ///< The number of lanes that `backlog_meter_` measures.
    std::optional<tls::LinkSecret> secret_;
    Duration dead_after_;
    Time watched_{};
    std::uint32_t looks_ = 0, backlogged_ = 0;  ///< ticks with something to send; those of them in which a lane was backlogged
    asio::steady_timer timer_, local_retry_, proof_timer_;
    Time up_since_;
    wire::PathFault fault_ = wire::PathFault::none;
    std::size_t links_on_uplink_ = 1;  ///< the most of any producer, when the last one was added
    int dialled_locally_ = 0;          ///< times that the other peer was on this host and did not listen
    Duration round_trip_{};
    std::optional<Pacer> pacer_;             ///< set on a long path
    std::optional<LaneChoice> lane_choice_;  ///< set on a long path
    UplinkShares::Demand demand_;
    std::optional<UplinkShares::Share> share_ = UplinkShares::Share{};
    std::uint64_t lane_limit_ = UINT64_MAX;  ///< bytes per second, as the lanes have it
    std::size_t limited_lanes_ = 0;
    Compressor compressor_;
    PackedPtr arrived_packed_;
    std::uint64_t receiver_limited_us_ = 0;  ///< sum over all lanes at the last tick

    /// Identifies a frame.
    struct FrameName {
        wire::FrameKind kind;
        std::uint16_t hop;
        OpId op;
        std::uint32_t index, aux;
        friend auto operator<=>(const FrameName &, const FrameName &) = default;
    };
    static FrameName name_of(const wire::FrameHeader &header) {
        return {header.kind, header.hop, header.op(), header.index, header.aux};
    }
    std::set<FrameName> damaged_;  ///< frames that arrived with a wrong checksum and were requested again
    std::size_t sent_again_ = 0;

    EagerCredit eager_credit_;
    bool up_ = false;
    bool closed_ = false;
    /// The throughput of one lane of a long path.
    struct Pace {
        std::uint64_t delivered = 0, outstanding = 0;  ///< bytes, at the last tick
        std::uint64_t at_last = 0;                     ///< `delivered` when lanes were last compared
        bool busy = false;                             ///< bytes were outstanding then
        double bytes_per_s = 0;                        ///< measured while bytes were outstanding
        bool lags = false;                             ///< much slower than the mean lane
        bool rests = false;                            ///< not used: the other lanes are enough
    };
    void compare_lanes(Time now);
    bool spreads() const;
    bool follows_share() const { return share_ && spreads(); }
    void rest_lanes();
    void limit_lanes();
    std::size_t lanes_in_use() const;
    void choose_lanes(const LaneChoice::Work &work);
    bool holds_back(Lane &lane);

    std::vector<std::shared_ptr<Lane>> lanes_;  ///< in use
    std::map<const Lane *, Pace> paces_;
    Time compared_{};
    bool resting_ = true;                          ///< no bytes were outstanding at the last tick
    std::vector<std::shared_ptr<Lane>> greeting_;  ///< dialled, not accepted yet
    std::vector<const Lane *> greeting_due_;       ///< lanes whose first frame, a hello or an accept, is not sent yet
    std::deque<OutFrame> urgent_;
    std::size_t urgent_bytes_ = 0;
    Producers producers_;
    std::size_t next_lane_ = 0;
};

/// Makes a frame that owns a copy of its payload.
OutFrame small_frame(wire::FrameHeader header, const wire::Bytes &payload);

}  // namespace pccl::peer
