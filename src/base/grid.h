// The members of a large group, by rank, in rows of a grid. The first rows can have one member more. Pure.
#pragma once

#include <algorithm>
#include <cstddef>
#include <vector>

namespace pccl {

class Grid {
public:
    static constexpr std::size_t kLeastMembers = 4;  ///< for two rows

    explicit Grid(std::size_t members) : members_(members) {
        while ((rows_ + 1) * (rows_ + 1) <= members)
            ++rows_;
        if (rows_ > 2 && members % rows_ != 0 && members % (rows_ - 1) == 0) --rows_;  // equal rows have equal loads
    }

    std::size_t rows() const { return rows_; }
    std::size_t first_of(std::size_t row) const { return row * (members_ / rows_) + std::min(row, members_ % rows_); }
    std::size_t row_of(std::size_t rank) const {
        std::size_t row = 0;
        while (first_of(row + 1) <= rank)
            ++row;
        return row;
    }

    /// In the tree that joins each row at its first member, and those at rank 0.
    std::vector<std::size_t> neighbours(std::size_t rank) const {
        const std::size_t row = row_of(rank);
        if (rank != first_of(row)) return {first_of(row)};
        std::vector<std::size_t> out;
        for (std::size_t other = 0; other < rows_; ++other) {
            if ((other == 0) != (row == 0)) out.push_back(first_of(other));
        }
        for (std::size_t other = rank + 1; other < first_of(row + 1); ++other)
            out.push_back(other);
        return out;
    }

private:
    std::size_t members_, rows_ = 1;
};

}  // namespace pccl
