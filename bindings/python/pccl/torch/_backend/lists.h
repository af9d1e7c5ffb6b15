// Turns the lists of tensors that some collectives take into buffers for the library.
#pragma once

#include <algorithm>
#include <cstring>
#include <numeric>

#include <sys/mman.h>

#include "call.h"

namespace pccl_torch {

inline bool all_have(const Backend::Tensors &tensors, std::int64_t elements) {
    return std::ranges::all_of(tensors, [&](const at::Tensor &tensor) { return tensor.numel() == elements; });
}

inline bool is_plain_memory(const at::Tensor &tensor, const at::Tensor &like) {
    return tensor.is_cpu() && like.is_cpu() && tensor.layout() == at::kStrided && tensor.scalar_type() == like.scalar_type() &&
           tensor.is_contiguous() && !tensor.is_conj() && !tensor.is_neg();
}

/// Copies consecutive parts of a flat tensor to tensors. PyTorch's copy of 16-bit floats takes twice as long as memcpy.
inline void copy_parts(const at::Tensor &flat, const Backend::Tensors &to) {
    std::int64_t at = 0;
    for (const at::Tensor &tensor : to) {
        const at::Tensor part = flat.narrow(0, at, tensor.numel());
        if (tensor.numel() > 0 && is_plain_memory(tensor, part) && is_plain_memory(part, tensor))
            std::memcpy(tensor.data_ptr(), part.data_ptr(), part.nbytes());
        else
            tensor.copy_(part.view(tensor.sizes()));
        at += tensor.numel();
    }
}

/// Fresh memory of the host costs a fault for each page, so a large buffer asks for huge pages.
inline at::Tensor flat_like(const at::Tensor &like, std::int64_t elements) {
    constexpr std::uintptr_t kHugePage = std::uintptr_t{2} << 20;
    at::Tensor flat = at::empty({elements}, like.options());
    if (!flat.is_cpu() || flat.nbytes() < 2 * kHugePage) return flat;
    const std::uintptr_t skipped = -Span(flat).begin % kHugePage;
    (void)madvise(static_cast<char *>(flat.data_ptr()) + skipped, (flat.nbytes() - skipped) / kHugePage * kHugePage,
                  MADV_HUGEPAGE);
    return flat;
}

inline at::Tensor flattened(const Backend::Tensors &tensors) {
    Backend::Tensors parts;
    std::int64_t total = 0;
    for (const at::Tensor &tensor : tensors) {
        parts.push_back(tensor.reshape({-1}));
        total += tensor.numel();
    }
    at::Tensor flat = flat_like(tensors.front(), total);
    return plain(at::cat_out(flat, parts));
}

inline std::vector<std::size_t> sizes_of(const Backend::Tensors &tensors) {
    std::vector<std::size_t> sizes;
    std::ranges::transform(tensors, std::back_inserter(sizes), count_of);
    return sizes;
}

inline bool is_apart(const at::Tensor &tensor, const Backend::Tensors &from) {
    return std::ranges::none_of(from,
                                [&](const at::Tensor &other) { return &other != &tensor && Span(tensor).overlaps(Span(other)); });
}

/// Returns whether the library can use these tensors where they are, as the parts of one buffer with gaps. Small ones are copied,
/// because the library takes a call for a large one if its parts are far apart.
inline bool are_parts(const Backend::Tensors &tensors, const at::Tensor &like) {
    constexpr std::size_t kLeastBytes = std::size_t{64} << 10;
    return std::ranges::all_of(tensors, [&](const at::Tensor &tensor) {
        return is_plain_memory(tensor, like) && tensor.nbytes() >= kLeastBytes &&
               Span(tensor).begin % static_cast<std::uintptr_t>(tensor.element_size()) == 0;
    });
}

/// The list of a gather, a scatter or an all-to-all, as a buffer with one part for each rank.
struct Listed {
    void *buffer = nullptr;
    std::vector<pcclPart_t> parts;
};

inline Listed in_their_places(Backend::Call &call, const Backend::Tensors &tensors) {
    const std::size_t each = movable(tensors.front()).each;
    Listed listed{std::ranges::min(tensors, {}, [](const at::Tensor &one) { return Span(one).begin; }).data_ptr(),
                  call.parts(sizes_of(tensors), each)};
    for (std::size_t rank = 0; rank < tensors.size(); ++rank) {
        const std::uintptr_t offset = Span(tensors[rank]).begin - reinterpret_cast<std::uintptr_t>(listed.buffer);
        listed.parts[rank].first = offset / static_cast<std::uintptr_t>(tensors[rank].element_size()) * each;
        call.keep(tensors[rank]);
    }
    return listed;
}

/// `like` has the type and the device of the call.
inline Listed to_send(Backend::Call &call, const Backend::Tensors &inputs, const at::Tensor &like, bool may_stay) {
    if (may_stay && are_parts(inputs, like)) return in_their_places(call, inputs);
    const at::Tensor flat = flattened(inputs);
    call.keep(flat);
    return {call.read(flat), call.parts(sizes_of(inputs), movable(like).each)};
}

/// `inputs` are the tensors that the call reads.
inline Listed to_receive(Backend::Call &call, const Backend::Tensors &outputs, const Backend::Tensors &inputs) {
    const at::Tensor &like = inputs.front();
    const auto is_free = [&](const at::Tensor &output) { return is_apart(output, outputs) && is_apart(output, inputs); };
    if (are_parts(outputs, like) && std::ranges::all_of(outputs, is_free)) return in_their_places(call, outputs);
    const auto sizes = sizes_of(outputs);
    const at::Tensor flat = flat_like(like, static_cast<std::int64_t>(std::reduce(sizes.begin(), sizes.end())));
    call.keep(flat);
    call.after([flat, outputs] { copy_parts(flat, outputs); });
    return {call.written(flat), call.parts(sizes, movable(like).each)};
}

}  // namespace pccl_torch
