// The codecs of quantized data for teams: RangeCodec has the formats min_max and zero_point_scale, ScaleCodec has block_scale.
// kernel/quantize.h describes the formats; the bits are those of its functions.
//
// A team packs or unpacks a tile: one block of RangeCodec, one unit of ScaleCodec. Each lane has kRuns runs of kRun neighbouring
// elements, so that its codes fill whole bytes. A tile with fewer elements is the last one.
#pragma once

#include <cmath>
#include <limits>

#include "device/arithmetic/floats.h"
#include "device/arithmetic/lanes.h"
#include "device/arithmetic/memory.h"
#include "kernel/quantize_grid.h"
#include "kernel/scale_format.h"

namespace pccl::device {

inline constexpr int kRun = 4;

/// The elements of a tile that one lane has.
template <class C, int kRuns> struct Held { Run<C, kRun> runs[kRuns]; };

/// The first element of a lane's run `r`, counted from the start of the tile.
PCCL_ELEMENT constexpr int run_begin(int lane, int r) { return (r * kLanes + lane) * kRun; }
/// How many elements of the run exist in a tile of `count` elements.
PCCL_ELEMENT constexpr int run_valid(int lane, int r, int count) {
    const int left = count - run_begin(lane, r);
    return left < 0 ? 0 : left < kRun ? left : kRun;
}

/// Codes of 16, 8, 4 or 2 bits: codes of less than a byte share it, the first in its lowest bits.
struct CodeRun {
    int at[kRun];
};

PCCL_ELEMENT inline CodeRun load_codes(int bits, const std::uint8_t *codes, int begin, int valid) {
    CodeRun run{};
    const auto take = [&](auto packed, int per_element) {
        PCCL_UNROLL
        for (int k = 0; k < kRun; ++k)
            run.at[k] = packed.at[k / per_element] >> (k % per_element * bits) & ((1 << bits) - 1);
    };
    const auto at = static_cast<std::size_t>(begin);
    if (bits == 16)
        take(load<std::uint16_t, 4>(codes, at, valid), 1);
    else if (bits == 8)
        take(load<std::uint8_t, 4>(codes, at, valid), 1);
    else if (bits == 4)
        take(load<std::uint8_t, 2>(codes, at / 2, (valid + 1) / 2), 2);
    else
        take(load<std::uint8_t, 1>(codes, at / 4, (valid + 3) / 4), 4);
    return run;
}

/// Codes after the first `valid` ones must be 0.
PCCL_ELEMENT inline void store_codes(int bits, std::uint8_t *codes, int begin, int valid, const CodeRun &run) {
    const auto join = [&](auto packed, int per_element) {
        using T = std::remove_reference_t<decltype(packed.at[0])>;
        PCCL_UNROLL
        for (int k = 0; k < kRun; ++k) {
            const int code = (run.at[k] & ((1 << bits) - 1)) << (k % per_element * bits);
            packed.at[k / per_element] = static_cast<T>(packed.at[k / per_element] | code);
        }
        return packed;
    };
    const auto at = static_cast<std::size_t>(begin);
    if (bits == 16)
        store(codes, at, valid, join(Run<std::uint16_t, 4>{}, 1));
    else if (bits == 8)
        store(codes, at, valid, join(Run<std::uint8_t, 4>{}, 1));
    else if (bits == 4)
        store(codes, at / 2, (valid + 1) / 2, join(Run<std::uint8_t, 2>{}, 2));
    else
        store(codes, at / 4, (valid + 3) / 4, join(Run<std::uint8_t, 1>{}, 4));
}

/// The nearest integer of a number of moderate size. The result for other numbers is undefined.
PCCL_ELEMENT inline int round_to_int(float v) {
    constexpr float kRound = kernel::GridLimits<float>::kRound;
    return static_cast<int>(std::bit_cast<unsigned>(v + kRound) - std::bit_cast<unsigned>(kRound));
}
PCCL_ELEMENT inline int round_to_int(double v) {
    constexpr double kRound = kernel::GridLimits<double>::kRound;
    return static_cast<int>((v + kRound) - kRound);
}

template <class C> PCCL_ELEMENT inline C limit_to_finite(C v) {
    constexpr C kMost = std::numeric_limits<C>::max();
    return v > kMost ? kMost : v < -kMost ? -kMost : v;
}

PCCL_ELEMENT inline int limit(int v, int low, int high) { return v < low ? low : v > high ? high : v; }

/// The signed integer with the bits of a float.
template <class C> using KeyOf = std::conditional_t<sizeof(C) == 8, std::int64_t, std::int32_t>;

template <class C> class RangeCodec {
public:
    using Compute = C;
    static constexpr int kRuns = 2;
    static constexpr std::size_t kTile = op::kQuantBlock;
    static_assert(kTile == std::size_t{kRuns} * kLanes * kRun);
    using Values = PerLane<Held<C, kRuns>>;

    explicit RangeCodec(op::Quantization how)
        : bits_(static_cast<int>(op::bits_of(how.type))), flip_(is_signed(how.type) ? 1 << (bits_ - 1) : 0),
          min_max_(how.algorithm == op::Quant::min_max) {}

    std::size_t tile_bytes() const { return 2 * sizeof(C) + kTile / 8 * static_cast<std::size_t>(bits_); }

    /// Unpacks `count` elements. The others have no meaning.
    PCCL_ELEMENT void unpack(const std::uint8_t *packed, int count, Values &values) const {
        each_lane([&](int lane) {
            const Decoder decoder({read<C>(packed), read<C>(packed + sizeof(C))}, *this);
            PCCL_UNROLL
            for (int r = 0; r < kRuns; ++r) {
                const int begin = run_begin(lane, r), valid = run_valid(lane, r, count);
                const CodeRun codes = load_codes(bits_, packed + 2 * sizeof(C), begin, valid);
                decoder.decode(codes, values[lane].runs[r]);
            }
        });
    }

    /// Packs `count` elements to `packed`, unless it is null. With `replace`, `values` becomes what unpack() would return.
    PCCL_ELEMENT void pack(Values &values, int count, std::uint8_t *packed, bool replace) const {
        PerLane<Key> low, high;
        each_lane([&](int lane) {
            Key lowest = std::numeric_limits<Key>::min(), highest = lowest;  // the lowest element has the highest inverted key
            PCCL_UNROLL
            for (int r = 0; r < kRuns; ++r) {
                const int valid = run_valid(lane, r, count);
                PCCL_UNROLL
                for (int k = 0; k < kRun; ++k) {
                    const Key key = order(std::bit_cast<Key>(values[lane].runs[r].at[k]));
                    if (k < valid && key > highest) highest = key;
                    if (k < valid && ~key > lowest) lowest = ~key;
                }
            }
            low[lane] = lowest;
            high[lane] = highest;
        });
        share_max(low, kLanes);
        share_max(high, kLanes);
        each_lane([&](int lane) {
            store_tile(lane, std::bit_cast<C>(order(~low[lane])) + C(0), std::bit_cast<C>(order(high[lane])) + C(0), values[lane],
                       count, packed, replace);
        });
    }

private:
    using Key = KeyOf<C>;

    static constexpr bool is_signed(op::Type type) { return type == op::Type::i8 || type == op::Type::i16; }

    /// Converts the bits of a float to an integer with the same order, and back. Infinities and NaN are at both ends.
    PCCL_ELEMENT static Key order(Key bits) { return bits ^ (bits >> (8 * sizeof(Key) - 1) & std::numeric_limits<Key>::max()); }

    PCCL_ELEMENT C levels() const { return static_cast<C>((1 << bits_) - 1); }

    /// The receiver's factors of a block.
    struct Decoder {
        kernel::Decoder<C> by;
        bool finite;
        int flip;

        PCCL_ELEMENT Decoder(kernel::Range<C> range, const RangeCodec &codec)
            : by(codec.min_max_ ? kernel::min_max_decoder(range, codec.levels())
                                : kernel::zero_point_decoder(range, codec.levels())),
              finite(std::isfinite(range.first) && std::isfinite(range.second)), flip(codec.flip_) {}

        PCCL_ELEMENT void decode(const CodeRun &codes, Run<C, kRun> &values) const {
            PCCL_UNROLL
            for (int k = 0; k < kRun; ++k) {
                const C u = static_cast<C>(codes.at[k] ^ flip);
                const C value = limit_to_finite(((u - by.zero) * by.scale + by.base) * by.down);
                values.at[k] = finite ? value : kernel::GridLimits<C>::kNan;
            }
        }
    };

    PCCL_ELEMENT void store_tile(int lane, C low, C high, Held<C, kRuns> &values, int count, std::uint8_t *packed,
                                 bool replace) const {
        constexpr C kNan = kernel::GridLimits<C>::kNan;
        const bool finite = std::isfinite(low) && std::isfinite(high);
        kernel::Range<C> range{kNan, kNan};
        kernel::Encoder<C> encoder{};
        if (finite) {
            range = {low, high};
            encoder =
                min_max_ ? kernel::min_max_encoder(low, high, levels()) : kernel::zero_point_encoder(low, high, levels(), range);
        }
        if (lane == 0 && packed != nullptr) {
            write(packed, range.first);
            write(packed + sizeof(C), range.second);
        }
        CodeRun codes[kRuns] = {};
        PCCL_UNROLL
        for (int r = 0; r < kRuns; ++r) {
            const int valid = run_valid(lane, r, count);
            PCCL_UNROLL
            for (int k = 0; k < kRun; ++k)
                if (finite && k < valid) codes[r].at[k] = encode(encoder, values.runs[r].at[k]);
            if (packed != nullptr) store_codes(bits_, packed + 2 * sizeof(C), run_begin(lane, r), valid, codes[r]);
        }
        if (!replace) return;
        const Decoder decoder(range, *this);
        PCCL_UNROLL
        for (int r = 0; r < kRuns; ++r)
            decoder.decode(codes[r], values.runs[r]);
    }

    PCCL_ELEMENT int encode(const kernel::Encoder<C> &how, C value) const {
        const C t = (value * how.up - how.base) * how.inverse;
        return limit(round_with_zero(t, how.zero), 0, (1 << bits_) - 1) ^ flip_;
    }

    PCCL_ELEMENT static int round_with_zero(float t, float zero) { return round_to_int(t) + static_cast<int>(zero); }
    PCCL_ELEMENT static int round_with_zero(double t, double zero) {  // the zero point can be larger than an int
        constexpr double kRound = kernel::GridLimits<double>::kRound;
        return static_cast<int>(((t + kRound) - kRound) + zero);
    }

    int bits_;
    int flip_;  ///< the codes of signed types are those of unsigned types with this bit inverted
    bool min_max_;
};

template <class C> class ScaleCodec {
public:
    using Compute = C;
    static constexpr int kRuns = 4;
    static constexpr std::size_t kTile = kernel::kScaleUnit;
    static_assert(kTile == std::size_t{kRuns} * kLanes * kRun);
    using Values = PerLane<Held<C, kRuns>>;

    explicit ScaleCodec(op::Quantization how)
        : type_(how.type), scale_(how.scale), block_(how.block), bits_(static_cast<int>(op::bits_of(how.type))),
          scale_bytes_(static_cast<int>(kernel::scale_bytes(how, sizeof(C) == 8))),
          is_signed_(kernel::has_signed_scale(how.type)) {}

    std::size_t tile_bytes() const {
        return kTile / static_cast<std::size_t>(block_) * static_cast<std::size_t>(scale_bytes_) +
               kTile / 8 * static_cast<std::size_t>(bits_);
    }

    PCCL_ELEMENT void unpack(const std::uint8_t *packed, int count, Values &values) const {
        each_lane([&](int lane) {
            const std::uint8_t *const codes = packed + scales_bytes(count);
            PCCL_UNROLL
            for (int r = 0; r < kRuns; ++r) {
                const int begin = run_begin(lane, r), valid = run_valid(lane, r, count);
                if (valid == 0) continue;
                const C scale = get(packed + begin / block_ * scale_bytes_);
                decode(scale, load_codes(bits_, codes, begin, valid), values[lane].runs[r]);
            }
        });
    }

    PCCL_ELEMENT void pack(Values &values, int count, std::uint8_t *packed, bool replace) const {
        PerLane<Key> largest[kRuns];
        each_lane([&](int lane) {
            PCCL_UNROLL
            for (int r = 0; r < kRuns; ++r) {
                const int valid = run_valid(lane, r, count);
                Key key = order(0);
                PCCL_UNROLL
                for (int k = 0; k < kRun; ++k) {
                    const Key other = order(std::bit_cast<Key>(values[lane].runs[r].at[k]));
                    if (k < valid && other > key) key = other;
                }
                largest[r][lane] = key;
            }
        });
        share_in_blocks(largest);
        each_lane([&](int lane) {
            PCCL_UNROLL
            for (int r = 0; r < kRuns; ++r)
                store_run(lane, r, magnitude(largest[r][lane]), values[lane].runs[r], count, packed, replace);
        });
    }

private:
    using Key = KeyOf<C>;
    using Bits = std::make_unsigned_t<Key>;
    using Largest = kernel::Largest<C>;
    static constexpr int kTopBit = 8 * sizeof(Key) - 1;

    PCCL_ELEMENT int scales_bytes(int count) const { return (count + block_ - 1) / block_ * scale_bytes_; }

    /// Converts the bits of a float to an integer that has the order of magnitudes. With a signed scale, the positive one of two
    /// equal magnitudes is larger: the sign moves to the lowest bit and is inverted.
    PCCL_ELEMENT Key order(Key bits) const {
        if (!is_signed_) return bits & std::numeric_limits<Key>::max();
        const auto from = static_cast<Bits>(bits);
        return static_cast<Key>((from << 1 | from >> kTopBit) ^ (Bits{1} << kTopBit | 1));
    }

    PCCL_ELEMENT Largest magnitude(Key key) const {
        const auto found = static_cast<Bits>(key);
        if (!is_signed_) return {found, false};
        return {static_cast<Bits>((found ^ Bits{1} << kTopBit) >> 1), (found & 1) != 0};
    }

    /// Gives each run the largest key of its block.
    PCCL_ELEMENT void share_in_blocks(PerLane<Key> (&keys)[kRuns]) const {
        constexpr int kOfRun = kLanes * kRun;  // elements that the lanes' runs with one number have together
        if (block_ > kOfRun) {
            each_lane([&](int lane) {
                const Key first = std::max(keys[0][lane], keys[1][lane]), second = std::max(keys[2][lane], keys[3][lane]);
                const bool all = block_ > 2 * kOfRun;
                keys[0][lane] = keys[1][lane] = all ? std::max(first, second) : first;
                keys[2][lane] = keys[3][lane] = all ? std::max(first, second) : second;
            });
        }
        PCCL_UNROLL
        for (int r = 0; r < kRuns; ++r)
            share_max(keys[r], std::min(int{kLanes}, block_ / kRun));
    }

    /// Calls use(ScaledCodes<type>()).
    template <class Use> PCCL_ELEMENT C with_codes(Use use) const {
        switch (type_) {
        case op::Type::i8: return use(kernel::ScaledCodes<op::Type::i8>());
        case op::Type::i4: return use(kernel::ScaledCodes<op::Type::i4>());
        case op::Type::u4: return use(kernel::ScaledCodes<op::Type::u4>());
        default: return use(kernel::ScaledCodes<op::Type::u2>());
        }
    }

    PCCL_ELEMENT C get(const std::uint8_t *wire) const {
        return with_codes([&](auto codes) { return kernel::get_scale<decltype(codes), C>(scale_, wire); });
    }

    /// Sets the bytes of the scale, and returns the factor that converts elements to codes.
    PCCL_ELEMENT C put(std::uint8_t *wire, Largest largest) const {
        return with_codes([&](auto codes) { return kernel::put_scale<decltype(codes), C>(scale_, wire, largest); });
    }

    PCCL_ELEMENT void store_scale(std::uint8_t *to, const std::uint8_t *wire) const {
        switch (scale_bytes_) {
        case 1: return write(to, read<std::uint8_t>(wire));
        case 2: return write(to, read<std::uint16_t>(wire));
        case 4: return write(to, read<std::uint32_t>(wire));
        default: return write(to, read<std::uint64_t>(wire));
        }
    }

    PCCL_ELEMENT void decode(C scale, const CodeRun &codes, Run<C, kRun> &values) const {
        const int half = 1 << (bits_ - 1), flip = is_signed_ ? 0 : half;
        PCCL_UNROLL
        for (int k = 0; k < kRun; ++k) {
            C value = static_cast<C>((codes.at[k] ^ flip) - half) * scale;
            if (is_signed_) value += C(0);  // zero codes are positive zeros for either sign of the scale
            values.at[k] = std::isfinite(scale) ? limit_to_finite(value) : kernel::GridLimits<C>::kNan;
        }
    }

    PCCL_ELEMENT void store_run(int lane, int r, Largest largest, Run<C, kRun> &values, int count, std::uint8_t *packed,
                                bool replace) const {
        const int begin = run_begin(lane, r), valid = run_valid(lane, r, count);
        if (valid == 0) return;
        std::uint8_t wire[8] = {};
        const C inverse = put(wire, largest);
        const bool finite = largest.bits < kernel::ScaleFormat<C>::kInfinity;
        const int half = 1 << (bits_ - 1), most = half - 1, offset = is_signed_ ? half : 0;
        CodeRun codes{};
        PCCL_UNROLL
        for (int k = 0; k < kRun; ++k) {
            const int code = finite && k < valid ? limit(round_to_int(values.at[k] * inverse), -128, most) : 0;
            if (k < valid) codes.at[k] = (code + offset) & ((1 << bits_) - 1);
        }
        if (packed != nullptr) {
            if (begin % block_ == 0) store_scale(packed + begin / block_ * scale_bytes_, wire);
            store_codes(bits_, packed + scales_bytes(count), begin, valid, codes);
        }
        if (replace) decode(get(wire), codes, values);
    }

    op::Type type_;
    op::Scale scale_;
    int block_;
    int bits_;
    int scale_bytes_;
    bool is_signed_;
};

}  // namespace pccl::device
