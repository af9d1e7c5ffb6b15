// See train/catch_up/state_pieces.h.
#include "train/catch_up/state_pieces.h"

#include <algorithm>

#include "api/trainer_calls.h"
#include "device/copy.h"
#include "kernel/hash.h"

namespace pccl::train {

std::vector<Region> regions_of(std::span<const pcclTensorInfo_t> tensors) {
    std::vector<Region> regions;
    for (const pcclTensorInfo_t &tensor : tensors)
        regions.push_back({tensor.name, tensor.data, nullptr, api::bytes_of(tensor)});
    return regions;
}

StatePieces::StatePieces(std::vector<Region> regions, std::size_t fragments, std::size_t piece_bytes,
                         const std::string &definition)
    : regions_(std::move(regions)), firsts_{0}, fragments_(fragments), piece_bytes_(piece_bytes) {
    std::string text = definition + '\n' + std::to_string(piece_bytes);
    for (const Region &region : regions_) {
        firsts_.push_back(firsts_.back() + (region.bytes + piece_bytes - 1) / piece_bytes);
        total_ += region.bytes * (region.momentum ? 2 : 1);
        text += '\n' + region.name + ' ' + std::to_string(region.bytes) + (region.momentum ? " twice" : "");
    }
    for (std::size_t i = fragments_; i < regions_.size(); ++i)
        tensors_.emplace(regions_[i].name, i);
    schema_ = kernel::checksum(text.data(), text.size());
}

StatePieces::Piece StatePieces::at(std::size_t index) const {
    const auto region = static_cast<std::size_t>(std::ranges::upper_bound(firsts_, index) - firsts_.begin()) - 1;
    const std::size_t offset = (index - firsts_[region]) * piece_bytes_;
    const std::size_t bytes = std::min(piece_bytes_, regions_[region].bytes - offset);
    return {region, offset, bytes, regions_[region].momentum ? 2 * bytes : bytes};
}

void StatePieces::relocate(const std::string &name, void *data) {
    if (const auto found = tensors_.find(name); found != tensors_.end()) regions_[found->second].data = data;
}

std::span<const std::byte> StatePieces::read(const Piece &piece, std::vector<float> &content) const {
    content.resize((piece.size + sizeof(float) - 1) / sizeof(float));
    const Region &region = regions_[piece.region];
    const auto bytes = std::as_writable_bytes(std::span(content)).first(piece.size);
    const auto copy = [&](std::byte *to, const void *buffer) {
        const std::byte *const from = static_cast<const std::byte *>(buffer) + piece.offset;
        if (piece.region >= fragments_) return api::copy_if_readable(to, from, piece.bytes);
        return static_cast<bool>(device::copy_now(to, from, piece.bytes));
    };
    const bool copied = copy(bytes.data(), region.data) && (!region.momentum || copy(&bytes[piece.bytes], region.momentum));
    return bytes.first(copied ? bytes.size() : 0);
}

Status StatePieces::write(const Piece &piece, std::span<const std::byte> content) const {
    const Region &region = regions_[piece.region];
    PCCL_TRY(device::copy_now(static_cast<std::byte *>(region.data) + piece.offset, content.data(), piece.bytes));
    if (!region.momentum) return {};
    return device::copy_now(static_cast<std::byte *>(region.momentum) + piece.offset, &content[piece.bytes], piece.bytes);
}

void StatePieces::clear_momentum(const Piece &piece, std::vector<float> &content) {
    std::ranges::fill(std::as_writable_bytes(std::span(content)).subspan(piece.bytes), std::byte{});
}

std::span<const std::byte> StatePieces::trimmed(const Piece &piece, std::span<const std::byte> content) {
    const std::size_t kept = std::min(piece.bytes, content.size());
    return std::ranges::all_of(content.subspan(kept), [](std::byte one) { return one == std::byte{}; }) ? content.first(kept)
                                                                                                        : content;
}

void StatePieces::step(const OuterRule &rule, const Piece &piece, std::vector<float> &content, const float *average,
                       const StepFactors &factors) {
    const std::size_t count = piece.bytes / sizeof(float);
    static_cast<void>(rule.step(content.data(), piece.size != piece.bytes ? &content[count] : nullptr, average, factors, count));
}

}  // namespace pccl::train
