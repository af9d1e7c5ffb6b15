// The part of a trainer's state that only its own peer has. An exact checkpoint holds it in addition to the outer state.
//
// Each method stores named parts. The parts come from a file, so a reader must check their sizes with has_size() when it is
// loaded. Large parts are not copied: they are read from the trainer's buffers while the file is written, and from the file when
// the run resumes.
#pragma once

#include <algorithm>
#include <cstddef>
#include <cstdint>
#include <functional>
#include <map>
#include <memory>
#include <span>
#include <string>
#include <type_traits>
#include <vector>

#include "base/result.h"
#include "device/copy.h"
#include "train/state/layout.h"

namespace pccl::train {

/// The named parts that an exact checkpoint saves for one peer, in addition to the outer state that all members share.
struct OwnState {
    /// Large parts pass through host memory in pieces of this size.
    static constexpr std::size_t kPieceBytes = std::size_t{1} << 20U;

    /// Copies bytes of a part to host memory. `offset` and `bytes` are multiples of the size of its elements.
    using Read = std::function<Status(std::size_t offset, void *out, std::size_t bytes)>;
    struct Part {
        std::size_t bytes = 0;
        Read read;
    };

    /// Reads the program's parameter values for a segment of at most kPieceBytes. It is empty if the checkpoint is not exact.
    std::function<Status(const Segment &, float *out)> parameters;
    std::map<std::string, Part> parts;
    /// The caller would like to copy the outer parameters and the momentum while the training continues.
    bool wants_reading = false;
    /// If the method grants that wish, those two buffers do not change while this exists (readers.h).
    std::shared_ptr<void> reading;

    bool has(const std::string &name) const { return parts.contains(name); }
    /// Returns whether the part has this size or does not exist.
    bool has_size(const std::string &name, std::size_t bytes) const { return !has(name) || parts.at(name).bytes == bytes; }

    /// Stores a copy of values that are in host memory.
    template <class T> void put(const std::string &name, const T *values, std::size_t count = 1) {
        static_assert(std::is_trivially_copyable_v<T>);
        static_cast<void>(put_buffer(name, values, count * sizeof(T)));
    }
    /// Copies a small part to `values`, which must be large enough. Does nothing if the part does not exist.
    template <class T> void get(const std::string &name, T *values) const {
        static_assert(std::is_trivially_copyable_v<T>);
        if (has(name)) static_cast<void>(parts.at(name).read(0, values, parts.at(name).bytes));
    }

    /// Stores a copy of a buffer that is in the memory of the host or of a device.
    Status put_buffer(const std::string &name, const void *buffer, std::size_t bytes) {
        const auto copy = std::make_shared<std::vector<std::byte>>(bytes);
        parts[name] = {bytes,
                       [copy](std::size_t at, void *out, std::size_t n) { return device::copy_now(out, copy->data() + at, n); }};
        return device::copy_now(copy->data(), buffer, bytes);
    }
    /// Stores a reference to a buffer of the host or of a device, without a copy. The buffer must not change while this object is
    /// used.
    void refer_to(const std::string &name, const void *buffer, std::size_t bytes) {
        const auto *const first = static_cast<const std::byte *>(buffer);
        parts[name] = {bytes, [first](std::size_t at, void *out, std::size_t n) { return device::copy_now(out, first + at, n); }};
    }
    /// Copies a part, or `bytes` of it from `offset` on, to memory of the host or of a device.
    Status get_buffer(const std::string &name, void *buffer, std::size_t offset = 0, std::size_t bytes = SIZE_MAX) const {
        if (!has(name)) return {};
        bytes = std::min(bytes, parts.at(name).bytes - offset);
        std::vector<std::byte> piece(std::min(bytes, kPieceBytes));
        for (std::size_t at = 0; at < bytes; at += kPieceBytes) {
            const std::size_t n = std::min(kPieceBytes, bytes - at);
            PCCL_TRY(parts.at(name).read(offset + at, piece.data(), n));
            PCCL_TRY(device::copy_now(static_cast<std::byte *>(buffer) + at, piece.data(), n));
        }
        return {};
    }

    /// Calls `use(piece, values)` with the program's parameters of a segment, piece by piece.
    template <class Use> Status for_each_piece(const Segment &segment, Use use) const {
        std::vector<float> values(std::min(segment.count, kPieceBytes / sizeof(float)));
        for (std::size_t i = 0; i < segment.count; i += values.size()) {
            const Segment piece{segment.parameter, segment.first + i, std::min(values.size(), segment.count - i), 0};
            PCCL_TRY(parameters(piece, values.data()));
            use(piece, values.data());
        }
        return {};
    }
};

}  // namespace pccl::train
