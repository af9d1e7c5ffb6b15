// See machine.h. A register holds its value in its low bits, and each instruction extends what it reads by its own type.
#include "machine.h"

#include <algorithm>
#include <bit>
#include <cmath>
#include <cstring>
#include <map>
#include <random>
#include <utility>

#include "memory.h"
#include "stop.h"

namespace emulator {
namespace {

constexpr unsigned kLanes = 32;
using Signed = std::int64_t;
__extension__ using Wide = unsigned __int128;

[[gnu::always_inline]] inline Word extended(Word value, Type type) {
    const unsigned unused = 64U - type.bits;
    return type.kind == 's' ? static_cast<Word>(static_cast<Signed>(value << unused) >> unused) : value << unused >> unused;
}

double real(Word value, Type type) {
    return type.bits == 32 ? std::bit_cast<float>(static_cast<std::uint32_t>(value)) : std::bit_cast<double>(value);
}

/// A sum, product or quotient of float32 that is first rounded to double gets the same bits. A NaN has those of NVIDIA's GPUs.
Word rounded(double value, Type type) {
    if (type.bits == 64) return std::bit_cast<Word>(value);
    return std::isnan(value) ? 0x7FFFFFFF : std::bit_cast<std::uint32_t>(static_cast<float>(value));
}

template <class Number> Order order_of(Number a, Number b) {
    return a < b ? kLess : a == b ? kEqual : a > b ? kGreater : kUnordered;
}

Order order_of(Word a, Word b, Type type) {
    if (type.kind == 'f') return order_of(real(a, type), real(b, type));
    return type.kind == 's' ? order_of(static_cast<Signed>(a), static_cast<Signed>(b)) : order_of(a, b);
}

Word converted(Word value, Type to, Type from) {
    if (from.kind != 'f' && to.kind != 'f') return extended(value, to);
    if (from.kind != 'f' && from.bits < 64) return rounded(static_cast<double>(static_cast<Signed>(value)), to);
    if (from.kind != 'f' || to.kind != 's' || to.bits != 32) stop("unknown conversion");
    const double number = real(value, from);
    if (std::isnan(number)) return from.bits == 64 ? 0x80000000 : 0;
    return static_cast<Word>(static_cast<Signed>(std::clamp<double>(number, INT32_MIN, INT32_MAX)));
}

/// Each half byte of `choice` selects one of eight bytes, or its sign.
Word permuted(Word bytes, Word choice) {
    Word result = 0;
    for (unsigned i = 0; i < 4; ++i, choice >>= 4U) {
        const Word byte = bytes >> (8 * (choice & 7U)) & 0xFFU;
        result |= ((choice & 8U) != 0 ? (byte >> 7U) * 0xFF : byte) << (8 * i);
    }
    return result;
}

Word compute_real(const Instruction &in, double a, double b) {
    switch (in.opcode) {
    case Opcode::add: return rounded(a + b, in.type);
    case Opcode::sub: return rounded(a - b, in.type);
    case Opcode::mul: return rounded(a * b, in.type);
    case Opcode::div: return rounded(a / b, in.type);
    case Opcode::rcp: return rounded(1 / a, in.type);
    case Opcode::abs: return rounded(std::fabs(a), in.type);
    case Opcode::neg: return rounded(-a, in.type);
    default: stop("unknown instruction on floats");
    }
}

[[gnu::always_inline]] inline Word compute_integer(const Instruction &in, Word a, Word b, const Word *registers) {
    const bool is_signed = in.type.kind == 's';
    const auto signed_a = static_cast<Signed>(a), signed_b = static_cast<Signed>(b);
    const auto operand = [&](std::size_t i) { return static_cast<std::uint32_t>(registers[in.operands[i]]); };
    switch (in.opcode) {
    case Opcode::add: return a + b;
    case Opcode::sub: return a - b;
    case Opcode::mul:
        if (in.high && is_signed) stop("unknown: mul.hi with a sign");
        return in.high ? static_cast<Word>(Wide{a} * b >> in.type.bits) : a * b;
    case Opcode::div: return is_signed ? static_cast<Word>(signed_a / signed_b) : a / b;
    case Opcode::rem: return is_signed ? static_cast<Word>(signed_a % signed_b) : a % b;
    case Opcode::abs: return signed_a < 0 ? 0 - a : a;
    case Opcode::neg: return 0 - a;
    case Opcode::min: return order_of(a, b, in.type) == kLess ? a : b;
    case Opcode::max: return order_of(a, b, in.type) == kLess ? b : a;
    case Opcode::bit_and: return a & b;
    case Opcode::bit_or: return a | b;
    case Opcode::bit_xor: return a ^ b;
    case Opcode::bit_not: return ~a;
    case Opcode::shl: return operand(2) >= in.type.bits ? 0 : a << operand(2);
    case Opcode::shr:
        if (is_signed) return static_cast<Word>(signed_a >> std::min(operand(2), 63U));
        return operand(2) >= in.type.bits ? 0 : a >> operand(2);
    case Opcode::shf: return (b << 32U | a) << (operand(3) & 31U) >> 32U;
    case Opcode::prmt: return permuted(b << 32U | a, operand(3));
    case Opcode::bfi: {
        const Word field = ((Word{1} << operand(4)) - 1) << operand(3);
        return (b & ~field) | (a << operand(3) & field);
    }
    default: stop("unknown instruction on integers");
    }
}

class Warp {
public:
    explicit Warp(const Launch &launch) : launch_(launch), kernel_(*launch.kernel), lanes_(registers_for(kernel_)) {}

    void run(unsigned block, unsigned first_thread) {
        for (unsigned lane = 0; lane < kLanes; ++lane) {
            lanes_[lane][Kernel::kThreadRegister] = first_thread + lane;
            lanes_[lane][Kernel::kBlockRegister] = block;
        }
        thread_local std::minstd_rand random;  // NOLINT(cert-msc*): the same orders in every run
        for (std::size_t start = 0;;) {
            const auto order = static_cast<unsigned>(random() % kLanes);
            const std::size_t met = run_lane(lanes_[order].data(), start);
            for (unsigned turn = 1; turn < kLanes; ++turn) {
                if (run_lane(lanes_[order ^ turn].data(), start) != met) stop("the lanes of a warp diverge in " + kernel_.name);
            }
            if (kernel_.code[met].opcode == Opcode::ret) return;
            if (kernel_.code[met].opcode != Opcode::bar) exchange(kernel_.code[met]);
            start = met + 1;
        }
    }

private:
    using Lanes = std::array<std::vector<Word>, kLanes>;

    /// A large kernel has thousands of registers, so a thread keeps them.
    static Lanes &registers_for(const Kernel &kernel) {
        thread_local std::map<const Kernel *, Lanes> all;
        const auto [entry, is_new] = all.try_emplace(&kernel);
        if (is_new) entry->second.fill(kernel.registers);
        return entry->second;
    }

    /// redux.max has the operands (result, value, mask), and shfl.bfly (result, flag, value, distance, limit, mask).
    void exchange(const Instruction &in) {
        std::array<Word, kLanes> values{};
        const bool reduces = in.opcode == Opcode::redux;
        for (unsigned lane = 0; lane < kLanes; ++lane) {
            if (static_cast<std::uint32_t>(lanes_[lane][in.operands[reduces ? 2 : 5]]) != UINT32_MAX)
                stop("unknown: part of a warp");
            values[lane] = extended(lanes_[lane][in.operands[reduces ? 1 : 2]], in.type);
        }
        const Word largest = std::ranges::max(values, {}, [](Word value) { return static_cast<Signed>(value); });
        for (unsigned lane = 0; lane < kLanes; ++lane)
            lanes_[lane][in.operands[0]] = reduces ? largest : values[lane ^ (lanes_[lane][in.operands[3]] % kLanes)];
    }

    /// Returns the place of the instruction at which the lane waits for the others.
    std::size_t run_lane(Word *registers, std::size_t at) {
        for (const Instruction *const code = kernel_.code.data();; ++at) {
            const Instruction &in = code[at];
            if (in.guard != Instruction::kAlways && (registers[in.guard] & 1U) == 0) continue;
            Word &result = registers[in.operands[0]];
            const Word a = extended(registers[in.operands[1]], in.type), b = extended(registers[in.operands[2]], in.type);
            const unsigned half = in.type.bits / 2U;
            switch (in.opcode) {
            case Opcode::ret:
            case Opcode::bar:
            case Opcode::shfl:
            case Opcode::redux: return at;
            case Opcode::bra: at = static_cast<std::size_t>(in.offset) - 1; break;
            case Opcode::mov:
            case Opcode::cvta: result = a; break;
            case Opcode::pack: result = (a & ((Word{1} << half) - 1)) | b << half; break;
            case Opcode::unpack:
                result = b;
                registers[in.operands[1]] = b >> half;
                break;
            case Opcode::selp: result = (registers[in.operands[3]] & 1U) != 0 ? a : b; break;
            case Opcode::setp: result = (in.true_for & order_of(a, b, in.type)) != 0 ? 1 : 0; break;
            case Opcode::cvt: result = converted(extended(registers[in.operands[1]], in.source), in.type, in.source); break;
            case Opcode::ld: load(in, registers); break;
            case Opcode::st: store(in, registers); break;
            case Opcode::atom: result = lower(in, a, b); break;
            default:
                result = in.type.kind == 'f' ? compute_real(in, real(a, in.type), real(b, in.type))
                                             : compute_integer(in, a, b, registers);
            }
        }
    }

    void load(const Instruction &in, Word *registers) {
        const std::size_t bytes = in.type.bits / 8U;
        const std::byte *const from =
            in.parameter ? parameter(in, registers[in.operands[in.elements]]) : memory(in, registers[in.operands[in.elements]]);
        for (std::size_t i = 0; i < in.elements; ++i) {
            Word value = 0;
            for (std::size_t k = 0; k < bytes; ++k)
                value |= std::to_integer<Word>(from[i * bytes + k]) << (8 * k);
            registers[in.operands[i]] = extended(value, in.type);
        }
    }

    void store(const Instruction &in, const Word *registers) {
        const std::size_t bytes = in.type.bits / 8U;
        std::byte *const to = memory(in, registers[in.operands[0]]);
        for (std::size_t i = 0; i < in.elements; ++i)
            std::memcpy(to + i * bytes, &registers[in.operands[i + 1]], bytes);
    }

    /// atom.min. Returns the value before.
    Word lower(const Instruction &in, Word address, Word value) {
        if (in.type.kind != 'u' || in.type.bits != 64) stop("unknown type of atom.min");
        Word &target = *reinterpret_cast<Word *>(memory(in, address));
        return std::exchange(target, std::min(target, value));
    }

    static std::size_t bytes_of(const Instruction &in) { return std::size_t{in.elements} * in.type.bits / 8; }

    const std::byte *parameter(const Instruction &in, Word base) const {
        const Word offset = base + static_cast<Word>(in.offset);
        if (offset + bytes_of(in) > launch_.parameters.size()) stop("a read outside the parameters of " + kernel_.name);
        return &launch_.parameters[offset];
    }

    std::byte *memory(const Instruction &in, Word base) {
        const Word address = base + static_cast<Word>(in.offset), bytes = bytes_of(in);
        if ((address & (bytes - 1)) != 0) stop("a misaligned access in " + kernel_.name);
        for (const Allocation &known : recent_) {
            if (known.holds(address, bytes)) return known.content(address);
        }
        const Allocation found = recent_[next_recent_++ % recent_.size()] = allocation_at(address);
        if (!found.holds(address, bytes)) stop("an access outside any allocation in " + kernel_.name);
        if (found.kind == Kind::device && found.device != launch_.device) stop("an access to another device in " + kernel_.name);
        return found.content(address);
    }

    const Launch &launch_;
    const Kernel &kernel_;
    Lanes &lanes_;
    std::array<Allocation, 8> recent_{};
    std::size_t next_recent_ = 0;
};

}  // namespace

void run(const Launch &launch) {
    Warp warp(launch);
    for (unsigned block = 0; block < launch.blocks; ++block) {
        for (unsigned thread = 0; thread < launch.threads; thread += kLanes)
            warp.run(block, thread);
    }
}

}  // namespace emulator
