// Keeps a peer's own state recoverable while a join overwrites it in place.
//
// A state is received in place, because a second copy may not fit into memory. Before the first write, the safeguard copies what
// has no other source: small parts to memory, and large ones to a temporary file.
//
// Guarantee: read() never shows a mixture of two states, and restore() leaves none, except in large shared tensors, which
// torn() then names. The trainer's thread calls everything. A follower's thread may call keep() and overwrite() meanwhile.
#pragma once

#include <cstddef>
#include <cstdint>
#include <functional>
#include <mutex>
#include <span>
#include <string>
#include <vector>

#include "base/result.h"
#include "train/state/outer_state.h"

namespace pccl::train {

/// Backs up the outer state and the shared tensors during a join, and restores them if the join fails.
class Safeguard {
public:
    /// A shared tensor of the program.
    struct Tensor {
        std::string name;
        void *data = nullptr;
        std::size_t bytes = 0;
        /// Whether the tensor may differ between members, so that a join usually overwrites it.
        bool may_differ = false;
    };
    /// Names the outer state where the index of a Tensor is expected.
    static constexpr std::size_t kOuter = SIZE_MAX;

    Safeguard() = default;
    ~Safeguard() { end(); }
    Safeguard(const Safeguard &) = delete;
    Safeguard &operator=(const Safeguard &) = delete;

    /// Begins to guard a join. `has_source` returns whether restore() can rebuild the outer state without a copy. Up to `small`
    /// bytes are copied in any case.
    void begin(OuterState &state, std::vector<Tensor> tensors, std::size_t small, std::function<bool()> has_source);
    /// Makes the backup copies, if that has not happened yet. It can take long.
    void keep();
    /// Records that the outer state (kOuter) or the shared tensor with this index is about to be overwritten, or was overwritten
    /// during expose().
    void overwrite(std::size_t part);
    /// Sets whether a running synchronization may overwrite any part without notice.
    void expose(bool exposed);
    /// Returns whether any part has been overwritten, and so is no longer this peer's own.
    bool is_mixed() const;
    /// Undoes the writes. `rebuild` makes parameters and momentum if there is no copy. Returns whether anything was undone.
    Result<bool> restore(const std::function<Status()> &rebuild);
    /// Returns the names of the overwritten shared tensors that restore() had no copy of, or "" if there are none.
    std::string torn() const;
    /// Forgets all writes, because the state is the run's now, or the program has been told to initialize the tensors in torn().
    void accept();
    /// Frees the copies when the join has ended. A tensor that could not be restored is remembered for the next join.
    void end();

    /// Calls `use` with an outer state that is no mixture: `live`, or else the backup of it. Fails if there is none at present.
    Status read(const OuterState &live, const std::function<Status(const OuterState &)> &use) const;

private:
    enum class Phase : std::uint8_t { idle, begun, kept };
    struct Part {
        void *data = nullptr;
        std::size_t bytes = 0;
        std::size_t owner = kOuter;
        /// The offset of the part's copy in `copies_`.
        std::size_t offset = 0;
    };

    std::vector<Part> parts_to_keep() const;
    Status copy(std::span<const Part> parts, std::size_t bytes);
    Status copy_to(const std::string &folder, std::span<const Part> parts, std::size_t bytes);
    Status put_back(const Part &part) const;
    bool has_copy(std::size_t owner) const;

    mutable std::mutex mutex_;
    Phase phase_ = Phase::idle;
    OuterState *state_ = nullptr;
    std::vector<Tensor> tensors_;
    std::size_t small_ = 0;
    std::function<bool()> has_source_;
    Counters counters_;
    std::vector<Part> kept_;
    std::vector<float> in_memory_;
    /// The memory of the copies: either `in_memory_`, or the mapped temporary file.
    std::byte *copies_ = nullptr;
    /// The size of the mapped temporary file, or 0 if there is none.
    std::size_t mapped_bytes_ = 0;
    bool exposed_ = false;
    bool outer_written_ = false;
    /// For each tensor, whether it has been overwritten.
    std::vector<bool> written_;
};

}  // namespace pccl::train
