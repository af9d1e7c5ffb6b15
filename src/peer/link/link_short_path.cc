// The lanes that a link over a short path uses, and the further lanes that either end wants. See link.h.
//
// Each end decides over how many lanes it sends, because a ring loads only one direction. Only the end that has dialled the first
// lane can dial more, so the other end asks it to. A lane that is no longer needed stays open, and carries nothing.
#include <algorithm>
#include <span>

#include "base/log.h"
#include "peer/link/link.h"

namespace pccl::peer {

namespace {

/// A smaller frame says nothing about the rate of a lane.
constexpr std::size_t kLeastMeasuredFrame = 16 << 10;

}  // namespace

bool Link::may_add_lanes() const {
    return lanes_asked_ == 0 && route_.way == wire::Way::direct && !local() && !wire::is_trial(attempt());
}

bool Link::searches_lanes() const {
    return round_trip_ < kLongPath && may_add_lanes() && !lanes_.empty() && !lanes_.front()->inside_machine();
}

std::size_t Link::sending_lanes() const {
    if (round_trip_ >= kLongPath || !may_add_lanes()) return lanes_.size();
    return std::min(lanes_.size(), std::max({lane_search_.lanes(), lanes_for_workers_, others_workers_}));
}

/// A direction of a lane has one worker at a time, so a link that the processor limits needs more lanes than its path does. The
/// search cannot find those: the kernel does not count the time in which a worker encrypts as time with bytes to send.
void Link::add_lanes_for_workers() {
    if (lanes_for_workers_ >= choice_.workers() || !may_add_lanes()) return;
    if (std::ranges::none_of(lanes_, [](const auto &lane) { return lane->has_worker(); })) return;
    lanes_for_workers_ = choice_.workers();
    want_lanes(lanes_for_workers_);
}

void Link::want_lanes(std::size_t lanes) {
    if (dials_) dial_up_to(lanes);
    wire::FrameHeader header;
    header.kind = wire::FrameKind::want_lanes;
    header.aux = static_cast<std::uint32_t>(lanes);
    header.index = static_cast<std::uint32_t>(lanes_for_workers_);
    send_urgent(small_frame(header, {}));
}

Intake Link::on_lanes_wanted(const wire::FrameHeader &header) {
    if (header.bytes != 0 || std::max(header.aux, header.index) > wire::kMaxLanes)
        return Intake::reject("a want_lanes with a payload, or for more lanes than a link can have");
    if (!may_add_lanes()) return {};
    others_workers_ = std::max<std::size_t>(others_workers_, header.index);
    if (dials_) dial_up_to(header.aux);
    return {};
}

void Link::dial_up_to(std::size_t lanes) {
    for (; lanes_dialled_ < lanes; ++lanes_dialled_)
        dial_lane();
}

void Link::search_lanes(std::size_t most) {
    if (!up_ || closed_ || !searches_lanes()) return;
    lane_search_.use_at_least(std::max(lanes_for_workers_, others_workers_));
    const std::size_t lanes = sending_lanes();
    if (std::exchange(measured_lanes_, lanes) != lanes) {
        backlog_meter_.restart(lanes);
        if (!producers_.empty()) kick();
    }
    if (!backlog_meter_.wants_counters()) return;
    std::vector<BacklogMeter::Counters> counters;
    for (std::size_t i = 0; i < lanes; ++i) {
        const auto health = lanes_[i]->health();
        if (!health) return;
        counters.push_back({health->delivered, health->busy, health->receiver_limited});
    }
    const auto measured = backlog_meter_.observe(counters);
    if (!measured) return;
    const std::size_t before = lane_search_.lanes();
    lane_search_.observe(*measured, std::min(most, most_lanes_));
    if (lane_search_.lanes() == before) return;
    PCCL_LOG_DEBUG("the link to %s sent %.0f Mbit/s %s a backlog on %zu lanes, and continues with %zu",
                   to_string(other()).c_str(), measured->bytes_per_s * 8e-6, measured->has_backlog ? "with" : "without", lanes,
                   lane_search_.lanes());
    if (lane_search_.lanes() > lanes_.size()) want_lanes(lane_search_.lanes());
}

/// Small calls stay on the first lane, which the other end reads without its event loop (near_lanes.h). Beside a large call,
/// all frames take the lanes in turn, because one lane could otherwise take all the frames that a ring has in flight.
///
/// Brief calls take turns only on the lanes that the path needs. The lanes that were added for workers would cost them more
/// system calls and cold buffers, so they get a frame only when all earlier lanes are full.
void Link::kick_on_short_path() {
    if (!producers_.has_large()) {
        Lane &first = *lanes_.front();
        first.kick();
        if (closed_ || !first.is_busy_sending()) return;
    }
    const std::size_t lanes = sending_lanes();
    const bool is_brief = producers_.are_all_brief() && may_add_lanes();
    const std::size_t in_turn = is_brief ? std::min(lanes, lane_search_.lanes_for_path()) : lanes;
    for (bool more = true; std::exchange(more, false);) {
        const std::size_t first = next_lane_;
        for (std::size_t i = 0; i < in_turn && !closed_; ++i)
            more = lanes_[(first + i) % in_turn]->kick_one_frame() || more;
    }
    const auto is_busy = [](const auto &lane) { return lane->is_busy_sending(); };
    for (std::size_t i = in_turn; i < lanes && !closed_ && std::ranges::all_of(std::span(lanes_).first(i), is_busy); ++i)
        lanes_[i]->kick();
}

void Link::took_on_short_path(Lane &lane, const OutFrame &frame) {
    if (frame.header.bytes < kLeastMeasuredFrame) return;
    next_lane_ = number_of(lane) + 1;
    if (sending_lanes() > 1) lane.keep_little_unsent();
    if (searches_lanes()) backlog_meter_.count_frame(lane.outstanding_bytes() >= kLeastMeasuredFrame);
}

}  // namespace pccl::peer
