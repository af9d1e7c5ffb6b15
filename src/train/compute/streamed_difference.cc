// See train/compute/streamed_difference.h.
#include "train/compute/streamed_difference.h"

#include <algorithm>
#include <utility>

#include "device/outer_element.h"
#include "train/compute/squares.h"
#include "train/simd/vector.h"

namespace pccl::train {

static_assert(DeviceBus::kPiece % device::kSquareRun == 0);

StreamedDifference::StreamedDifference(DeviceBus &bus, const Fragment &fragment, const float *start)
    : bus_(bus), fragment_(fragment), start_(start), pieces_((fragment.count + DeviceBus::kPiece - 1) / DeviceBus::kPiece),
      lanes_((fragment.count + device::kSquareRun - 1) / device::kSquareRun * device::kSquareLanes) {}

std::size_t StreamedDifference::count_of(std::size_t index) const {
    return std::min(DeviceBus::kPiece, fragment_.count - index * DeviceBus::kPiece);
}

/// The caller holds the piece's mutex, as for hold().
void StreamedDifference::fetch(std::size_t index) {
    pieces_[index].copy = bus_.fetch(fragment_, fragment_.first + index * DeviceBus::kPiece, count_of(index));
    pieces_[index].state = Piece::State::copying;
}

void StreamedDifference::hold(std::size_t index) {
    Piece &piece = pieces_[index];
    if (piece.state != Piece::State::copying) fetch(index);
    if (index + 1 < pieces_.size()) {
        const std::lock_guard lock(pieces_[index + 1].mutex);
        if (pieces_[index + 1].state == Piece::State::unread) fetch(index + 1);
    }
    if (const std::lock_guard lock(spare_mutex_); !spare_.empty()) {
        piece.values = std::move(spare_.back());
        spare_.pop_back();
    }
    const std::size_t first = index * DeviceBus::kPiece, flat = fragment_.first + first, count = count_of(index);
    piece.values.resize(count);
    bus_.subtract(std::exchange(piece.copy, {}), fragment_, flat, count, start_ + flat, piece.values.data());
    piece.state = Piece::State::held;
    piece.left = count;
    if (std::exchange(piece.is_measured, true)) return;
    for (std::size_t i = 0; i < count; i += device::kSquareRun) {
        float *const lanes = &lanes_[(first + i) / device::kSquareRun * device::kSquareLanes];
        add_squares(lanes, &piece.values[i], std::min(device::kSquareRun, count - i));
    }
}

void StreamedDifference::read(std::size_t first, std::size_t count, float *out) {
    for (std::size_t done = 0; done < count;) {
        const std::size_t index = (first + done) / DeviceBus::kPiece, skipped = (first + done) % DeviceBus::kPiece;
        const std::size_t n = std::min(count - done, count_of(index) - skipped);
        Piece &piece = pieces_[index];
        const std::lock_guard lock(piece.mutex);
        if (piece.state != Piece::State::held) hold(index);
        std::copy_n(&piece.values[skipped], n, out + done);
        done += n;
        piece.left -= std::min(piece.left, n);
        if (piece.left > 0) continue;
        piece.state = Piece::State::used;
        const std::lock_guard spare_lock(spare_mutex_);
        spare_.push_back(std::exchange(piece.values, {}));
    }
}

void StreamedDifference::rewind() {
    for (Piece &piece : pieces_) {
        if (piece.state == Piece::State::copying) bus_.drop(std::exchange(piece.copy, {}));
        piece.values = Values();
        piece.state = Piece::State::unread;
    }
}

double StreamedDifference::squares() {
    Values unused;
    for (std::size_t index = 0; index < pieces_.size(); ++index) {
        if (pieces_[index].is_measured) continue;
        unused.resize(count_of(index));
        read(index * DeviceBus::kPiece, unused.size(), unused.data());
    }
    return sum_of_lanes(lanes_);
}

}  // namespace pccl::train
