// See train/average/stored_average.h.
//
// The encoded form, little-endian: an EncodedFormat, then runs. Each is an EncodedRun and its bytes, as kernel/quantize.h or
// kernel/sparse.h describe them, or float32.
#include "train/average/stored_average.h"

#include <algorithm>
#include <array>
#include <atomic>
#include <cstring>

#include "device/copy.h"
#include "kernel/quantize.h"
#include "kernel/sparse.h"
#include "train/compute/angle.h"
#include "train/compute/arithmetic.h"
#include "train/compute/squares.h"
#include "train/simd/bytes.h"
#include "train/simd/vector.h"

namespace pccl::train {
namespace {

constexpr std::size_t kPackedUnit = op::kMaxScaleBlock;  // a packed chunk can be divided at multiples of this
constexpr std::size_t kUnpackedAtOnce = op::kSparseChunk;
constexpr float kScanLimit = 0x1p64F, kLargestScaling = 0x1p30F;

struct EncodedFormat {
    std::uint8_t form = 0, values = 0, algorithm = 0, type = 0;
    std::uint16_t block = 0, scale = 0;
    float divisor = 1.0F, factor = 1.0F;
};
struct EncodedRun {
    std::uint64_t first = 0;
    std::uint32_t count = 0, bytes = 0;
};

bool is_valid(const EncodedFormat &e, bool packed) {
    if (e.values >= op::kSparseValues) return false;
    if (!packed) return true;
    const auto algorithm = static_cast<op::Quant>(e.algorithm);
    return e.algorithm < op::kQuants && e.type < op::kPackedTypes && e.scale < op::kScales &&
           op::can_quantize(algorithm, op::Type::f32, static_cast<op::Type>(e.type)) &&
           (algorithm == op::Quant::block_scale ? op::is_scale_block(e.block) : e.block == 0);
}

/// Copies the elements that both spans contain.
void copy_common(op::Span from, const float *values, op::Span to, float *out) {
    const std::size_t begin = std::max(from.begin, to.begin), end = std::min(from.begin + from.count, to.begin + to.count);
    if (begin < end) std::copy_n(values + (begin - from.begin), end - begin, out + (begin - to.begin));
}

}  // namespace

std::size_t StoredAverage::Format::packed_bytes(std::size_t count) const {
    return form == Form::packed ? kernel::packed_bytes(how, op::Type::f32, count) : count * sizeof(float);
}

bool StoredAverage::Format::unpack(std::span<const std::byte> bytes, std::size_t count, float *out) const {
    if (form == Form::sparse) {
        if (!kernel::expand_sparse(values, bytes, count, out)) return false;
    } else if (bytes.size() != packed_bytes(count)) {
        return false;
    } else if (form == Form::packed) {
        kernel::dequantize_output(how, op::Type::f32, out, bytes.data(), count);
    } else {
        std::memcpy(out, bytes.data(), bytes.size());
    }
    if (divisor != 1.0F) train::divide(out, divisor, count);
    if (factor != 1.0F) train::multiply(out, factor, count);
    return true;
}

void StoredAverage::reset(float *memory, std::size_t count) {
    *this = {};
    memory_ = memory;
    count_ = count;
}

void StoredAverage::note(const float *values, std::size_t count) {
    if (all_below(values, kScanLimit, count)) std::atomic_ref(scanned_) += count;
}

void StoredAverage::scan(op::Span span) {
    if (span.begin < count_) note(memory_ + span.begin, std::min(span.count, count_ - span.begin));
}

const std::byte *StoredAverage::add_packed(op::Quantization how, op::Span span, const std::byte *packed, bool at_own_place) {
    std::unique_lock lock(*adding_);
    format_.form = Form::packed;
    format_.how = how;
    const std::size_t bytes = format_.packed_bytes(span.count);
    std::byte *const to = reinterpret_cast<std::byte *>(memory_) + (at_own_place ? span.begin * sizeof(float) : chunk_bytes_);
    chunks_[span.begin] = {span.count, {to, bytes}};
    chunk_bytes_ += bytes;
    const Format format = format_;
    lock.unlock();
    std::memcpy(to, packed, bytes);
    std::array<float, kUnpackedAtOnce> values;  // NOLINT(*-member-init)
    for (std::size_t i = 0; i < span.count; i += values.size()) {
        const std::size_t n = std::min(values.size(), span.count - i);
        format.unpack({to + format.packed_bytes(i), format.packed_bytes(n)}, n, values.data());
        note(values.data(), n);
    }
    return to;
}

bool StoredAverage::add_sparse(op::SparseValues format, op::Span span, std::span<const std::byte> packed) {
    format_.form = Form::sparse;
    format_.values = format;
    std::byte *const kept = sparse_.emplace_back(std::make_unique<std::byte[]>(packed.size())).get();
    std::ranges::copy(packed, kept);
    chunk_bytes_ += packed.size();
    std::span<const std::byte> rest(kept, packed.size());
    kernel::SparseEntries entries;  // NOLINT(*-member-init)
    for (std::size_t i = 0; i < span.count; i += op::kSparseChunk) {
        const std::size_t n = std::min(op::kSparseChunk, span.count - i), bytes = kernel::unpack_sparse(format, rest, n, entries);
        if (bytes == 0) return false;
        chunks_[span.begin + i] = {n, rest.first(bytes)};
        rest = rest.subspan(bytes);
        if (all_below(entries.values.data(), kScanLimit, entries.count)) scanned_ += n;
    }
    return rest.empty();
}

void StoredAverage::divide(Arithmetic &arithmetic, float by) {
    if (!(by >= 1.0F / kLargestScaling)) scanned_ = 0;
    if (chunks_.empty()) return arithmetic.divide(memory_, by, count_);
    format_.divisor = by;
}

void StoredAverage::multiply(Arithmetic &arithmetic, float by) {
    if (!(by <= kLargestScaling)) scanned_ = 0;
    if (chunks_.empty()) return arithmetic.multiply(memory_, by, count_);
    format_.factor = by;
}

bool StoredAverage::is_small() const { return scanned_ == count_; }

std::size_t StoredAverage::first_not_finite(Arithmetic &arithmetic) const {
    if (is_small()) return count_;
    if (chunks_.empty()) return arithmetic.first_not_finite(memory_, count_);
    std::array<float, kUnpackedAtOnce> values;  // NOLINT(*-member-init)
    for (std::size_t i = 0; i < count_; i += values.size()) {
        const std::size_t n = std::min(values.size(), count_ - i), first = train::first_not_finite(read(i, n, values.data()), n);
        if (first != n) return i + first;
    }
    return count_;
}

double StoredAverage::squares(Arithmetic &arithmetic) const {
    if (chunks_.empty()) return arithmetic.squares(memory_, count_);
    return sum_of_squares(count_,
                          [this](std::size_t first, std::size_t count, float *scratch) { return read(first, count, scratch); });
}

double StoredAverage::cosine(Arithmetic &arithmetic, const float *other, std::uint64_t round) const {
    const std::vector<op::Span> sample = sample_of(count_, round);
    std::vector<float> own((sample.size() - 1) * sample.front().count + sample.back().count), others(own.size());
    arithmetic.gather(other, sample, others);
    if (chunks_.empty()) arithmetic.gather(memory_, sample, own);
    for (std::size_t i = 0; i < sample.size() && !chunks_.empty(); ++i)
        read(sample[i].begin, sample[i].count, &own[i * sample.front().count]);
    Angle angle;
    angle.add(own.data(), others.data(), own.size());
    return angle.cosine();
}

std::pair<op::Span, std::span<const std::byte>> StoredAverage::run_at(std::size_t first, std::size_t most) const {
    const auto &[begin, chunk] = *std::prev(chunks_.upper_bound(first));
    if (format_.form == Form::sparse) return {{begin, chunk.count}, chunk.bytes};
    const std::size_t skipped = (first - begin) / kPackedUnit * kPackedUnit;
    const std::size_t units = begin + skipped == first ? std::max<std::size_t>(most / kPackedUnit, 1) : 1;
    const std::size_t count = std::min(units * kPackedUnit, chunk.count - skipped);
    return {{begin + skipped, count}, chunk.bytes.subspan(format_.packed_bytes(skipped), format_.packed_bytes(count))};
}

const float *StoredAverage::read(std::size_t first, std::size_t count, float *scratch) const {
    if (chunks_.empty()) return memory_ + first;
    const std::size_t end = first + count;
    for (std::size_t at = first; at < end;) {
        const auto [run, bytes] = run_at(at, end - at);
        if (run.begin == at && run.begin + run.count <= end) {
            format_.unpack(bytes, run.count, scratch + (at - first));
        } else {
            std::array<float, kUnpackedAtOnce> values;  // NOLINT(*-member-init)
            format_.unpack(bytes, run.count, values.data());
            copy_common(run, values.data(), {first, count}, scratch);
        }
        at = run.begin + run.count;
    }
    return scratch;
}

Status StoredAverage::copy(std::size_t first, std::size_t count, float *out) const {
    if (chunks_.empty()) return device::copy_now(out, memory_ + first, count * sizeof(float));
    read(first, count, out);
    return {};
}

float *StoredAverage::expand() {
    if (!chunks_.empty()) {
        std::vector<std::byte> moved;  // packed chunks are in the memory that gets the elements
        moved.reserve(chunk_bytes_);
        for (auto &[first, chunk] : chunks_) {
            moved.insert(moved.end(), chunk.bytes.begin(), chunk.bytes.end());
            chunk.bytes = std::span(moved).last(chunk.bytes.size());
        }
        std::fill_n(memory_ + count_, padded(count_) - count_, 0.0F);
        read(0, count_, memory_);
    }
    reset(memory_, count_);
    return memory_;
}

Status StoredAverage::encode(std::size_t first, std::size_t count, std::vector<std::byte> &out) const {
    const op::Quantization &how = format_.how;
    append(out, EncodedFormat{static_cast<std::uint8_t>(format_.form), static_cast<std::uint8_t>(format_.values),
                              static_cast<std::uint8_t>(how.algorithm), static_cast<std::uint8_t>(how.type), how.block,
                              static_cast<std::uint16_t>(how.scale), format_.divisor, format_.factor});
    if (chunks_.empty()) {
        const std::size_t bytes = count * sizeof(float);
        append(out, EncodedRun{first, static_cast<std::uint32_t>(count), static_cast<std::uint32_t>(bytes)});
        out.resize(out.size() + bytes);
        return device::copy_now(&out[out.size() - bytes], memory_ + first, bytes);
    }
    for (std::size_t at = first; at < first + count;) {
        const auto [run, bytes] = run_at(at, first + count - at);
        append(out, EncodedRun{run.begin, static_cast<std::uint32_t>(run.count), static_cast<std::uint32_t>(bytes.size())});
        out.insert(out.end(), bytes.begin(), bytes.end());
        at = run.begin + run.count;
    }
    return {};
}

bool StoredAverage::decode(std::span<const std::byte> bytes, std::size_t first, std::span<float> out) {
    EncodedFormat e;
    if (!take(bytes, e) || e.form > static_cast<std::uint8_t>(Form::sparse)) return false;
    if (!is_valid(e, static_cast<Form>(e.form) == Form::packed)) return false;
    const op::Quantization how{static_cast<op::Quant>(e.algorithm), static_cast<op::Type>(e.type), e.block,
                               static_cast<op::Scale>(e.scale)};
    const Format format{static_cast<Form>(e.form), static_cast<op::SparseValues>(e.values), how, e.divisor, e.factor};
    std::vector<float> values;
    for (std::size_t at = first; at < first + out.size();) {
        EncodedRun run;
        if (!take(bytes, run) || run.bytes > bytes.size() || run.count > std::max(out.size(), kUnpackedAtOnce)) return false;
        if (run.first > at || at - run.first >= run.count) return false;
        values.resize(run.count);
        if (!format.unpack(bytes.first(run.bytes), run.count, values.data())) return false;
        copy_common({run.first, run.count}, values.data(), {first, out.size()}, out.data());
        bytes = bytes.subspan(run.bytes);
        at = run.first + run.count;
    }
    return bytes.empty();
}

}  // namespace pccl::train
