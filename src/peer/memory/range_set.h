// Ranges of memory, with a quick test for overlap. One thread.
#pragma once

#include <algorithm>
#include <array>
#include <bit>
#include <cstdint>
#include <map>
#include <optional>
#include <tuple>

#include "peer/memory/buffer_view.h"

namespace pccl::peer {

class RangeSet {
public:
    /// A range can be added several times.
    void add(ConstBufferView range) {
        if (range.bytes() > 0) ++counts_[key_of(range)];
    }
    void remove(ConstBufferView range) {
        const auto found = counts_.find(key_of(range));
        if (found != counts_.end() && --found->second == 0) counts_.erase(found);
    }

    /// Ranges are sorted by the magnitude of their length first, which bounds how far before `range` an overlap can begin.
    bool overlaps(ConstBufferView range) const {
        const std::uintptr_t begin = range.address(), end = begin + range.bytes();
        for (auto at = counts_.begin(); begin != end && at != counts_.end();) {
            const std::uintptr_t longest = std::get<0>(at->first);
            at = counts_.lower_bound({longest, begin > longest ? begin - longest : 0, 0});
            for (; at != counts_.end() && at->first < Key{longest, end, 0}; ++at) {
                if (std::get<2>(at->first) > begin) return true;
            }
            at = counts_.upper_bound({longest, UINTPTR_MAX, UINTPTR_MAX});
        }
        return false;
    }

private:
    using Key = std::tuple<std::uintptr_t, std::uintptr_t, std::uintptr_t>;  ///< the longest length of its magnitude, begin, end
    static Key key_of(ConstBufferView range) {
        return {std::bit_floor(range.bytes()) * 2 - 1, range.address(), range.address() + range.bytes()};
    }

    std::map<Key, std::size_t> counts_;
};

/// The buffers of the operations in flight.
class BuffersInUse {
public:
    struct Buffers {
        std::array<ConstBufferView, 2> read, written;
    };

    void add(const Buffers &buffers) {
        if (latest_) change(*latest_, &RangeSet::add);
        latest_ = buffers;
    }
    void remove(const Buffers &buffers) {
        const auto is_same = [](ConstBufferView a, ConstBufferView b) {
            return a.address() == b.address() && a.bytes() == b.bytes();
        };
        if (latest_ && std::ranges::equal(latest_->read, buffers.read, is_same) &&
            std::ranges::equal(latest_->written, buffers.written, is_same))
            return latest_.reset();
        change(buffers, &RangeSet::remove);
    }
    /// True if one side writes memory that the other one reads or writes.
    bool conflicts(const Buffers &buffers) const {
        const Buffers latest = latest_.value_or(Buffers{});
        const auto is_in = [](ConstBufferView range, const RangeSet &set, const auto &two) {
            return set.overlaps(range) || range.overlaps(two[0]) || range.overlaps(two[1]);
        };
        const auto is_written = [&](ConstBufferView range) { return is_in(range, written_, latest.written); };
        const auto is_used = [&](ConstBufferView range) { return is_written(range) || is_in(range, read_, latest.read); };
        return std::ranges::any_of(buffers.read, is_written) || std::ranges::any_of(buffers.written, is_used);
    }

private:
    void change(const Buffers &buffers, void (RangeSet::*how)(ConstBufferView)) {
        for (const ConstBufferView range : buffers.read)
            (read_.*how)(range);
        for (const ConstBufferView range : buffers.written)
            (written_.*how)(range);
    }

    RangeSet read_, written_;
    std::optional<Buffers> latest_;  ///< not in the sets, so that a single operation allocates nothing
};

}  // namespace pccl::peer
