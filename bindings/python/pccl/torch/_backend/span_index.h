// Finds the owners of the memory that overlaps a span, without a look at all others.
#pragma once

#include <bit>
#include <cstdint>
#include <map>
#include <utility>

#include "elements.h"

namespace pccl_torch {

/// Spans of similar length share a table that is ordered by address. A search looks at the spans that begin inside the wanted
/// one, or at most one such length before it. The spans may overlap each other.
template <class Owner> class SpanIndex {
public:
    void insert(const Span &span, Owner *owner) {
        if (span.begin != span.end) tables_[length_class(span)].emplace(Key(span.begin, address_of(owner)), Entry{span, owner});
    }
    /// Erases all spans of this owner that have this beginning and a similar length.
    void erase(const Span &span, Owner *owner) {
        if (span.begin != span.end) tables_[length_class(span)].erase(Key(span.begin, address_of(owner)));
    }
    /// Returns the owner of any span that overlaps this one, or null.
    Owner *find(const Span &span) const {
        for (const auto &[longest, table] : tables_) {
            auto next = table.lower_bound(Key(span.begin - std::min(span.begin, longest - 1), 0));
            for (; next != table.end() && next->second.span.begin < span.end; ++next) {
                if (next->second.span.overlaps(span)) return next->second.owner;
            }
        }
        return nullptr;
    }

private:
    /// The beginning of a span, and the address of its owner.
    using Key = std::pair<std::uintptr_t, std::uintptr_t>;
    struct Entry {
        Span span;
        Owner *owner;
    };

    static std::uintptr_t length_class(const Span &span) { return std::bit_ceil(span.end - span.begin); }
    static std::uintptr_t address_of(Owner *owner) { return reinterpret_cast<std::uintptr_t>(owner); }

    /// The key is the greatest length of the spans in a table.
    std::map<std::uintptr_t, std::multimap<Key, Entry>> tables_;
};

}  // namespace pccl_torch
