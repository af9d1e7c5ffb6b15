// See patch.h.
#include "ha/patch.h"

#include <algorithm>

namespace pccl::tools {
namespace {

constexpr std::size_t kRunHead = 12, kLengthBytes = 4;
constexpr std::size_t kBlock = 4096;  ///< equal bytes are skipped in such steps
constexpr std::uint64_t kLargestFile = std::uint64_t{2} << 30;

}  // namespace

void put_number(std::string &out, std::uint64_t number, std::size_t bytes) {
    for (std::size_t i = 0; i < bytes; ++i)
        out += static_cast<char>(number >> (8 * i));
}

bool take_number(std::string_view &in, std::uint64_t &number, std::size_t bytes) {
    if (in.size() < bytes) return false;
    number = 0;
    for (std::size_t i = 0; i < bytes; ++i)
        number |= std::uint64_t{static_cast<unsigned char>(in[i])} << (8 * i);
    in.remove_prefix(bytes);
    return true;
}

std::vector<std::string> patches_between(std::string_view from, std::string_view to, std::size_t most) {
    std::string start;
    put_number(start, to.size());
    std::vector<std::string> patches{start};
    const auto differs = [&](std::size_t at) { return to[at] != (at < from.size() ? from[at] : '\0'); };  // a file grows by zeros
    for (std::size_t begin = 0; begin < to.size();) {
        if (begin % kBlock == 0 && begin < from.size() && from.substr(begin, kBlock) == to.substr(begin, kBlock)) {
            begin += kBlock;
            continue;
        }
        if (!differs(begin)) {
            ++begin;
            continue;
        }
        if (patches.back().size() + kRunHead >= most) patches.push_back(start);
        std::string &patch = patches.back();
        const std::size_t limit = std::min(to.size(), begin + most - kRunHead - patch.size());
        std::size_t end = begin + 1;
        for (std::size_t at = end; at < limit && at < end + kRunHead; ++at) {  // a shorter gap costs less than another run
            if (differs(at)) end = at + 1;
        }
        put_number(patch, begin);
        put_number(patch, end - begin, kLengthBytes);
        patch += to.substr(begin, end - begin);
        begin = end;
    }
    return patches;
}

bool apply_patch(std::string_view patch, std::string &content) {
    std::uint64_t size = 0;
    if (!take_number(patch, size) || size > kLargestFile) return false;
    content.resize(size);
    while (!patch.empty()) {
        std::uint64_t offset = 0, length = 0;
        if (!take_number(patch, offset) || !take_number(patch, length, kLengthBytes)) return false;
        if (length > patch.size() || offset > size || length > size - offset) return false;
        content.replace(offset, length, patch.substr(0, length));
        patch.remove_prefix(length);
    }
    return true;
}

}  // namespace pccl::tools
