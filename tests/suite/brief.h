// CI and `make soak` set PCCL_TEST_BRIEF. Tests that repeat one experiment with many seeds or at many moments then take a part
// of them. `make test-slow` and a plain ctest take all.
#pragma once

#include <cstdint>
#include <cstdlib>
#include <numeric>
#include <vector>

namespace pccl {

/// One in this many repetitions is made.
inline int thinning() { return std::getenv("PCCL_TEST_BRIEF") ? 7 : 1; }

/// The first repetition that is made. The variable's value is a seed, which is fixed in CI and fresh in `make soak`.
inline int first_moment() {
    const char *const seed = std::getenv("PCCL_TEST_BRIEF");
    return seed ? static_cast<int>(std::strtoul(seed, nullptr, 10) % static_cast<unsigned>(thinning())) : 0;
}

/// The first seed of a series. It is 1 unless PCCL_FIRST_SEED has another, as in `make soak`.
inline std::uint64_t first_seed() {
    const char *const seed = std::getenv("PCCL_FIRST_SEED");
    return seed ? std::strtoull(seed, nullptr, 10) : 1;
}

/// `count` consecutive seeds, from the first one on.
inline std::vector<std::uint64_t> new_seeds(std::uint64_t count) {
    std::vector<std::uint64_t> all(count);
    std::iota(all.begin(), all.end(), first_seed());
    return all;
}

/// The part of new_seeds() that a thinned series takes.
inline std::vector<std::uint64_t> thinned_seeds(std::uint64_t count) {
    std::vector<std::uint64_t> some;
    for (auto i = static_cast<std::uint64_t>(first_moment()); i < count; i += static_cast<std::uint64_t>(thinning()))
        some.push_back(first_seed() + i);
    return some;
}

/// The number of repetitions to make out of `all`.
inline int thinned(int all) { return (all + thinning() - 1) / thinning(); }

}  // namespace pccl
