// The division of a state into the pieces of catch_up_notes.h, and access to them in the memory of the host or of a device.
#pragma once

#include <cstddef>
#include <cstdint>
#include <span>
#include <string>
#include <unordered_map>
#include <vector>

#include "base/result.h"
#include "train/compute/outer_rule.h"

namespace pccl::train {

/// A buffer that newcomers fetch: a fragment of the outer state, or a tensor of the program, which is assumed to be constant.
struct Region {
    std::string name;
    void *data = nullptr;
    /// The outer momentum, which is as large as `data`. It is NULL if the region has none.
    void *momentum = nullptr;
    std::size_t bytes = 0;
};

/// Returns one region for each of a program's tensors.
std::vector<Region> regions_of(std::span<const pcclTensorInfo_t> tensors);

/// Divides the regions of a state into numbered pieces of a bounded size, and reads and writes those pieces.
class StatePieces {
public:
    struct Piece {
        std::size_t region = 0;
        /// The piece's offset in bytes, both in the region's data and in its momentum.
        std::size_t offset = 0;
        /// The piece's size in one of these two buffers.
        std::size_t bytes = 0;
        /// The piece's size in bytes, including its momentum.
        std::size_t size = 0;
    };

    /// The first `fragments` regions are those of the outer state. `definition` holds all else that peers must agree on.
    StatePieces(std::vector<Region> regions, std::size_t fragments, std::size_t piece_bytes, const std::string &definition);

    std::size_t count() const { return firsts_.back(); }
    std::size_t fragments() const { return fragments_; }
    std::size_t piece_bytes() const { return piece_bytes_; }
    std::uint64_t total_bytes() const { return total_; }
    std::uint64_t schema() const { return schema_; }
    /// Returns the index of a region's first piece. Returns count() if `region` is the number of regions.
    std::size_t first_of(std::size_t region) const { return firsts_[region]; }
    Piece at(std::size_t index) const;
    const std::string &name_of(const Piece &piece) const { return regions_[piece.region].name; }
    void relocate(const std::string &name, void *data);

    /// Copies a piece to `content`, and returns its bytes there. The result is empty if the program has freed the memory, or a
    /// device has failed.
    std::span<const std::byte> read(const Piece &piece, std::vector<float> &content) const;
    Status write(const Piece &piece, std::span<const std::byte> content) const;
    static void clear_momentum(const Piece &piece, std::vector<float> &content);
    /// Returns a piece's content as it is sent, which leaves out a momentum that is all zeros.
    static std::span<const std::byte> trimmed(const Piece &piece, std::span<const std::byte> content);
    /// Makes the outer step on the content of a piece.
    static void step(const OuterRule &rule, const Piece &piece, std::vector<float> &content, const float *average,
                     const StepFactors &factors);

private:
    std::vector<Region> regions_;
    /// The index in `regions_` of each tensor of the program, by name.
    std::unordered_map<std::string, std::size_t> tensors_;
    /// The index of each region's first piece, followed by the number of all pieces.
    std::vector<std::size_t> firsts_;
    std::size_t fragments_;
    std::size_t piece_bytes_;
    std::uint64_t total_ = 0;
    std::uint64_t schema_ = 0;
};

}  // namespace pccl::train
