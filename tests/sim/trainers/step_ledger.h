// The checker of AutoDiLoCo's values: each step of each peer is in the model once, or the peer has reported it as lost.
//
// Each step has an element of its own in each fragment, its *mark*, and adds 1 to these. So a contribution and a model show which
// steps they contain. Different averages are orthogonal, so the outer rule adds no momentum, and a mark in the model equals the
// share that its contribution had in the average. A contribution's weight is its number of steps, unless its peer has missed
// averages since the last one. A block of a quantized format has the marks of one peer only, and is exact.
#pragma once

#include <array>
#include <cmath>
#include <map>
#include <numeric>
#include <optional>
#include <set>

#include <gtest/gtest.h>

#include "sim/trainers/simulation.h"
#include "train/schedule/adaptive_events.h"

namespace pccl::sim {

/// The account of one peer. Its steps have numbers from 1 on.
class StepLedger final : public TrainerSimulation::Process::ValueObserver {
public:
    static constexpr std::size_t kFragments = 4;

    /// A fragment has `room` marks for each of `peers`; `room` is a multiple of 128.
    StepLedger(std::size_t peer, std::size_t peers, std::size_t room) : peer_(peer), room_(room), size_(peers * room) {}

    std::size_t elements() const { return kFragments * size_; }
    std::size_t steps() const { return steps_; }
    std::size_t lost_steps() const { return lost_.size(); }
    std::size_t mark(std::size_t fragment, std::size_t step) const { return fragment * size_ + peer_ * room_ + step - 1; }

    /// Makes the program's next step. Another `length` than 1 is a fault, which must not reach the model.
    void step(std::span<float> parameters, float length = 1.0F) {
        ASSERT_LT(steps_++, room_);
        for (std::size_t fragment = 0; fragment < kFragments; ++fragment)
            parameters[mark(fragment, steps_)] += length;
        if (length != 1.0F) faulty_.insert(steps_);
    }
    void report_lost(std::size_t first, std::size_t last) {
        EXPECT_TRUE(first >= 1 && first <= last && last <= steps_) << who() << " reports steps " << first << " to " << last;
        for (std::size_t step = first; step <= std::min(last, steps_); ++step)
            lost_.insert(step);
    }

    /// No average is in flight. The model must be that of the last synchronization, plus each average since then.
    /// An average can be stretched as a whole, at most to the steps of its longest contribution. One with old steps can be
    /// shortened, as if the heaviest earlier average were a part of it.
    void expect_model(std::span<const float> model) {
        end_average();
        for (const auto &[places, least, most] : std::exchange(stretched_, {})) {
            const std::size_t largest = std::ranges::max(places, {}, [&](std::size_t i) { return expected_[i]; });
            const float stretch = std::clamp(model[largest] / expected_[largest], least, most + 1e-3F);
            for (const std::size_t i : places)
                expected_[i] *= stretch;
        }
        for (std::size_t i = 0; i < expected_.size(); ++i) {
            if (std::abs(model[i] - expected_[i]) < kTolerance) continue;
            FAIL() << who() << " has " << model[i] << " of step " << i % room_ + 1 << " of peer " << i % size_ / room_
                   << " in fragment " << i / size_ << ", and the averages gave " << expected_[i];
        }
    }

    enum class Fate : std::uint8_t {
        ended,    ///< it knows exactly which steps are lost
        cut_off,  ///< it cannot know whether the others have completed its last average
        killed    ///< it reports nothing about its last steps
    };
    /// `model` is the final one of the run.
    void expect_each_step(std::span<const float> model, Fate fate) const {
        for (std::size_t step = 1; step <= steps_; ++step) {
            bool is_whole = true;
            for (std::size_t fragment = 0; fragment < kFragments; ++fragment) {
                const bool is_in = model[mark(fragment, step)] > kLeastMark;
                const bool is_excused = lost_.contains(step) || (fate == Fate::killed && step > averaged_[fragment]);
                ASSERT_TRUE(is_in || is_excused) << who() << " has silently lost step " << step << " in fragment " << fragment;
                ASSERT_FALSE(is_in && faulty_.contains(step)) << "the model has the faulty step " << step << " of " << who();
                is_whole &= is_in;
            }
            ASSERT_FALSE(is_whole && lost_.contains(step) && fate == Fate::ended)
                << who() << " reports step " << step << " as lost, and the model has it";
        }
    }

private:
    static constexpr float kTolerance = 5e-4F, kLeastShare = 1.0F / 32, kLeastMark = kLeastShare * kTolerance;

    struct Stretched {
        std::vector<std::size_t> marks;
        float least, most;  ///< the limits of the factor
    };

    std::string who() const { return "peer " + std::to_string(peer_); }

    /// A contribution has new steps of this peer and nothing else, each times its weight. The same fragment twice in a row is
    /// another attempt.
    void on_contribution(std::size_t fragment, std::span<const float> values) override {
        if (fragment != fragment_) end_average();
        fragment_ = fragment;
        contribution_.assign(values.begin(), values.end());
        sum_.clear();
        sent_.clear();
        for (std::size_t i = 0; i < size_; ++i) {
            if (const float value = values[i]; value < 0.01F && value > -0.01F) continue;
            ASSERT_EQ(i / room_, peer_) << who() << " sends a step of another peer";
            sent_.push_back(i % room_ + 1);
        }
        const auto steps = static_cast<float>(sent_.size());
        const float least = steps * std::max(kLeastShare, 1.0F / static_cast<float>(1 + missed_[fragment]));
        std::optional<float> weight;
        for (const std::size_t step : sent_) {
            ASSERT_GT(step, averaged_[fragment]) << who() << " sends a step twice in fragment " << fragment;
            if (faulty_.contains(step)) continue;
            if (!weight) weight = std::clamp(-values[mark(0, step)], least, steps);
            ASSERT_NEAR(-values[mark(0, step)], *weight, 0.01F) << who() << " gives step " << step << " a wrong weight";
        }
    }
    void on_sum(std::span<const float> values) override { sum_.assign(values.begin(), values.end()); }
    void on_alone() override { sum_ = contribution_; }
    void on_synchronized(std::span<const float> outer, bool was_member) override {
        std::vector<float> model;
        for (std::size_t fragment = 0; fragment < kFragments; ++fragment)  // each is padded
            std::ranges::copy(outer.subspan(fragment * outer.size() / kFragments, size_), std::back_inserter(model));
        was_member ? expect_model(model) : end_average();
        was_absent_ |= !was_member && std::ranges::max(model) > 0.0F;
        expected_ = std::move(model);
        stretched_.clear();
    }

    /// The marks of one peer in the sum have the value of its weight.
    void end_average() {
        if (sum_.empty()) return;
        std::vector<std::size_t> marks;
        std::map<std::size_t, train::adaptive::Steps> by_peer;
        for (std::size_t i = 0; i < size_; ++i) {
            if (sum_[i] > -kLeastShare / 2) continue;
            marks.push_back(i);
            by_peer[i / room_] = {by_peer[i / room_].count + 1, -sum_[i]};
        }
        double weights = 0.0, weighted_steps = 0.0, most_steps = 0.0;
        bool has_old_steps = false;
        for (const auto &[peer, steps] : by_peer) {
            const auto count = static_cast<double>(steps.count);
            weights += steps.weight;
            weighted_steps += steps.weight * count;
            most_steps = std::max(most_steps, count);
            has_old_steps |= steps.weight < count - 1e-4;
        }
        for (const std::size_t i : marks) {
            float &value = expected_[fragment_ * size_ + i];
            EXPECT_LT(value, kLeastMark) << "two averages have step " << i % room_ + 1 << " of peer " << i / room_;
            value -= sum_[i] / static_cast<float>(weights);
        }
        for (std::size_t &i : marks)
            i += fragment_ * size_;
        const double most_missed = has_old_steps ? std::max(heaviest_, static_cast<double>(size_) * was_absent_) : 0.0;
        if (!marks.empty()) {
            stretched_.push_back({marks, static_cast<float>(weights / (weights + most_missed)),
                                  static_cast<float>(most_steps * weights / weighted_steps)});
        }
        heaviest_ = std::max(heaviest_, weights);
        missed_[fragment_] = sent_.empty() ? missed_[fragment_] + (marks.empty() ? 0 : 1) : 0;
        if (!sent_.empty()) averaged_[fragment_] = sent_.back();
        sum_.clear();
    }

    const std::size_t peer_, room_, size_;
    std::size_t steps_ = 0;
    std::set<std::size_t> lost_, faulty_;
    std::vector<float> expected_;
    std::vector<Stretched> stretched_;
    std::array<std::size_t, kFragments> missed_{};    ///< the averages of other peers since this one's last contribution
    double heaviest_ = 0.0;                           ///< the largest sum of weights in an average
    bool was_absent_ = false;                         ///< the run has had averages that this peer has not seen
    std::array<std::size_t, kFragments> averaged_{};  ///< the last step of this peer in an average that has ended

    // The last attempt.
    std::size_t fragment_ = 0;
    std::vector<float> contribution_, sum_;
    std::vector<std::size_t> sent_;
};

}  // namespace pccl::sim
