// The own state of a FixedMethod in an exact checkpoint, and its use when the run resumes.
//
// Averages in flight are equal at all members. After a run has begun with such a checkpoint, its members synchronize once more,
// so that a peer without the checkpoint applies the same averages at the same steps.
#include <algorithm>
#include <utility>

#include "train/methods/fixed/fixed_method.h"

namespace pccl::train {
namespace {

struct RoundRecord {
    std::uint64_t steps = 0;
    std::uint64_t quiet_at = 0;
    std::uint64_t away = 0, returned = 0;
    std::uint64_t lacks_average = 0;  ///< 1: the members have an average that this peer has not received
    double last_weight = 0.0;
};

struct FragmentRecord {
    std::uint64_t replaced = kAllFinite;
    std::uint64_t unmerged = 0;
    std::uint64_t uncontributed = 0;  ///< 1: its average in flight was launched without the program
};

/// StepFactors are two parts, because release 2.2.0 wrote only the first. Its steps are Nesterov's.
struct FactorsRecord {
    double penalty = 1.0;
    float rate = 0.0F, momentum = 0.0F;
    double size = 0.0;
};
struct PushRecord {
    float push = 0.0F, trust_change = 0.0F;
};

void put_factors(OwnState &own, std::span<const StepFactors> steps) {
    std::vector<FactorsRecord> factors;
    std::vector<PushRecord> pushes;
    for (const StepFactors &step : steps) {
        factors.push_back({step.penalty, step.rate, step.momentum, step.size});
        pushes.push_back({step.push, step.trust_change});
    }
    own.put("factors", factors.data(), factors.size());
    own.put("pushes", pushes.data(), pushes.size());
}

void get_factors(const OwnState &own, std::span<StepFactors> steps) {
    std::vector<FactorsRecord> factors(steps.size());
    std::vector<PushRecord> pushes(steps.size());
    own.get("factors", factors.data());
    own.get("pushes", pushes.data());
    for (std::size_t i = 0; i < steps.size(); ++i) {
        const auto [penalty, rate, momentum, size] = factors[i];
        steps[i] = {penalty, rate, momentum, size, own.has("pushes") ? pushes[i].push : momentum, pushes[i].trust_change};
    }
}

constexpr std::uint64_t kWithoutAverage = 1, kWithAverage = 2;  // PendingRecord::kind

RoundRecord round_of(const OwnState &own) {
    RoundRecord round;
    own.get("round", &round);
    return round;
}

std::vector<FragmentRecord> fragments_of(const OwnState &own, const Layout &layout) {
    std::vector<FragmentRecord> records(layout.fragments.size());
    own.get("fragments", records.data());
    return records;
}

/// Copies elements of a fragment to host memory.
using ReadFragment = std::function<Status(std::size_t first, std::size_t count, float *out)>;

/// A flat buffer that holds `base`, or zeros if that is NULL, except in some fragments.
OwnState::Part overlaid(const float *base, std::size_t size, std::vector<std::pair<const Fragment *, ReadFragment>> fragments) {
    return {
        size * sizeof(float), [base, fragments = std::move(fragments)](std::size_t offset, void *bytes, std::size_t n) -> Status {
            const std::size_t begin = offset / sizeof(float), end = begin + n / sizeof(float);
            auto *const out = static_cast<float *>(bytes);
            std::fill_n(out, end - begin, 0.0F);
            if (base) PCCL_TRY(device::copy_now(out, base + begin, n));
            for (const auto &[fragment, read] : fragments) {
                const std::size_t from = std::max(begin, fragment->first), to = std::min(end, fragment->first + fragment->count);
                if (from < to) PCCL_TRY(read(from - fragment->first, to - from, out + (from - begin)));
            }
            return {};
        }};
}

}  // namespace

void FixedMethod::add_shared(std::vector<pcclTensorInfo_t> &tensors) {
    pcclTensorInfo_t info{};
    if (shared_pending_.empty()) {
        if (!traits_.is_delayed() || config_.newcomers != pcclNewcomersSharePending) return;
        if (rounds_.sync().source()) rounds_.sync().source()->dropped(0);
        if (state_.counters.run.held != Held::average) {
            arithmetic().zero(state_.average, state_.size);
            rounds_.sync().averages().front().reset(state_.average, model_.layout().fragments.front().count);
            rounds_.sync().factors().front() = {};
        }
        rounds_.sync().averages().front().expand();
    } else {
        info.name = "pccl.flights";
        info.data = shared_pending_.data();
        info.count = shared_pending_.size() * sizeof(PendingRecord);
        info.datatype = pcclUint8;
        tensors.push_back(info);
    }
    if (traits_.is_automatic()) {
        info.name = "pccl.pending_factors";
        info.data = rounds_.sync().factors().data();
        info.count = rounds_.sync().factors().size() * sizeof(StepFactors);
        info.datatype = pcclUint8;
        tensors.push_back(info);
    }
    info.name = "pccl.pending_average";
    info.data = state_.average;
    info.count = state_.average_size;
    info.datatype = pcclFloat;
    tensors.push_back(info);
}

Status FixedMethod::keep(OwnState &own) {
    if (traits_.is_local()) return {};
    const bool returned = participation_.program() == Participation::Program::returned;
    RoundRecord round{
        schedule_.round_steps(), schedule_.quiet_at(), participation_.is_late() ? 1U : 0U, returned ? 1U : 0U, 0, last_weight_};
    bool complete = true;
    PCCL_TRY(keep_pending(own, complete));
    round.lacks_average = complete ? 0 : 1;
    own.put("round", &round);
    std::vector<FragmentRecord> records(model_.layout().fragments.size());
    for (std::size_t i = 0; i < records.size(); ++i)
        records[i].replaced = rounds_.health().replaced(i);
    for (const std::size_t i : participation_.unmerged())
        records[i].unmerged = 1;
    for (const fixed::PendingAverage &pending : schedule_.pending())
        records[pending.fragment].uncontributed = pending.contributed ? 0 : 1;
    own.put("fragments", records.data(), records.size());
    const std::size_t bytes = state_.size * sizeof(float);
    if (state_.start) own.refer_to("start", state_.start, bytes);
    if (state_.overlay_momentum) own.refer_to("overlay momentum", state_.overlay_momentum, bytes);
    if (participation_.is_late()) own.refer_to("left", state_.base, bytes);
    if (rounds_.sync().sharded()) rounds_.sync().sharded()->keep(own);
    return {};
}

/// Waits for the averages in flight, and leaves them to be applied at their steps.
Status FixedMethod::keep_pending(OwnState &own, bool &complete) {
    const Stopwatch blocked(collectives_.clock(), status_.blocked_s);
    const bool was_interrupted = interrupts_.is_raised();
    const std::deque<Average> &averages = rounds_.sync().await_arrival();
    if (interrupts_.is_raised() && !was_interrupted) return interruption();
    std::vector<PendingRecord> records(model_.layout().fragments.size());
    if (state_.counters.run.held == Held::average) records.front().kind = kWithAverage;
    std::vector<StepFactors> steps = rounds_.sync().factors();
    std::vector<NormHistory> norms = rounds_.sync().norms();
    std::vector<std::uint64_t> outliers(records.size());
    complete = rounds_.admission().state() != Admission::State::receives_again;
    std::vector<std::pair<const Fragment *, ReadFragment>> residuals, arrived;
    for (std::size_t i = 0; i < schedule_.pending().size(); ++i) {
        const Average &average = averages[i];
        complete &= average.outcome.code() == pcclSuccess;
        if (!average.outcome) continue;
        const std::size_t index = schedule_.pending()[i].fragment;
        records[index] = {average.nothing ? kWithoutAverage : kWithAverage, schedule_.pending()[i].apply_at, average.average_s,
                          average.step_s};
        steps[index] = average.factors.value_or(StepFactors{});
        norms[index] = average.norms;
        outliers[index] = average.outliers.own ? 1 : 0;
        if (!rounds_.sync().replaces_residual(average)) continue;
        const Fragment &fragment = model_.layout().fragments[index];
        residuals.emplace_back(&fragment,
                               [next = state_.next_residual + fragment.first](std::size_t first, std::size_t n, float *out) {
                                   return device::copy_now(out, next + first, n * sizeof(float));
                               });
    }
    own.put("flights", records.data(), records.size());
    if (traits_.is_automatic()) {
        for (std::size_t i = 0; i < records.size(); ++i) {
            if (records[i].kind != kWithAverage) steps[i] = {};  // members compare these bytes
        }
        put_factors(own, steps);
        own.put("norms", norms.data(), norms.size());
        own.put("outliers", outliers.data(), outliers.size());
    }
    const std::array times{schedule_.pending().empty() ? average_s_ : averages.back().seconds, steps_s_};
    if (rounds_.auto_rule().adapts_delay()) own.put("times", &times);
    if (traits_.merge == Merge::carry && !schedule_.pending().empty())
        own.refer_to("pseudo-gradient", state_.pseudo_gradient, state_.average_size * sizeof(float));
    for (std::size_t i = 0; i < records.size() && complete; ++i) {
        if (records[i].kind == kWithAverage)
            arrived.emplace_back(&model_.layout().fragments[i],
                                 std::bind_front(&StoredAverage::copy, &rounds_.sync().averages()[i]));
    }
    if (!residuals.empty()) own.parts["residual"] = overlaid(state_.residual, state_.size, std::move(residuals));
    if (!arrived.empty()) own.parts["average"] = overlaid(nullptr, state_.size, std::move(arrived));
    return {};
}

bool FixedMethod::fits(const OwnState &own) const {
    const std::size_t fragments = model_.layout().fragments.size();
    const auto fills = [&](const char *name, const float *buffer) {
        return buffer ? own.has_size(name, state_.size * sizeof(float)) : !own.has(name);
    };
    const bool sizes =
        own.has_size("round", sizeof(RoundRecord)) && own.has_size("fragments", fragments * sizeof(FragmentRecord)) &&
        own.has_size("flights", fragments * sizeof(PendingRecord)) && fills("start", state_.start) &&
        fills("overlay momentum", state_.start) && fills("left", state_.base) && fills("residual", state_.residual) &&
        fills("average", state_.average) && own.has_size("factors", fragments * sizeof(FactorsRecord)) &&
        own.has_size("pushes", fragments * sizeof(PushRecord)) && own.has_size("times", 2 * sizeof(double)) &&
        own.has_size("norms", fragments * sizeof(NormHistory)) && own.has_size("outliers", fragments * sizeof(std::uint64_t)) &&
        own.has_size("pseudo-gradient", state_.average_size * sizeof(float));
    if (!sizes || (rounds_.sync().sharded() && !rounds_.sync().sharded()->fits(own, model_.layout().fragments.front().count)))
        return false;
    const auto records = fragments_of(own, model_.layout());
    for (std::size_t i = 0; i < fragments; ++i) {
        if (records[i].replaced != kAllFinite && records[i].replaced >= model_.layout().fragments[i].count) return false;
        if (!state_.base && (records[i].unmerged != 0 || records[i].uncontributed != 0)) return false;
    }
    return round_of(own).away == 0 || own.has("left");
}

void FixedMethod::offer(const OwnState &own) {
    state_.counters.run.held = round_of(own).quiet_at == state_.counters.inner_steps ? Held::nothing : Held::resumed;
}

Status FixedMethod::resume(const OwnState &own) {
    const RoundRecord round = round_of(own);
    feed(fixed::Resumed{round.steps, round.quiet_at});
    last_weight_ = round.last_weight;
    std::array<double, 2> times{};
    own.get("times", &times);
    average_s_ = times[0];
    steps_s_ = times[1];
    own.get("norms", rounds_.sync().norms().data());
    const auto records = fragments_of(own, model_.layout());
    std::vector<std::size_t> unmerged;
    for (std::size_t i = 0; i < records.size(); ++i) {
        rounds_.health().set_replaced(i, records[i].replaced);
        if (records[i].unmerged != 0) unmerged.push_back(i);
    }
    using Program = Participation::Program;
    participation_.resume(round.away != 0       ? Program::late
                          : round.returned != 0 ? Program::returned
                                                : Program::present,
                          std::move(unmerged));
    if (rounds_.sync().sharded()) PCCL_TRY(rounds_.sync().sharded()->resume(own));
    PCCL_TRY(arithmetic().wait());
    PCCL_TRY(own.get_buffer("start", state_.start));
    if (state_.overlay_momentum) PCCL_TRY(own.get_buffer("overlay momentum", state_.overlay_momentum));
    PCCL_TRY(own.get_buffer("left", state_.base));
    return own.get_buffer("residual", state_.residual);
}

/// All members call this. `own` is NULL at a peer that has received the outer state.
Status FixedMethod::resume_pending(const OwnState *own) {
    const bool sends = own && round_of(*own).lacks_average == 0;
    shared_pending_.assign(model_.layout().fragments.size(), {});
    arithmetic().zero(state_.average, state_.average_size);
    if (state_.residual) arithmetic().copy(state_.residual, state_.next_residual, state_.size);  // for collect()
    const bool carries = traits_.merge == Merge::carry;
    if (carries) arithmetic().zero(state_.pseudo_gradient, state_.average_size);
    Status outcome = arithmetic().wait();
    if (own && carries && outcome) outcome = own->get_buffer("pseudo-gradient", state_.pseudo_gradient);
    std::vector<std::uint64_t> outliers(rounds_.sync().factors().size());
    if (own) own->get("outliers", outliers.data());
    std::ranges::fill(rounds_.sync().factors(), StepFactors{});
    if (sends) get_factors(*own, rounds_.sync().factors());
    if (sends) own->get("flights", shared_pending_.data());
    for (std::size_t i = 0; i < model_.layout().fragments.size(); ++i) {
        const Fragment &fragment = model_.layout().fragments[i];
        float *const average = state_.average + state_.place_of(fragment);
        rounds_.sync().averages()[i].reset(average, fragment.count);
        if (sends && outcome && shared_pending_[i].kind == kWithAverage)
            outcome = own->get_buffer("average", average, fragment.first * sizeof(float), fragment.count * sizeof(float));
    }
    SyncResult result;
    if (outcome) outcome = run_.synchronize_again(sends, result);
    const auto records = std::exchange(shared_pending_, {});
    status_.tx_bytes += result.tx_bytes;
    status_.rx_bytes += result.rx_bytes;
    if (outcome.code() == pcclNoSharedStateAvailable) return {};  // no member has the averages
    PCCL_TRY(outcome);
    const auto kept = own ? fragments_of(*own, model_.layout()) : std::vector<FragmentRecord>(records.size());
    fixed::Restored restored;
    for (std::size_t i = 0; i < records.size(); ++i)
        if (records[i].kind != 0) restored.pending.push_back({i, records[i].apply_at, kept[i].uncontributed == 0});
    feed(restored);
    for (const fixed::PendingAverage &pending : schedule_.pending()) {
        Average average;
        average.world = average.counted = run_.world();
        average.nothing = records[pending.fragment].kind != kWithAverage;
        average.average_s = records[pending.fragment].average_s;
        average.step_s = records[pending.fragment].step_s;
        average.outliers.own = outliers[pending.fragment] != 0;
        rounds_.sync().restore(pending.fragment, std::move(average));
    }
    return {};
}

}  // namespace pccl::train
