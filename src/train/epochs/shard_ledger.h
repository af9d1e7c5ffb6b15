// The bookkeeping of a run that lends the shards of a stream: which member reads which shard, and how far the model has come in
// it. Pure.
//
// A *place* numbers the shards of the run: with N shards, place p is shard p % N in pass p / N. The members' slots are those of
// the SampleAccount, and their reports travel with the SampleReports. So all copies of the ledger are equal.
//
// Guarantee: each place is free, lent to one member, or done. A pass begins only when the members have read all shards of the
// last one, when only far slower members still read, or when all shards are open and the run could not end otherwise. If the
// passes are epochs, the SampleAccount ends each of them instead, and the next one has a new ledger.
#pragma once

#include <cstdint>
#include <deque>
#include <optional>
#include <span>
#include <vector>

namespace pccl::train {

struct ShardLoan {
    std::uint64_t place = 0;
    /// The number of the shard's samples that the model has. The next reader skips them.
    std::uint64_t position = 0;
    /// Whether the member has given its program all samples of the shard.
    bool is_read = false;

    bool operator==(const ShardLoan &) const = default;
};

/// Identifies the shards of a stream. A count of 0 means that the program has asked for none.
struct ShardList {
    std::uint64_t count = 0;
    /// A hash of the shards' names, below 2^62.
    std::uint64_t key = 0;

    bool operator==(const ShardList &) const = default;
};

/// One member's news about its shards, which it sends with each average.
struct ShardReport {
    /// A mark is the position of a loan, with these flags.
    static constexpr std::uint64_t kPosition = (std::uint64_t{1} << 40U) - 1;
    static constexpr std::uint64_t kRead = kPosition + 1;
    static constexpr std::uint64_t kDone = 2 * kRead;
    static constexpr std::uint64_t kReturned = 2 * kDone;
    /// The program has not opened the shard, so the member can still return it.
    static constexpr std::uint64_t kSpare = 2 * kReturned;

    enum class Need : std::uint8_t {
        none,
        waits,              ///< The program waits for a shard.
        waits_with_samples  ///< It also has samples of the account, and no other member can take any of them over.
    };

    ShardList list{};
    /// The number of unread shards that the member wants to have, including those that it has opened.
    std::uint64_t wanted = 0;
    Need need = Need::none;
    /// There is one mark for each of the member's loans.
    std::vector<std::uint64_t> marks{};
    /// The time of one of the member's steps, or of its program's absence. It is 0 if it is not known.
    std::uint64_t step_us = 0;
};

class ShardLedger {
public:
    static constexpr std::size_t kMostLoans = 1024;
    /// With this many loans in the run, a member gets a shard only when it waits. The ledger then still fits the shared state.
    static constexpr std::size_t kManyLoans = 4096;
    using Loans = std::vector<ShardLoan>;

    const ShardList &list() const { return list_; }
    const Loans &loans(std::size_t slot) const { return slots_.at(slot); }
    /// Returns whether a shard of the present pass is free.
    bool has_free() const;
    /// Returns whether a member has waited in vain at the last lend(). The others then return the shards that they have not
    /// opened.
    bool is_scarce() const { return is_scarce_; }
    /// Returns whether a far faster member has waited in vain at the last lend(), so that this one holds up the pass.
    bool is_outrun(std::size_t slot) const { return slot < outrun_.size() && outrun_[slot]; }
    /// Returns whether the model has all shards of the present pass.
    bool has_ended_pass() const;

    void set_slots(std::size_t count) { slots_.resize(count); }
    /// Takes one report for each slot, which is null for a lost member. The slots of lost members are removed.
    void settle(std::span<const ShardReport *const> reports);
    /// Takes the reports of the slots that settle() has left. `is_stuck` means that the run makes no progress until the members
    /// that wait with samples get a shard.
    void lend(std::span<const ShardReport *const> reports, bool is_stuck, bool begins_passes);

    /// Appends nothing if no member has asked for shards. Without `with_slots`, all loans are stored as free.
    void pack(std::vector<std::uint64_t> &words, bool with_slots) const;
    /// Accepts any input, and returns nullopt if it is invalid. No words, or zeros, give a ledger without shards.
    static std::optional<ShardLedger> unpack(std::span<const std::uint64_t> words, std::size_t slots);

private:
    Loans settle(const Loans &loans, const ShardReport *report);
    bool lend(Loans &to, bool may_begin_pass);
    bool is_held_up(std::span<const ShardReport *const> reports, const ShardReport &waiting) const;

    ShardList list_;
    /// The first place that has never been lent.
    std::uint64_t next_ = 0;
    /// These shards are lent before new ones.
    std::deque<ShardLoan> returned_;
    /// A lost member has had these shards, and no position in them is known. They are lent last in their pass.
    std::deque<ShardLoan> postponed_;
    std::vector<Loans> slots_;
    bool is_scarce_ = false;
    std::vector<bool> outrun_;
};

}  // namespace pccl::train
