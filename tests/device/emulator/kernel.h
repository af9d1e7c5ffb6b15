// A kernel, read from the PTX that nvcc has made of it. NVIDIA's "Parallel Thread Execution ISA" defines the instructions. Only
// those that PCCL's kernels use are known.
#pragma once

#include <array>
#include <cstdint>
#include <string>
#include <string_view>
#include <vector>

namespace emulator {

using Word = std::uint64_t;

/// `pack` and `unpack` are the forms of `mov` between one register and two of half its size.
enum class Opcode : std::uint8_t {
    // clang-format off
    abs, add, bit_and, atom, bar, bfi, bra, cvt, cvta, div, ld, max, min, mov, mul, neg, bit_not, bit_or,
    prmt, rcp, redux, rem, ret, selp, setp, shf, shfl, shl, shr, st, sub, bit_xor, pack, unpack
    // clang-format on
};

struct Type {
    char kind = 0;  ///< as in PTX: b, u, s or f
    std::uint8_t bits = 64;
};

/// How two values compare. A comparison of `setp` is a set of these.
enum Order : std::uint8_t { kLess = 1, kEqual = 2, kGreater = 4, kUnordered = 8 };

struct Instruction {
    static constexpr std::uint32_t kAlways = UINT32_MAX;

    Opcode opcode{};
    Type type, source;          ///< `source`: of a conversion
    std::uint8_t elements = 1;  ///< of a vector that is loaded or stored
    std::uint8_t true_for = 0;  ///< of Order
    bool high = false;          ///< the upper half of a product
    bool parameter = false;     ///< the address is an offset in the kernel's parameters
    std::uint32_t guard = kAlways;
    std::array<std::uint32_t, 6> operands{};  ///< registers, in the order of the text. Constants have registers too
    std::int64_t offset = 0;                  ///< of an address, or the target of a branch
};

/// Every kernel has two parameters: a structure, and a 64-bit number.
struct Kernel {
    static constexpr std::uint32_t kThreadRegister = 0, kBlockRegister = 1;

    std::string name;
    std::size_t structure_bytes = 0;
    std::vector<Instruction> code;
    std::vector<Word> registers;  ///< their values at the start

    std::size_t number_offset() const { return (structure_bytes + 7) / 8 * 8; }
};

Kernel read_kernel(std::string_view module, const std::string &name);

}  // namespace emulator
