// See link.h.
#include "peer/link/link.h"

#include <algorithm>
#include <cerrno>
#include <span>

#include <asio/post.hpp>

#include "base/log.h"
#include "kernel/hash.h"
#include "system/mapped.h"
#include "system/tcp_tuning.h"

namespace pccl::peer {

using wire::FrameHeader;
using wire::FrameKind;

namespace {

/// Damaged frames that are remembered.
constexpr std::size_t kMaxDamaged = 4096;
/// Bytes of urgent frames (openings and replies) that may wait. Beyond it, the link to a peer that does not read replies fails.
constexpr std::size_t kMaxUrgentMiB = 64;
/// Longest time that a frame waits for its view. The master sends a view to all members at the same time.
constexpr Duration kMaxHeld = std::chrono::seconds(30);
/// Interval at which lanes are checked for progress.
constexpr Duration kWatchInterval = std::chrono::milliseconds(250);
/// Between two ticks, microseconds per lane in which the receiver's window may be full before the receiver counts as not reading.
constexpr std::uint64_t kReceiverStall_us = 5000;

std::uint64_t us(Duration d) { return static_cast<std::uint64_t>(d.count()); }

/// Gives a frame that goes over plain TCP a checksum of all its bytes. A payload that has changed keeps its wrong checksum.
void complete_checksum(OutFrame &frame) {
    if (!kernel::looks_sampled(frame.header.checksum)) return;
    const iovec payload{const_cast<std::byte *>(frame.payload), frame.header.bytes};
    if (frame.owner && !can_read_ends({&payload, 1}, payload.iov_len)) return;  // the lane reports it
    const std::uint64_t whole = kernel::checksum(frame.payload, frame.header.bytes);
    if (kernel::sampled_checksum(frame.payload, frame.header.bytes) == frame.header.checksum) frame.header.checksum = whole;
}

}  // namespace

OutFrame small_frame(FrameHeader header, const wire::Bytes &payload) {
    OutFrame frame;
    frame.header = header;
    frame.header.bytes = static_cast<std::uint32_t>(payload.size());
    if (!payload.empty()) {
        frame.keep = Buffer(new std::byte[payload.size()]);
        std::memcpy(frame.keep.get(), payload.data(), payload.size());
        frame.payload = frame.keep.get();
        frame.header.checksum = kernel::checksum(payload.data(), payload.size());
    }
    return frame;
}

Link::Link(asio::io_context &io, LinkOwner &owner, PathServices &services, const FrameConsumers &consumers,
           FlightRecorder &recorder, const wire::OpenLink &how, const wire::LinkHello &hello, const Options &options,
           const Credentials &credentials, WorkerChoice &choice, Duration dead_after)
    : io_(io), owner_(owner), consumers_(consumers), recorder_(recorder), services_(services), how_(how),
      hello_(hello), route_{wire::Way::direct, services.completed(how.address)}, lanes_asked_(how.lanes), leads_(how.dial),
      dials_(how.dial), tries_locally_(options.local_links), options_(options), credentials_(credentials), choice_(choice),
      dead_after_(dead_after), timer_(io), local_retry_(io), proof_timer_(io),
      compressor_(options.compression, Workers::of(io), choice, [this] { kick(); }) {}

std::uint64_t Link::read_bytes() const {
    std::uint64_t bytes = 0;
    for (const auto &lane : lanes_)
        bytes += lane->read_bytes();
    return bytes;
}

void Link::add_lanes_for_path() {
    if (lanes_dialled_ >= lanes_for_path_ || lanes_.empty()) return;
    if (read_bytes() + lanes_.front()->written_bytes() < bytes_before_lanes_) return;
    dial_up_to(std::min(lanes_for_path_, most_lanes_));
}

void Link::tick(Time now) {
    if (!up_ || closed_) return;
    add_lanes_for_path();
    add_lanes_for_workers();
    measure_rate(now);
    if (!producers_.empty()) {
        const bool has_backlog = std::ranges::any_of(lanes_, [](const auto &lane) { return lane->backlogged(); });
        ++looks_;
        backlogged_ += has_backlog;
        rate_meter_.observe_backlog(now, has_backlog, round_trip_);
    }
    if (now - watched_ >= kWatchInterval) watch(now);
    if (round_trip_ >= kLongPath && !lanes_.empty()) tune(now);
    if (compressor_.measures() && !lanes_.empty()) judge_compression(now);
}

/// Inside a machine, a rate shows only how busy that is.
void Link::measure_rate(Time now) {
    if (lanes_.empty() || lanes_.front()->inside_machine()) return;
    std::uint64_t written = 0, delivered = 0;
    for (const auto &lane : lanes_)
        written += lane->written_bytes();
    if (!rate_meter_.wants_counters(written)) return;
    Duration busy{};
    for (const auto &lane : lanes_) {
        const auto health = lane->health();
        if (!health) return;
        delivered += health->delivered;
        busy += health->busy - health->receiver_limited;
    }
    rate_meter_.observe(now, delivered, busy, round_trip_);
}

/// Reports to the compressor what the path delivers, and whether the path limits the link: over a long path, bytes are
/// outstanding; over a short path, all lanes are backlogged. It does not limit the link while the receiver does not read.
void Link::judge_compression(Time now) {
    LinkWork work;
    work.busy = !producers_.empty();
    if (!work.busy) return compressor_.observe(now, work);
    std::uint64_t outstanding = 0, receiver_limited_us = 0;
    const auto sending = std::span(lanes_).first(sending_lanes());
    const bool backlogged = std::ranges::all_of(sending, [](const auto &lane) { return lane->backlogged(); });
    for (const auto &lane : lanes_) {
        outstanding += lane->outstanding_bytes();
        const auto health = lane->health();
        work.delivered += lane->delivered_bytes(health);
        if (health) receiver_limited_us += us(health->receiver_limited);
    }
    const bool reads =
        receiver_limited_us <= std::exchange(receiver_limited_us_, receiver_limited_us) + kReceiverStall_us * lanes_.size();
    // A lane also waits to write while this thread has no core. Its socket is then empty.
    work.path_limited = reads && outstanding > 0 && (backlogged || (round_trip_ >= kLongPath && reports_tcp_health()));
    compressor_.observe(now, work);
}

/// Detects a path that delivers nothing. The kernel's limit is twice this one, because the kernel cannot distinguish a dead path
/// from a receiver that was stopped for a while.
void Link::watch(Time now) {
    watched_ = now;
    const wire::Way way = route().way;
    const bool forwarded = way == wire::Way::relayed || (way == wire::Way::direct && how_.search.forwarded);
    for (const auto &lane : lanes_)
        lane->watch(now, dead_after_, forwarded);
}

std::uint32_t Link::least_round_trip_us() const {
    Duration least = round_trip_;
    for (const auto &lane : lanes_) {
        if (const auto health = lane->health(); health && health->least_round_trip > Duration(0))
            least = std::min(least, health->least_round_trip);
    }
    return static_cast<std::uint32_t>(least.count());
}

wire::LinkProgress Link::progress() {
    const auto ms = [](Duration d) {
        return static_cast<std::uint32_t>(std::clamp<Duration::rep>(d.count() / 1000, 0, UINT32_MAX));
    };
    wire::LinkProgress sum;
    sum.other = other();
    sum.looks = looks_;
    sum.backlogged = backlogged_;
    std::uint64_t delivered = 0;
    std::vector<Duration> busy;
    for (const auto &lane : lanes_) {
        const auto health = lane->health();
        if (!health) continue;
        const std::uint64_t outstanding = lane->outstanding_bytes();
        const Duration stalled = outstanding > 0 ? lane->stalled() : Duration(0);
        sum.sent += lane->written_bytes();
        sum.received += lane->read_bytes();
        sum.outstanding += outstanding;
        sum.stalled_ms = std::max(sum.stalled_ms, ms(stalled));
        if (health->awaits_ack) sum.unanswered_ms = std::max(sum.unanswered_ms, ms(std::min(stalled, health->since_ack)));
        sum.round_trip_us = std::max(sum.round_trip_us, static_cast<std::uint32_t>(us(health->round_trip)));
        sum.retransmitted += health->retransmitted;
        sum.busy_us += us(health->busy);
        sum.receiver_limited_us += us(health->receiver_limited);
        sum.buffer_limited_us += us(health->buffer_limited);
        sum.bytes_per_s += health->bytes_per_s;
        if (lane->measures_itself()) continue;
        delivered += health->delivered;
        busy.push_back(health->busy);
    }
    sum.bytes_per_s += busy_rate_.observe(delivered, std::move(busy));
    return sum;
}

std::size_t Link::eager_budget() const {
    constexpr std::size_t kBytesPerUs = 125;  // 1 Gbit/s
    const auto us = static_cast<std::size_t>(std::max<Duration::rep>(round_trip_.count(), 0));
    return std::clamp(us * 3 / 2 * kBytesPerUs, wire::kEagerBytes, wire::kMaxEagerBytes);
}

void Link::queue_urgent(OutFrame frame) {
    const std::size_t bytes = wire::kFrameHeaderBytes + frame.header.bytes;
    if (urgent_bytes_ + bytes > kMaxUrgentMiB << 20) {
        return fail_soon(std::to_string(kMaxUrgentMiB) + " MiB of replies are unread: the peer sends requests and does not read");
    }
    urgent_bytes_ += bytes;
    urgent_.push_back(std::move(frame));
}

void Link::check_held(Time now, Time master_up_since) {
    for (const auto &lane : lanes_) {
        const auto since = lane->held_since();
        if (since && now - std::max(*since, master_up_since) > kMaxHeld) {
            return fail_soon("the view of a frame that it sent has not arrived within " + to_string(kMaxHeld));
        }
    }
}

/// Fails from the event loop, because the caller may still use this link.
void Link::fail_soon(std::string why) {
    asio::post(io_, [self = shared_from_this(), why = std::move(why)] {
        self->fail("the connection with " + to_string(self->route_.address) + " was closed: " + why);
    });
}

void Link::kick() {
    if (!up_ || closed_) return;
    if (lanes_.size() == 1 && round_trip_ < kLongPath) return lanes_.front()->kick();
    if (round_trip_ < kLongPath) return kick_on_short_path();
    // Each call begins with another lane.
    const std::size_t first = next_lane_++;
    // One frame at a time, each on the next lane: a lane that took as much as its buffer holds would need several round trips to
    // send it.
    bool more = true;
    while (more) {
        more = false;
        for (std::size_t i = 0; i < lanes_.size() && !closed_; ++i)
            more = lanes_[(first + i) % lanes_.size()]->kick_once() || more;
    }
}

void Link::resume() {
    const auto lanes = lanes_;
    for (const auto &lane : lanes)
        lane->resume();
}

void Link::detach(const void *owner) {
    for (const auto &lane : lanes_)
        lane->detach(owner);
    if (compressor_.detach(owner)) asio::post(io_, [self = shared_from_this()] { self->kick(); });
}

void Link::close() {
    closed_ = true;
    timer_.cancel();
    local_retry_.cancel();
    proof_timer_.cancel();
    for (const auto &lane : lanes_)
        lane->close();
    for (const auto &lane : greeting_)
        lane->close();
    if (finder_) finder_->close();
    found_.clear();
    urgent_.clear();
    urgent_bytes_ = 0;
    damaged_.clear();
    producers_ = {};
    compressor_.clear();
}

void Link::fail(const std::string &why) {
    if (closed_) return;
    const auto keep = shared_from_this();
    close();
    owner_.on_link_down(*this, why);
}

Intake Link::on_header(Lane &lane, const FrameHeader &header) {
    if (header.kind == FrameKind::link_accept) {
        const bool is_proof = how_.search.proves && header.bytes == wire::kProofBytes;
        if ((header.bytes != 0 && !is_proof) || (up_ && !dials_)) return Intake::reject("an unexpected link_accept");
        if (is_proof) return Intake::take(Buffer(new std::byte[wire::kProofBytes]));
        on_accept(lane);
        return {};
    }
    const bool in_use = std::ranges::any_of(lanes_, [&](const auto &l) { return l.get() == &lane; });
    if (!in_use || header.kind == FrameKind::link_hello) {
        return Intake::reject("a frame before the link was accepted");
    }
    if (wire::is_trial(attempt())) return {};  // carries nothing
    if (header.kind == FrameKind::want_lanes) return on_lanes_wanted(header);
    if (header.kind == FrameKind::ask_again) {
        if (header.bytes != wire::kFrameHeaderBytes) return Intake::reject("an ask_again with a payload of the wrong length");
        return Intake::take(Buffer(new std::byte[wire::kFrameHeaderBytes]));
    }
    FrameConsumer *const consumer = consumers_.of(header.kind);
    if (!consumer) return Intake::reject("a frame of a kind that this peer does not receive");
    Intake intake = consumer->prepare_receive(*this, header);
    // If the program may have overwritten a payload after it arrived, further payloads of the operation go to the library's own
    // memory.
    const auto of_operation = [&](const FrameName &name) { return name.op == header.op(); };
    if (!damaged_.empty() && intake.owner && intake.action == Intake::Action::take &&
        std::ranges::any_of(damaged_, of_operation)) {
        const bool taker_checks = intake.taker_checks;
        intake = Intake::take(Buffer(new std::byte[header.bytes]));
        intake.taker_checks = taker_checks;
    }
    return intake;
}

/// Its place among the lanes in use. A link has few.
std::size_t Link::number_of(const Lane &lane) const {
    const auto found = std::ranges::find_if(lanes_, [&](const auto &each) { return each.get() == &lane; });
    return static_cast<std::size_t>(found - lanes_.begin());
}

void Link::on_sent(Lane &lane, const OutFrame &frame) {
    if (frame.header.kind == FrameKind::op_open && frame.header.epoch == 0) return;  // heartbeats would fill the recorder
    recorder_.frame(TraceEvent::Kind::sent, frame.header, other(), number_of(lane), frame.taken);
}

bool Link::on_frame(Lane &lane, const FrameHeader &header, std::byte *payload, const Buffer &keep) {
    recorder_.frame(TraceEvent::Kind::received, header, other(), number_of(lane), lane.frame_began());
    if (header.kind == FrameKind::ask_again) {
        on_asked_again(payload);
        return true;
    }
    if (header.kind == FrameKind::link_accept) {
        on_accept(lane);
        return true;
    }
    FrameConsumer &consumer = *consumers_.of(header.kind);
    if (!lane.arrived_packed()) return consumer.receive(*this, header, payload, keep);
    const auto self = shared_from_this();
    arrived_packed_ = lane.arrived_packed();
    const bool right = consumer.receive(*this, header, payload, keep);
    arrived_packed_.reset();
    return right;
}

/// The sender can distinguish a path that damages frames from a program that changes its buffers; the receiver cannot. So the
/// receiver requests the frame again.
bool Link::on_damaged(Lane &, const FrameHeader &header) {
    if (!wire::may_be_asked_again(header.kind)) return false;
    if (damaged_.size() >= kMaxDamaged) damaged_.clear();  // left by operations that have not ended here; the sender also counts
    if (!damaged_.insert(name_of(header)).second) return false;  // damaged twice: by the path
    PCCL_LOG_INFO("a frame from %s has a wrong checksum and is requested again", to_string(other()).c_str());
    consumers_.of(header.kind)->damaged(*this, header);
    FrameHeader ask;
    ask.kind = FrameKind::ask_again;
    const auto *bytes = reinterpret_cast<const std::byte *>(&header);
    send_urgent(small_frame(ask, wire::Bytes(bytes, bytes + sizeof header)));
    return true;
}

void Link::on_asked_again(const std::byte *payload) {
    FrameHeader header;
    std::memcpy(&header, payload, sizeof header);
    if (header.magic != wire::kFrameMagic || !wire::may_be_asked_again(header.kind) || header.planes != 0 || header.bytes == 0)
        return fail_soon("it requests a frame again that cannot have been sent");
    consumers_.of(header.kind)->send_again(*this, header);
}

void Link::send_again(const FrameHeader &header, Buffer payload) {
    if (++sent_again_ > wire::kMaxSentAgain)
        return fail_soon("the path damages frames: " + std::to_string(sent_again_) + " arrived with a wrong checksum");
    OutFrame frame;
    frame.header = header;
    frame.payload = payload.get();
    frame.keep = std::move(payload);
    if (!guarded()) complete_checksum(frame);
    send_urgent(std::move(frame));
}

bool Link::next_frame(Lane &lane, OutFrame &frame) {
    const bool greeting = std::ranges::any_of(greeting_, [&](const auto &l) { return l.get() == &lane; });
    if (std::erase(greeting_due_, &lane) > 0) {
        wire::Bytes payload;
        wire::Writer write(payload);
        if (greeting) write(hello_);
        if (how_.search.proves && (greeting ? !up_ : &lane == lanes_.front().get())) payload.resize(wire::kProofBytes);
        FrameHeader header;
        header.kind = greeting ? FrameKind::link_hello : FrameKind::link_accept;
        header.hop = reports_tcp_health() ? 0 : 1;
        header.aux = static_cast<std::uint32_t>(lane.round_trip().count());
        frame = small_frame(header, payload);
        return true;
    }
    if (greeting) return false;
    if (!urgent_.empty()) {
        frame = std::move(urgent_.front());
        urgent_.pop_front();
        urgent_bytes_ -= wire::kFrameHeaderBytes + frame.header.bytes;
        return true;
    }
    const bool is_short = round_trip_ < kLongPath;
    if (is_short ? lanes_.size() > 1 && number_of(lane) >= sending_lanes() : holds_back(lane)) return false;
    if (!take_produced(frame)) return false;
    if (is_short && !frame.small) took_on_short_path(lane, frame);
    return true;
}

bool Link::take_produced(OutFrame &frame) {
    if (compressor_.take_packed(frame)) return true;
    while (!compressor_.is_full()) {
        Producer *const producer = producers_.next([&](Producer &each) { return each.produce(*this, frame); });
        if (!producer) break;
        frame.brief = producer->brief();
        frame.small = producer->is_small();
        frame.attended = producer->attended();
        if (!guarded()) complete_checksum(frame);
        if (!compressor_.pack(frame, *producer)) continue;
        if (!frame.make || !local()) return true;
        compressor_.make_by_worker(std::exchange(frame, {}));
    }
    return false;
}

}  // namespace pccl::peer
