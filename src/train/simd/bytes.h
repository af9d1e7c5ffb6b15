// Writes structs of plain numbers to a sequence of bytes and reads them back, little-endian. Pure.
#pragma once

#include <bit>
#include <cstddef>
#include <cstring>
#include <span>
#include <type_traits>
#include <vector>

namespace pccl::train {

static_assert(std::endian::native == std::endian::little);

template <class Record> void append(std::vector<std::byte> &out, const Record &record) {
    static_assert(std::is_trivially_copyable_v<Record>);
    out.resize(out.size() + sizeof record);
    std::memcpy(&out[out.size() - sizeof record], &record, sizeof record);
}

/// Reads a record from the beginning of `bytes`, and removes it there. Returns false if there are too few bytes.
template <class Record> bool take(std::span<const std::byte> &bytes, Record &record) {
    static_assert(std::is_trivially_copyable_v<Record>);
    if (bytes.size() < sizeof record) return false;
    std::memcpy(static_cast<void *>(&record), bytes.data(), sizeof record);
    bytes = bytes.subspan(sizeof record);
    return true;
}

}  // namespace pccl::train
