// The last events of a communicator, in a ring of fixed memory: calls, frames, and notes about views and losses. A trace file
// (trace_file.h) then shows what this peer did, and for whom it waited.
//
// Recording an event copies 64 bytes. I/O thread only.
#pragma once

#include <algorithm>
#include <cstddef>
#include <cstdint>
#include <deque>
#include <string>
#include <vector>

#include "base/ids.h"
#include "base/time.h"
#include "wire/frame.h"

namespace pccl::peer {

/// One event. Times are those of this peer's clock.
struct TraceEvent {
    enum class Kind : std::uint8_t { call, sent, received, note };

    Time end;               ///< when the call or the transfer of the frame ended
    const char *name = "";  ///< constant text
    std::uint64_t epoch = 0, tag = 0, bytes = 0;
    std::uint32_t duration_us = 0;
    std::uint32_t seq = 0, index = 0, aux = 0;  ///< of a frame. Call: `aux` is its result. Note: `aux` is the number of its text
    std::uint32_t other = 0;                    ///< of a frame: the peer at the other end
    std::uint16_t hop = 0;
    Kind kind = Kind::note;
    std::uint8_t lane = 0;
};
static_assert(sizeof(TraceEvent) == 64);

/// The content of a recorder at one moment.
struct Trace {
    Time taken;
    std::vector<TraceEvent> events;  ///< oldest first; calls in flight are at the end, and end at `taken`
    std::deque<std::string> texts;   ///< of notes
    std::uint32_t first_text = 0;    ///< number of the first of them

    /// "" if the text is no longer kept.
    std::string text(const TraceEvent &note) const {
        const std::uint32_t index = note.aux - first_text;
        return index < texts.size() ? texts[index] : "";
    }
};

class FlightRecorder {
public:
    static constexpr std::size_t kEvents = 16384, kTexts = 512, kLongestText = 512;

    FlightRecorder() { events_.reserve(kEvents); }  // memory that is not written costs nothing

    void add(const TraceEvent &event) {
        if (events_.size() < kEvents)
            events_.push_back(event);
        else
            events_[next_] = event;
        next_ = (next_ + 1) % kEvents;
    }

    /// `began`: Time{} if only the end is known.
    void frame(TraceEvent::Kind kind, const wire::FrameHeader &header, PeerId other, std::size_t lane, Time began) {
        TraceEvent event;
        event.end = monotonic_now();
        event.name = wire::name_of(header.kind);
        event.epoch = header.epoch;
        event.tag = header.tag;
        event.bytes = header.bytes;
        if (began != Time{}) event.duration_us = microseconds(event.end - began);
        event.seq = header.seq;
        event.index = header.index;
        event.aux = header.aux;
        event.other = static_cast<std::uint32_t>(other.value);
        event.hop = header.hop;
        event.kind = kind;
        event.lane = static_cast<std::uint8_t>(lane);
        add(event);
    }

    void note(std::string text) {
        if (text.size() > kLongestText) text.resize(kLongestText);
        texts_.push_back(std::move(text));
        if (texts_.size() > kTexts) {
            texts_.pop_front();
            ++first_text_;
        }
        TraceEvent event;
        event.end = monotonic_now();
        event.aux = first_text_ + static_cast<std::uint32_t>(texts_.size()) - 1;
        add(event);
    }

    Trace trace() const {
        Trace trace{monotonic_now(), {}, texts_, first_text_};
        trace.events.reserve(events_.size());
        const std::size_t oldest = events_.size() < kEvents ? 0 : next_;
        trace.events.assign(events_.begin() + static_cast<std::ptrdiff_t>(oldest), events_.end());
        trace.events.insert(trace.events.end(), events_.begin(), events_.begin() + static_cast<std::ptrdiff_t>(oldest));
        return trace;
    }

    static std::uint32_t microseconds(Duration duration) {
        return static_cast<std::uint32_t>(std::clamp<Duration::rep>(duration.count(), 0, UINT32_MAX));
    }

private:
    std::vector<TraceEvent> events_;  ///< at most kEvents
    std::size_t next_ = 0;            ///< the place of the next event; once all are in use, that of the oldest
    std::deque<std::string> texts_;
    std::uint32_t first_text_ = 0;
};

}  // namespace pccl::peer
