// The part of a trainer's state that only its own peer has. An exact checkpoint holds it in addition to the outer state.
//
// Each method stores named parts. The parts come from a file, so a reader must check their sizes with has_size() when it is
// loaded.
#pragma once

#include <cstddef>
#include <cstdint>
#include <cstring>
#include <map>
#include <span>
#include <string>
#include <type_traits>
#include <vector>

#include "base/result.h"
#include "device/copy.h"

namespace pccl::train {

/// The value of Counters::held in a state that is offered from an exact checkpoint, until the members have agreed on it.
constexpr std::uint64_t kResumed = 2;

struct OwnState {
    std::vector<float> parameters;  ///< the program's, in the order of the flat state; empty: this is no exact checkpoint
    std::map<std::string, std::vector<std::byte>> parts;

    bool has(const std::string &name) const { return parts.contains(name); }
    /// True if the part has this size or does not exist.
    bool has_size(const std::string &name, std::size_t bytes) const { return !has(name) || parts.at(name).size() == bytes; }

    /// Stores values that are in host memory.
    template <class T> void put(const std::string &name, const T *values, std::size_t count = 1) {
        static_assert(std::is_trivially_copyable_v<T>);
        const auto bytes = std::as_bytes(std::span(values, count));
        parts[name].assign(bytes.begin(), bytes.end());
    }
    /// Copies a part to `values`, which must have room for it. Does nothing if the part does not exist.
    template <class T> void get(const std::string &name, T *values) const {
        static_assert(std::is_trivially_copyable_v<T>);
        const auto part = parts.find(name);
        if (part != parts.end() && !part->second.empty())
            std::memcpy(static_cast<void *>(values), part->second.data(), part->second.size());
    }

    /// As put() and get(), for memory of the host or of a device.
    Status put_buffer(const std::string &name, const void *buffer, std::size_t bytes) {
        parts[name].resize(bytes);
        return device::copy_now(parts[name].data(), buffer, bytes);
    }
    Status get_buffer(const std::string &name, void *buffer) const {
        return has(name) ? device::copy_now(buffer, parts.at(name).data(), parts.at(name).size()) : Status{};
    }
};

}  // namespace pccl::train
