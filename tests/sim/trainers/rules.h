// Checkers of docs/reference/resuming.md, for trainers whose states show their origin. Tests and mutants number the rules:
// 1. A state has one lineage. 2. A lost member keeps its trained state. 3. The order of starting decides nothing.
// 4. No mixture of states is visible. 5. A joining peer never votes. 6. A removed trainer joins again.
// 7. Only a roll-back takes a run back, and nothing undoes it.
//
// All elements of a model are equal. A fresh model begins at a multiple of kOriginStep, its origin, and training adds less than
// that. So one element names the beginning of a state, and unequal elements show a mixture.
#pragma once

#include <algorithm>
#include <cmath>
#include <cstring>
#include <map>
#include <optional>
#include <span>

#include <gtest/gtest.h>
#include <pccl/train.h>

namespace pccl::sim {

constexpr float kOriginStep = 100.0F;

/// An outer state as a program or a file shows it.
struct Sighting {
    float value = 0.0F;
    std::uint64_t outer_steps = 0, lineage = 0, rollbacks = 0;

    int origin() const { return static_cast<int>(std::floor(value / kOriginStep + 0.25F)); }
};

class Rules {
public:
    /// `exact`: the outer state is a function of its origin and its outer steps. `common`: members have one state.
    /// `planned`: rounds differ in length, so a further state can have fewer outer steps.
    Rules(bool exact, bool common, bool planned) : exact_(exact), common_(common), planned_(planned) {}

    std::optional<int> further_origin;  ///< of a loop's checkpoint that has more inner steps than the run, and no outer step

    /// Rule 4. Returns the value of all elements.
    static float whole(std::span<const float> values, const char *what) {
        // Each element equals the next. Tests are not optimized, so a loop here would take most of their time.
        const bool is_whole = std::memcmp(values.data(), values.data() + 1, values.size_bytes() - sizeof(float)) == 0;
        EXPECT_TRUE(is_whole && !std::isnan(values.front())) << "rule 4: a mixture in " << what;
        return values.front();
    }

    /// Rule 1. With `exact`, also rule 5: a round that counted as zeros, or momentum that was lost, changes the value.
    void see(const Sighting &state) {
        if (state.lineage != 0) {
            EXPECT_EQ(origins_.try_emplace(state.lineage, state.origin()).first->second, state.origin())
                << "rule 1: states of two beginnings have one lineage";
        }
        if (!exact_) return;
        const float trained = state.value - kOriginStep * static_cast<float>(state.origin());
        EXPECT_NEAR(values_.try_emplace(state.outer_steps, trained).first->second, trained, 2e-3F)
            << "rules 4 and 5: outer step " << state.outer_steps << " has two results";
    }

    /// Rules 1, 2 and 5, for a call of a peer that has been a member.
    void see_call(const Sighting &before, const Sighting &after, std::uint32_t events) {
        see(after);
        EXPECT_NE(after.lineage, 0U) << "rule 1: a member's state has no lineage";
        if ((events & PCCL_TRAINER_REJOINED) == 0) {
            EXPECT_EQ(events & PCCL_TRAINER_DIVERGED, 0U) << "rule 5: a member was outvoted";
        }
        if (after.lineage == before.lineage) {
            EXPECT_GE(after.rollbacks, before.rollbacks) << "rule 7: a roll-back was undone";
            if (after.rollbacks != before.rollbacks) return;
        }
        if (before.outer_steps == 0) return;
        if (before.origin() != further_origin && after.origin() == further_origin) return;
        const bool yields = after.origin() < before.origin() && after.outer_steps >= before.outer_steps;  // rule 3
        EXPECT_TRUE(yields || (after.origin() == before.origin() && after.lineage == before.lineage))
            << "rule 2: a later or a shorter run has replaced a trained state";
        EXPECT_TRUE(!common_ || after.outer_steps >= before.outer_steps || (planned_ && after.value > before.value))
            << "rule 2: training went back from outer step " << before.outer_steps << " to " << after.outer_steps;
    }

private:
    const bool exact_, common_, planned_;
    std::map<std::uint64_t, int> origins_;   ///< by lineage
    std::map<std::uint64_t, float> values_;  ///< above the origin, by outer step
};

}  // namespace pccl::sim
