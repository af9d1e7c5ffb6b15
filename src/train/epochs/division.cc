// See train/epochs/division.h.
#include "train/epochs/division.h"

#include <algorithm>
#include <cmath>

namespace pccl::train {
namespace {

constexpr double kShortRun = 500.0;   // steps of the program
constexpr double kRoundedDown = 0.3;  // of a batch; a fleet's step should rather be larger than the program's
constexpr double kTolerance = 1.12;   // noise in the times must not change the steps back and forth

double real(std::uint64_t count) { return static_cast<double>(count); }

struct Member {
    SampleReport *report;
    double batch_us, update_us;
    std::uint64_t run_samples;

    Accumulation &accumulation() const { return report->accumulation; }
    std::uint64_t batch_samples() const { return std::max<std::uint64_t>(1, report->step_samples / accumulation().batches); }
    double throughput() const { return real(batch_samples()) / batch_us; }
    double time_us(double batches) const { return update_us + batches * batch_us; }
    double batches_in(double step_us) const { return (step_us - update_us) / batch_us; }
    /// Below this, further updates cost more time than they save. An update is worth less in a run that has many.
    double fewest_that_pay() const {
        const double stated = real(accumulation().stated), steps = real(run_samples) / (stated * real(batch_samples()));
        return std::clamp(std::clamp(steps / kShortRun, 1.0, 4.0) * update_us / batch_us, 1.0, stated);
    }
    double fewest_batches() const { return std::max(fewest_that_pay(), real(accumulation().fewest)); }
    std::uint64_t settled(double wanted) const {
        const double present = real(accumulation().batches), most = real(accumulation().stated);
        wanted = std::clamp(wanted, fewest_batches(), most);
        const bool stays = wanted * kTolerance > present - 1.0 + kRoundedDown && wanted < (present + kRoundedDown) * kTolerance;
        const double batches = stays && wanted < most ? present : std::ceil(wanted - kRoundedDown);
        return std::max(static_cast<std::uint64_t>(batches), accumulation().fewest);
    }
    void plan(std::uint64_t batches) const {
        if (batches == accumulation().batches) return;
        report->step_samples = batch_samples() * batches;
        if (report->step_us != 0) report->step_us = static_cast<std::uint64_t>(std::clamp(time_us(real(batches)), 1.0, 0x1p60));
        accumulation().batches = batches;
    }
};

/// A member without a measurement counts as the one with the shortest batches.
std::vector<Member> members_in(std::span<SampleReport> reports, std::uint64_t run_samples) {
    std::vector<Member> members;
    std::optional<Member> quickest;
    for (SampleReport &one : reports) {
        if (!one.is_present()) continue;
        const double update_us = real(one.step_us) * real(one.accumulation.update_share) / Accumulation::kWholeStep;
        members.push_back({&one, (real(one.step_us) - update_us) / real(one.accumulation.batches), update_us, run_samples});
        if (one.step_us != 0 && (!quickest || members.back().batch_us < quickest->batch_us)) quickest = members.back();
    }
    for (Member &one : members) {
        if (one.report->step_us != 0) continue;
        one.batch_us = quickest ? quickest->batch_us : 1.0;
        one.update_us = quickest ? quickest->update_us : 0.0;
    }
    return members;
}

/// The shortest step that members with more than half of the `throughput` can make. Longer steps would brake the average.
double shortest_common_step_us(std::vector<Member> members, double throughput) {
    const auto shortest_us = [](const Member &one) { return one.time_us(one.fewest_batches()); };
    std::ranges::stable_sort(members, {}, shortest_us);
    double sum = 0.0;
    const auto last =
        std::ranges::find_if(members, [&](const Member &one) { return (sum += one.throughput()) > 0.6 * throughput; });
    return shortest_us(last != members.end() ? *last : members.back());
}

}  // namespace

Division divide_accumulation(std::span<SampleReport> reports, std::uint64_t run_samples, bool divides) {
    const std::vector<Member> members = members_in(reports, run_samples);
    if (!divides || members.size() < 2) {
        for (const Member &one : members)
            one.plan(one.accumulation().stated);
        return {};
    }
    double throughput = 0.0;
    for (const Member &one : members)
        throughput += one.throughput();
    const Member &lead = *std::ranges::max_element(members, {}, &Member::throughput);
    const double share = real(lead.accumulation().stated) * lead.throughput() / throughput;
    const std::uint64_t batches = lead.settled(std::max(share, lead.batches_in(shortest_common_step_us(members, throughput))));
    for (const Member &one : members)
        one.plan(&one == &lead ? batches : one.settled(one.batches_in(lead.time_us(real(batches)))));
    return {lead.accumulation().stated, batches,
            lead.fewest_that_pay() > std::max(real(lead.accumulation().fewest), std::ceil(share - kRoundedDown)) + kRoundedDown,
            std::ranges::all_of(members, [](const Member &one) { return one.accumulation().is_adaptive; })};
}

std::string Division::choice_text() const {
    if (batches == stated) return "";
    return ", with " + std::to_string(batches) + " of the program's " + std::to_string(stated) + " batches in each step";
}

std::string Division::reason_text() const {
    return is_limited ? ". The optimizer's step takes too long for fewer batches in each step" : "";
}

}  // namespace pccl::train
