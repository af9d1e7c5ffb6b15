// The numbers by which two ends of a connection recognize PCCL and the version of its protocol.
#pragma once

#include <cstdint>

namespace pccl::wire {

inline constexpr std::uint32_t kMagic = 0x4c434350;  // "PCCL"
inline constexpr std::uint16_t kVersion = 28;

}  // namespace pccl::wire
