// Lends a long list of files in groups of successive ones, so that a member can hold enough small files for any round. Pure.
//
// The ledger then has one shard for each group, whose position counts the files that are read.
#pragma once

#include "train/epochs/shard_ledger.h"

namespace pccl::train {

class FileGroups {
public:
    static constexpr std::uint64_t kGroups = ShardLedger::kMostLoans;

    /// `files` has more than kGroups.
    explicit FileGroups(const ShardList &files) : files_(files.count), key_(files.key) {}

    ShardList list() const { return {kGroups, key_ ^ files_ << 20U}; }
    /// Returns the next file of a group.
    ShardLoan file_of(const ShardLoan &group) const {
        return {group.place / kGroups * files_ + first_of(group.place % kGroups) + group.position};
    }
    /// Returns the state of a group after the file at this place is read.
    ShardLoan group_after(std::uint64_t place) const {
        const std::uint64_t end = place % files_ + 1;
        const std::uint64_t group = (end * kGroups - 1) / files_;
        return {place / files_ * kGroups + group, end - first_of(group), end == first_of(group + 1)};
    }

private:
    std::uint64_t first_of(std::uint64_t group) const { return group * files_ / kGroups; }

    std::uint64_t files_;
    std::uint64_t key_;
};

}  // namespace pccl::train
