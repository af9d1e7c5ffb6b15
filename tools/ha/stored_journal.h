// The journal's file in the store, as the changes that have made it (patch.h).
//
// The key `head` names a range of keys `parts/N` and holds one small patch. The parts, in their order, and then that patch give
// the file. A change that is small replaces the head alone. A larger one adds parts before it. When the later parts cost more
// than the first ones, a new range begins with the whole file, and the old one is deleted.
//
// Guarantee: parts are written before the head that names them, and never change afterwards, so an interrupted write leaves the
// former content. Each value is far below etcd's limit for a request.
#pragma once

#include <cstdint>
#include <functional>
#include <optional>
#include <string>
#include <string_view>
#include <vector>

namespace pccl::tools {

/// The store as its leader uses it. Values are in plain text here.
struct Shelf {
    std::function<std::optional<std::string>(const std::string &key)> get;
    std::function<void(const std::string &key, const std::string &value)> put;
    std::function<void(const std::string &begin, const std::string &end)> erase;
    /// Drops the history before this revision, unless it is 0. Returns the present revision.
    std::function<std::int64_t(std::int64_t revision)> compact;
};

class StoredJournal {
public:
    static constexpr const char *kHead = "head";
    static constexpr const char *kWhole = "journal";  ///< the file in format 1
    static constexpr std::size_t kPartBytes = std::size_t{256} << 10;
    /// A store keeps old values until somebody compacts it. That is done after this many bytes, up to the time before them.
    static constexpr std::uint64_t kCompactBytes = std::uint64_t{32} << 20;

    explicit StoredJournal(Shelf shelf) : shelf_(std::move(shelf)) {}

    /// Must come first. Nullopt: there is no journal. Throws std::runtime_error if it is damaged.
    std::optional<std::string> load();
    void store(std::string_view content);

private:
    struct Head {
        std::uint64_t first = 0, end = 0;             ///< the range of parts
        std::uint64_t whole_end = 0, whole_cost = 0;  ///< of the parts with which the range began
        std::uint64_t later_cost = 0;                 ///< of the others
        std::uint64_t written = 0, mark = 0;          ///< the cost of all values since the revision `mark`
    };
    std::uint64_t put(const std::string &key, const std::string &value);
    std::uint64_t add_parts(const std::vector<std::string> &patches);

    const Shelf shelf_;
    Head head_;
    std::string base_;   ///< the content that the parts give
    std::string patch_;  ///< in the stored head
};

}  // namespace pccl::tools
