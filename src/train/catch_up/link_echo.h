// Measures the link of a peer that is no member: up to four members send its bytes back. They do not pause their averages for
// that.
#pragma once

#include <algorithm>
#include <optional>

#include "kernel/hash.h"
#include "train/catch_up/catch_up_notes.h"
#include "train/run/clock.h"
#include "train/simd/bytes.h"
#include "wire/fetch_calls.h"

namespace pccl::train {

/// Sends test messages to members, and computes the bandwidth from the time until all have come back.
class LinkEcho {
public:
    /// Returns the size of an echo that tests this rate. A busy processor or TCP's slow start would distort a smaller one.
    static std::size_t bytes_for(double bytes_per_s, double round_trip_s) {
        return static_cast<std::size_t>(std::clamp(bytes_per_s * std::clamp(20.0 * round_trip_s, 0.5, 5.0), 1024.0, 32e6));
    }

    /// Begins an echo of `bytes` bytes. They are random, because links can compress. Answers to an earlier echo no longer count.
    void send(wire::FetchCalls &calls, std::span<const PeerId> members, std::size_t bytes, Clock::Time now) {
        constexpr std::size_t kMostPartners = 4;
        std::vector<std::byte> note;
        append(note, CatchUpAsk{.piece = kEcho});
        awaited_ = std::max(std::clamp<std::size_t>(bytes / 1024, 4, 32), 1 + 2 * bytes / wire::kMaxFetchAskBytes);
        for (std::uint64_t word = ++number_; note.size() <= sizeof(CatchUpAsk) + bytes / awaited_;
             word = kernel::checksum(&word, sizeof word))
            append(note, word);
        for (std::size_t i = 0; i < awaited_; ++i)
            calls.ask(members[i % std::min(members.size(), kMostPartners)], note);
        sent_at_ = now;
        note_bytes_ = bytes / awaited_;
        bytes_ = 0;
    }
    /// Takes the bytes that follow the header of an answer, and returns whether they complete the echo.
    bool completes(std::span<const std::byte> bytes) {
        std::uint64_t number = 0;
        if (!take(bytes, number) || number != number_ || awaited_ == 0) return false;
        bytes_ += note_bytes_;
        return --awaited_ == 0;
    }
    void cancel() { awaited_ = 0; }

    bool is_open() const { return awaited_ != 0; }
    Clock::Time sent_at() const { return sent_at_; }
    /// Returns the measured bandwidth. It adds a fifth, because the transfers in the two directions overlap only in part.
    double bytes_per_s(Clock::Time now) const {
        return 1.2 * static_cast<double>(bytes_) / std::max(seconds_of(now - sent_at_), 1e-6);
    }

private:
    Clock::Time sent_at_;
    std::uint64_t number_ = 0;
    /// The number of messages of the echo that have not come back yet.
    std::size_t awaited_ = 0;
    std::size_t note_bytes_ = 0;
    std::size_t bytes_ = 0;
};

}  // namespace pccl::train
