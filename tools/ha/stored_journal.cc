// See stored_journal.h.
#include "ha/stored_journal.h"

#include <stdexcept>

#include <zstd.h>

#include "ha/patch.h"

namespace pccl::tools {
namespace {

constexpr std::size_t kInHead = 256;  ///< bytes of a patch
/// etcd's own bytes for a revision, with the key and the seal.
constexpr std::uint64_t kPerValue = 192;
/// The next leader reads each part with a request of its own.
constexpr std::uint64_t kMostLaterParts = 500, kLeastLaterCost = std::uint64_t{64} << 10;

std::string part_key(std::uint64_t number) {
    const std::string digits = std::to_string(number);
    return "parts/" + std::string(20 - digits.size(), '0') + digits;
}

std::string compressed(const std::string &text) {
    std::string out(ZSTD_compressBound(text.size()), '\0');
    const std::size_t size = ZSTD_compress(out.data(), out.size(), text.data(), text.size(), 1);
    if (ZSTD_isError(size) != 0) throw std::runtime_error(std::string("cannot compress the journal: ") + ZSTD_getErrorName(size));
    out.resize(size);
    return out;
}

/// "": it is damaged.
std::string expanded(const std::string &text) {
    std::string out(StoredJournal::kPartBytes, '\0');
    const std::size_t size = ZSTD_decompress(out.data(), out.size(), text.data(), text.size());
    out.resize(ZSTD_isError(size) != 0 ? 0 : size);
    return out;
}

template <class Head> auto fields_of(Head &head) {
    return std::vector{&head.first, &head.end, &head.whole_end, &head.whole_cost, &head.later_cost, &head.written, &head.mark};
}

std::runtime_error damaged(const std::string &key) {
    return std::runtime_error("the stored journal is damaged: its key " + key +
                              " is missing or not valid. Restore etcd from a snapshot, or give --ha the name of a new run");
}

}  // namespace

std::optional<std::string> StoredJournal::load() {
    head_ = {};
    base_.clear();
    const auto head = shelf_.get(kHead);
    if (!head) return shelf_.get(kWhole);
    std::string_view rest = *head;
    for (std::uint64_t *const field : fields_of(head_)) {
        if (!take_number(rest, *field)) throw damaged(kHead);
    }
    for (std::uint64_t number = head_.first; number < head_.end; ++number) {
        if (!apply_patch(expanded(shelf_.get(part_key(number)).value_or("")), base_)) throw damaged(part_key(number));
    }
    patch_ = rest;
    std::string content = base_;
    if (!apply_patch(patch_, content)) throw damaged(kHead);
    return content;
}

/// Returns the cost.
std::uint64_t StoredJournal::put(const std::string &key, const std::string &value) {
    shelf_.put(key, value);
    return value.size() + kPerValue;
}

std::uint64_t StoredJournal::add_parts(const std::vector<std::string> &patches) {
    std::uint64_t cost = 0;
    for (const std::string &patch : patches)
        cost += put(part_key(head_.end++), compressed(patch));
    head_.written += cost;
    return cost;
}

void StoredJournal::store(std::string_view content) {
    std::vector<std::string> patches = patches_between(base_, content, kPartBytes);
    if (patches.size() == 1 && patches.front() == patch_) return;
    const std::uint64_t first = head_.first;
    if (patches.size() > 1 || patches.front().size() > kInHead) {
        if (head_.end - head_.whole_end >= kMostLaterParts || head_.later_cost > std::max(head_.whole_cost, kLeastLaterCost)) {
            base_.clear();
            patches = patches_between(base_, content, kPartBytes);
        }
        if (base_.empty()) {
            head_.first = head_.end;
            head_.whole_cost = add_parts(patches);
            head_.whole_end = head_.end;
            head_.later_cost = 0;
        } else {
            head_.later_cost += add_parts(patches);
        }
        base_ = content;
        patches = patches_between(base_, content, kPartBytes);
    }
    patch_ = std::move(patches.front());
    if (head_.written >= kCompactBytes) {
        head_.mark = static_cast<std::uint64_t>(shelf_.compact(static_cast<std::int64_t>(head_.mark)));
        head_.written = 0;
    }
    head_.written += sizeof head_ + patch_.size() + kPerValue;
    std::string head;
    for (const std::uint64_t *const field : fields_of(head_))
        put_number(head, *field);
    put(kHead, head + patch_);
    if (head_.first != first) shelf_.erase(part_key(0), part_key(head_.first));
}

}  // namespace pccl::tools
