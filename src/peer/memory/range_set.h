// Keeps sets of memory ranges, with a fast test for overlap. They are not thread-safe.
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

/// A RangeSet is a multiset of memory ranges that can quickly tell whether another range overlaps any of them.
class RangeSet {
public:
    /// Adds `range` unless it is empty. A range that is added several times must be removed as many times.
    void add(ConstBufferView range) {
        if (range.bytes() > 0) ++counts_[key_of(range)];
    }
    void remove(ConstBufferView range) {
        const auto found = counts_.find(key_of(range));
        if (found != counts_.end() && --found->second == 0) counts_.erase(found);
    }

    /// Returns true if `range` overlaps a range in the set. The set is grouped by length, in powers of two. That bounds, for each
    /// group, how far before `range` an overlapping range can begin.
    bool overlaps(ConstBufferView range) const {
        const std::uintptr_t begin = range.address();
        const std::uintptr_t end = begin + range.bytes();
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
    /// A Key has three values: the range's length rounded up to the form 2^n - 1, its begin address, and its end address.
    using Key = std::tuple<std::uintptr_t, std::uintptr_t, std::uintptr_t>;
    static Key key_of(ConstBufferView range) {
        return {std::bit_floor(range.bytes()) * 2 - 1, range.address(), range.address() + range.bytes()};
    }

    std::map<Key, std::size_t> counts_;
};

/// Tracks the buffers of the operations in flight, to detect a new operation whose buffers conflict with them.
class BuffersInUse {
public:
    /// Lists the memory that one operation reads and writes.
    struct Buffers {
        std::array<ConstBufferView, 2> read;
        std::array<ConstBufferView, 2> written;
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
    /// Returns true if an operation with `buffers` would write memory that an operation in flight uses, or read memory that one
    /// writes.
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

    RangeSet read_;
    RangeSet written_;
    /// Holds the buffers that were added last. They are kept out of the two sets, so that a single operation allocates no memory.
    std::optional<Buffers> latest_;
};

}  // namespace pccl::peer
