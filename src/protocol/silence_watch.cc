// See silence_watch.h.
#include "protocol/silence_watch.h"

#include <algorithm>

namespace pccl::protocol {
namespace {

/// The average of the delay is taken over this many heartbeats.
constexpr int kAveraged = 64;
/// A heartbeat can be this many times later than the average.
constexpr int kLatePerAverage = 4;
/// A peer whose connection a router has reset notices the silence, and comes back, within this many heartbeats.
constexpr int kReconnectHeartbeats = 6;

}  // namespace

void SilenceWatch::on_connection(Time now, PeerId id, const wire::FixedGroup &fixed) {
    Watched &peer = peers_.at(id);
    peer.last_heard = now;
    peer.returns_by.reset();
    peer.reconnects = false;
    peer.own_timeout.reset();
    if (fixed.size != 0 && fixed.silence_ms != 0) peer.own_timeout = std::chrono::milliseconds(fixed.silence_ms);
}

void SilenceWatch::on_heartbeat(Time now, PeerId id, const wire::Heartbeat &heartbeat) {
    Watched &peer = peers_.at(id);
    if (peers_.size() > kLargeRun && peer.clock_arrived != Time{}) {
        const Duration late = now - peer.clock_arrived - options_.heartbeat_interval;
        average_delay_ += (std::clamp(late, Duration(0), options_.heartbeat_timeout) - average_delay_) / kAveraged;
    }
    peer.reconnects = heartbeat.reconnects;
    peer.clock_us = heartbeat.clock_us;
    peer.clock_arrived = now;
}

void SilenceWatch::await_return(Time now, PeerId id) {
    Watched &peer = peers_.at(id);
    if (!peer.reconnects) peer.returns_by = now + kReconnectHeartbeats * options_.heartbeat_interval;
    next_look_ = std::min(next_look_, lost_at(id));
}

void SilenceWatch::excuse(Time now, Duration time) {
    for (auto &[id, peer] : peers_) {
        peer.last_heard = std::min(now, peer.last_heard + time);
        if (peer.returns_by) peer.returns_by = *peer.returns_by + time;
    }
}

bool SilenceWatch::take_heartbeat(Time now) {
    if (now < next_heartbeat_) return false;
    next_heartbeat_ = now + options_.heartbeat_interval;
    return true;
}

wire::Heartbeat SilenceWatch::heartbeat_for(Time now, PeerId id) const {
    const Watched &peer = peers_.at(id);
    wire::Heartbeat beat;
    beat.clock_us = static_cast<std::uint64_t>(now.since_origin.count());
    beat.echo_us = peer.clock_us;
    beat.echo_age_us = static_cast<std::uint64_t>((now - peer.clock_arrived).count());
    return beat;
}

std::vector<PeerId> SilenceWatch::find_silent(Time now) {
    std::vector<PeerId> silent;
    next_look_ = next_heartbeat_ + options_.heartbeat_timeout;
    for (const auto &[id, peer] : peers_) {
        if (const Time end = lost_at(id); now >= end)
            silent.push_back(id);
        else
            next_look_ = std::min(next_look_, end);
    }
    return silent;
}

/// Where hundreds of processes share a few cores, all are late, and none is lost.
Duration SilenceWatch::limit_of(PeerId id) const {
    return timeout_of(id) + (peers_.size() > kLargeRun ? kLatePerAverage * average_delay_ : Duration(0));
}

/// Returns the time at which the peer is removed unless bytes arrive from it.
Time SilenceWatch::lost_at(PeerId id) const {
    const Watched &peer = peers_.at(id);
    const Time silent_too_long = peer.last_heard + limit_of(id);
    return peer.returns_by ? std::min(*peer.returns_by, silent_too_long) : silent_too_long;
}

}  // namespace pccl::protocol
