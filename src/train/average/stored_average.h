// The average of one fragment in the form in which it arrived: as float32, quantized, or as sparse entries.
//
// Guarantee: read() gives the bits that the operation would have written to its receive buffer, scaled. Only the plain form can
// be in the memory of a device. Several threads can call scan() and add_packed() at once. Otherwise one thread at a time changes
// it, or any number read it.
#pragma once

#include <cstddef>
#include <map>
#include <memory>
#include <mutex>
#include <span>
#include <vector>

#include "base/result.h"
#include "op/streams.h"

namespace pccl::train {

class Arithmetic;

/// Holds the result of a fragment's average without unpacking it, and decodes ranges of it on demand.
class StoredAverage {
public:
    /// Makes the average the `count` plain float32 elements at `memory`, which can arrive later. At least one spare element must
    /// follow them.
    void reset(float *memory, std::size_t count);
    /// Checks the magnitude of plain float32 elements that have arrived, so that is_small() needs no further pass.
    void scan(op::Span span);
    /// Stores a quantized chunk, and returns where it is kept. With `at_own_place`, the chunk overwrites its own plain elements
    /// and no others. Otherwise chunks fill the memory from its start.
    const std::byte *add_packed(op::Quantization how, op::Span span, const std::byte *packed, bool at_own_place);
    /// Stores the sparse entries of a range. Returns false if the bytes are not well-formed.
    bool add_sparse(op::SparseValues format, op::Span span, std::span<const std::byte> packed);

    /// Divides all elements by `by`. After the average has arrived, call at most one of divide() and multiply().
    void divide(Arithmetic &arithmetic, float by);
    void multiply(Arithmetic &arithmetic, float by);

    /// Returns whether all magnitudes are known to be below 2^96.
    bool is_small() const;
    /// Returns the index of the first element that is not finite, or the number of elements if all are finite.
    std::size_t first_not_finite(Arithmetic &arithmetic) const;
    /// Returns the sum of the squares of the elements.
    double squares(Arithmetic &arithmetic) const;
    /// Returns the cosine of the angle between the average and `other`, estimated from the sample of elements that `round`
    /// selects (train/compute/angle.h).
    double cosine(Arithmetic &arithmetic, const float *other, std::uint64_t round) const;
    /// Returns `count` elements from `first` on. They are in `scratch`, or in the average's own memory.
    const float *read(std::size_t first, std::size_t count, float *scratch) const;
    /// Copies `count` elements from `first` on to `out` in host memory. Unlike read(), it also works for an average on a GPU.
    Status copy(std::size_t first, std::size_t count, float *out) const;
    /// Unpacks the average to plain float32 in place, and returns the elements. The caller may change them.
    float *expand();

    /// Returns the size of the average in the form in which it is stored.
    std::size_t bytes() const { return chunks_.empty() ? count_ * sizeof(float) : chunk_bytes_; }
    /// Appends a range of elements to `out` in their stored form, for decode() at another peer.
    Status encode(std::size_t first, std::size_t count, std::vector<std::byte> &out) const;
    /// Decodes the result of encode() into `out`. Returns false if the bytes, which come from the network, are not well-formed.
    static bool decode(std::span<const std::byte> bytes, std::size_t first, std::span<float> out);

private:
    enum class Form : std::uint8_t { plain, packed, sparse };
    /// Describes how to unpack and scale a chunk.
    struct Format {
        Form form = Form::plain;
        op::SparseValues values{};
        op::Quantization how;
        float divisor = 1.0F;
        float factor = 1.0F;

        bool unpack(std::span<const std::byte> bytes, std::size_t count, float *out) const;
        std::size_t packed_bytes(std::size_t count) const;
    };
    struct Chunk {
        std::size_t count = 0;
        std::span<const std::byte> bytes;
    };
    /// Returns the shortest part of one chunk that can be unpacked alone and contains elements from `first` on, at most `most` of
    /// them.
    std::pair<op::Span, std::span<const std::byte>> run_at(std::size_t first, std::size_t most) const;
    void note(const float *values, std::size_t count);

    std::unique_ptr<std::mutex> adding_ = std::make_unique<std::mutex>();
    float *memory_ = nullptr;
    std::size_t count_ = 0;
    Format format_;
    /// The packed chunks, by the index of their first element. It is empty for the plain form.
    std::map<std::size_t, Chunk> chunks_;
    /// Owns the memory of the sparse chunks.
    std::vector<std::unique_ptr<std::byte[]>> sparse_;
    std::size_t chunk_bytes_ = 0;
    /// The number of elements whose magnitude is known to be below 2^64 before scaling.
    std::size_t scanned_ = 0;
};

}  // namespace pccl::train
