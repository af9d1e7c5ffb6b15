// See train/settings/method_table.h.
#include "train/settings/method_table.h"

#include <algorithm>
#include <array>
#include <cmath>
#include <cstdio>

#include "base/arguments.h"
#include "base/units.h"
#include "train/settings/config.h"
#include "train/settings/gossip_settings.h"

namespace pccl::train {
namespace {

constexpr std::array kPatterns = {"strided", "sequential", "even"};
constexpr std::array kPenalties = {"none", "constant", "gap-aware"};

StabilityModel model(const pcclTrainerConfig_t &c, double fresh) { return {true, c.outer_learning_rate, fresh}; }

StabilityModel synchronous_stability(const pcclTrainerConfig_t &c) { return model(c, 1.0); }
StabilityModel delayed_stability(const pcclTrainerConfig_t &c) { return model(c, 0.0); }

void use_plain_sgd(pcclTrainerConfig_t &c) {
    c.outer_optimizer = pcclOuterSgd;
    c.outer_momentum = 0.0F;
}

// Eager DiLoCo

Status check_eager(const pcclTrainerConfig_t &c) {
    if (c.outer_optimizer != pcclOuterHeavyBall) return {};
    return invalid(
        "invalid configuration: pcclMethodEagerDiLoCo cannot use pcclOuterHeavyBall; set `outer_optimizer` to pcclOuterSgd or "
        "pcclOuterNesterov");
}

/// The peer's own contribution is applied without delay; it is one of at least `min_peers`.
StabilityModel eager_stability(const pcclTrainerConfig_t &c) { return model(c, 1.0 / std::max<std::uint32_t>(c.min_peers, 2)); }

// Streaming DiLoCo

void set_streaming_defaults(pcclTrainerConfig_t &c) { c.outer_learning_rate = 0.4F; }

Status check_streaming(const pcclTrainerConfig_t &c) {
    if (c.fragments == 0 || c.fragments > c.sync_every) {
        return invalid("invalid configuration: `fragments` is " + std::to_string(c.fragments) + ", not 1 to `sync_every` (" +
                       std::to_string(c.sync_every) + "); each fragment begins its outer step at a different inner step");
    }
    if (c.overlap_steps >= c.sync_every) {
        return invalid("invalid configuration: `overlap_steps` is " + std::to_string(c.overlap_steps) +
                       ", not below `sync_every` (" + std::to_string(c.sync_every) + ")");
    }
    if (!finite_in(c.mixing, 0.0F, 1.0F))
        return invalid("invalid configuration: `mixing` is " + number(c.mixing) + ", not 0 to 1");
    if (c.weighted) {
        return invalid("invalid configuration: `weighted` cannot be combined with pcclMethodStreamingDiLoCo, because the steps "
                       "of a fragment "
                       "belong to several rounds; clear `weighted`");
    }
    return {};
}

void describe_streaming(const pcclTrainerConfig_t &c, std::string &text) {
    text += ", " + std::to_string(c.fragments) + " fragments " + kPatterns[c.fragment_pattern] + ", overlap " +
            std::to_string(c.overlap_steps) + ", mixing " + number(c.mixing);
}

// CO2

void set_co2_defaults(pcclTrainerConfig_t &c) {
    c.outer_optimizer = pcclOuterHeavyBall;
    c.outer_learning_rate = 1.0F;
    c.outer_momentum = 0.2F;
    c.penalty_mode = pcclPenaltyGapAware;
}

Status check_co2(const pcclTrainerConfig_t &c) {
    if (c.outer_optimizer != pcclOuterHeavyBall && c.outer_optimizer != pcclOuterAuto) {
        return invalid("invalid configuration: pcclMethodCO2 needs pcclOuterHeavyBall or pcclOuterAuto; set `outer_optimizer` to "
                       "one of them");
    }
    if (!finite_in(c.penalty, 1.0F, 1e6F))
        return invalid("invalid configuration: `penalty` is " + number(c.penalty) + ", not 1 to 1e6");
    if (!finite_in(c.clip_momentum, 0.0F, 1e30F)) {
        return invalid("invalid configuration: `clip_momentum` is " + number(c.clip_momentum) + ", not 0 to 1e30");
    }
    return {};
}

void describe_co2(const pcclTrainerConfig_t &c, std::string &text) {
    text +=
        std::string(", penalty ") + kPenalties[c.penalty_mode] + " " + number(c.penalty) + ", clip " + number(c.clip_momentum);
}

StabilityModel co2_stability(const pcclTrainerConfig_t &c) {
    if (c.clip_momentum > 0.0F) return {};
    StabilityModel out = delayed_stability(c);
    if (c.penalty_mode == pcclPenaltyConstant) out.rate /= c.penalty;
    if (c.penalty_mode == pcclPenaltyGapAware) out.rate /= 2.0;
    return out;
}

// Sparse

constexpr std::array kMeans = {"all", "senders"};
constexpr std::array kValueBits = {2U, 4U, 16U, 32U};

void set_sparse_defaults(pcclTrainerConfig_t &c) {
    use_plain_sgd(c);
    c.sync_every = 30;
    c.outer_learning_rate = 1.0F;
    c.sparse_keep = 64;
    c.sparse_bits = 2;
    c.error_decay = 0.95F;
}

Status check_sparse(const pcclTrainerConfig_t &c) {
    const auto wrong = [](const std::string &what) { return invalid("invalid configuration: " + what); };
    if (c.sparse_keep == 0 || c.sparse_keep > 4096)
        return wrong("`sparse_keep` is " + std::to_string(c.sparse_keep) + ", not 1 to 4096");
    if (std::ranges::find(kValueBits, c.sparse_bits) == kValueBits.end())
        return wrong("`sparse_bits` is " + std::to_string(c.sparse_bits) + ", not 2, 4, 16 or 32");
    if (!finite_in(c.error_decay, 0.0F, 1.0F)) return wrong("`error_decay` is " + number(c.error_decay) + ", not 0 to 1");
    if (!is_within(c.sparse_mean, kMeans.size())) return wrong("`sparse_mean` has an unknown value");
    if (c.weighted) return wrong("`weighted` cannot be combined with pcclMethodSparse; clear it");
    if (c.quantization.algorithm != pcclQuantNone)
        return wrong("`quantization` cannot be combined with pcclMethodSparse, which packs its values itself; clear it");
    return {};
}

void describe_sparse(const pcclTrainerConfig_t &c, std::string &text) {
    text += ", sends " + std::to_string(c.sparse_keep) + " of 4096 in " + std::to_string(c.sparse_bits) + " bits, decay " +
            number(c.error_decay) + ", mean of " + kMeans[c.sparse_mean];
}

// AutoDiLoCo

/// Programs can read `quorum`, and peers compare it. The schedule does not use it.
void set_adaptive_defaults(pcclTrainerConfig_t &c) {
    c.outer_optimizer = pcclOuterAuto;
    c.fragments = kSyncsPerRound;
    c.fragment_pattern = pcclFragmentsEven;
    c.weighted = true;
    c.quorum = 1;
}

Status check_adaptive(const pcclTrainerConfig_t &c) {
    pcclTrainerConfig_t usual;
    set_defaults(usual, c.method);
    const std::initializer_list<std::pair<const char *, bool>> fields{
        {"sync_every", c.sync_every == usual.sync_every},
        {"outer_optimizer", c.outer_optimizer == usual.outer_optimizer},
        {"fragments", c.fragments == usual.fragments},
        {"fragment_pattern", c.fragment_pattern == usual.fragment_pattern},
        {"overlap_steps", c.overlap_steps == usual.overlap_steps},
        {"weighted", c.weighted},
        {"quorum", c.quorum == usual.quorum},
        {"grace_ms", c.grace_ms == usual.grace_ms},
        {"round_ms", c.round_ms == 0},
        {"communication_share", c.communication_share == 0.0F},
        {"quantization", raw_number(c.quantization.algorithm) == pcclQuantNone},
        {"reduce->error_feedback", !c.reduce || !c.reduce->error_feedback}};
    for (const auto &[name, is_usual] : fields) {
        if (is_usual) continue;
        return invalid(std::string("invalid configuration: pcclMethodAutoDiLoCo chooses `") + name +
                       "` itself; leave its default, or use pcclMethodStreamingDiLoCo");
    }
    return {};
}

// The rows, in the order of pcclMethod_t.
constexpr std::array kMethods = {
    MethodTraits{.method = pcclMethodLocal,
                 .symbol = "pcclMethodLocal",
                 .name = "local",
                 .exchange = ModelExchange::none,
                 .defaults_to_auto = false},
    MethodTraits{.method = pcclMethodDiLoCo,
                 .symbol = "pcclMethodDiLoCo",
                 .name = "DiLoCo",
                 .can_shard = true,
                 .stability = synchronous_stability},
    MethodTraits{.method = pcclMethodAsyncDiLoCo,
                 .symbol = "pcclMethodAsyncDiLoCo",
                 .name = "async DiLoCo",
                 .schedule = Schedule::delayed,
                 .can_shard = true,
                 .set_defaults = use_plain_sgd,
                 .stability = delayed_stability},
    MethodTraits{.method = pcclMethodEagerDiLoCo,
                 .symbol = "pcclMethodEagerDiLoCo",
                 .name = "eager DiLoCo",
                 .schedule = Schedule::delayed,
                 .merge = Merge::overlay,
                 .set_defaults = use_plain_sgd,
                 .check = check_eager,
                 .stability = eager_stability},
    MethodTraits{.method = pcclMethodStreamingDiLoCo,
                 .symbol = "pcclMethodStreamingDiLoCo",
                 .name = "streaming DiLoCo",
                 .schedule = Schedule::overlapped,
                 .merge = Merge::mix,
                 .set_defaults = set_streaming_defaults,
                 .check = check_streaming,
                 .describe = describe_streaming},
    MethodTraits{.method = pcclMethodCO2,
                 .symbol = "pcclMethodCO2",
                 .name = "CO2",
                 .schedule = Schedule::delayed,
                 .outer_step = OuterStep::penalized,
                 .can_shard = true,
                 .set_defaults = set_co2_defaults,
                 .check = check_co2,
                 .describe = describe_co2,
                 .stability = co2_stability},
    MethodTraits{.method = pcclMethodGossip,
                 .symbol = "pcclMethodGossip",
                 .name = "gossip",
                 .exchange = ModelExchange::models,
                 .set_defaults = set_gossip_defaults,
                 .check = check_gossip,
                 .describe = describe_gossip},
    MethodTraits{.method = pcclMethodPushSum,
                 .symbol = "pcclMethodPushSum",
                 .name = "push-sum",
                 .exchange = ModelExchange::sums,
                 .defaults_to_auto = false,
                 .set_defaults = set_push_sum_defaults,
                 .check = check_push_sum,
                 .describe = describe_push_sum},
    MethodTraits{.method = pcclMethodSparse,
                 .symbol = "pcclMethodSparse",
                 .name = "sparse",
                 .sends = Sends::largest,
                 .set_defaults = set_sparse_defaults,
                 .check = check_sparse,
                 .describe = describe_sparse},
    MethodTraits{.method = pcclMethodAutoDiLoCo,
                 .symbol = "pcclMethodAutoDiLoCo",
                 .name = "AutoDiLoCo",
                 .schedule = Schedule::adaptive,
                 .merge = Merge::carry,
                 .always_has_last_round = true,
                 .set_defaults = set_adaptive_defaults,
                 .check = check_adaptive},
};

constexpr bool rows_are_in_order() {
    for (std::size_t i = 0; i < kMethods.size(); ++i)
        if (static_cast<std::size_t>(kMethods[i].method) != i) return false;
    return true;
}
static_assert(rows_are_in_order());

/// pcclOuterAuto keeps what a method sends and when. No merge of it drops a peer's inner steps.
constexpr std::array kAutomaticMethods = [] {
    std::array rows = kMethods;
    for (MethodTraits &row : rows) {
        if (row.exchange != ModelExchange::averages && row.exchange != ModelExchange::models) continue;
        row.outer_step = OuterStep::automatic;
        row.stability = nullptr;
        if (row.schedule == Schedule::delayed) row.merge = Merge::overlay;
        if (row.schedule == Schedule::overlapped) row.merge = Merge::carry;
        if (row.sends == Sends::largest) row.merge = Merge::keep_unsent;
    }
    return rows;
}();

}  // namespace

std::span<const MethodTraits> all_methods() { return kMethods; }

const MethodTraits *find_method(const pcclMethod_t &method) {
    return is_within(method, static_cast<int>(kMethods.size())) ? &kMethods[static_cast<std::size_t>(raw_number(method))]
                                                                : nullptr;
}

const MethodTraits &traits_of(const pcclTrainerConfig_t &config) {
    const bool automatic = raw_number(config.outer_optimizer) == pcclOuterAuto;
    return (automatic ? kAutomaticMethods : kMethods)[static_cast<std::size_t>(config.method)];
}

bool repairs(const pcclTrainerConfig_t &config) {
    return config.reduce && raw_number(config.reduce->on_peer_loss) == pcclLossPolicyRepair;
}

Buffers buffers_of(const pcclTrainerConfig_t &config) {
    const MethodTraits &method = traits_of(config);
    Buffers out;
    out.exchange = method.is_gossip();
    out.momentum = method.is_automatic();
    if (method.exchange != ModelExchange::averages) return out;
    out.average = true;
    out.momentum = config.outer_optimizer != pcclOuterSgd && !config.sharded;
    // The parameters do not change during a synchronous average, so its input can be computed again after a failure.
    out.in_place = method.schedule == Schedule::synchronous && !config.sharded && (method.is_sparse() || !repairs(config));
    out.one_fragment =
        method.is_adaptive() || (method.is_overlapped() && config.overlap_steps <= config.sync_every / config.fragments);
    out.overlay = method.merge == Merge::overlay;
    out.overlay_momentum = out.overlay && config.outer_optimizer != pcclOuterSgd && !method.is_automatic();
    out.residual = out.next_residual = method.is_sparse() || (config.reduce && config.reduce->error_feedback);
    out.base = method.is_adaptive() || config.quorum != 0;
    return out;
}

std::uint32_t fragments_of(const pcclTrainerConfig_t &config) {
    return traits_of(config).is_overlapped() || traits_of(config).is_adaptive() ? config.fragments : 1;
}

std::uint32_t fragments_for(const pcclTrainerConfig_t &config, const std::vector<Parameter> &parameters) {
    std::size_t elements = 0;
    for (const Parameter &parameter : parameters)
        elements += parameter.count;
    const std::uint32_t wanted = fragments_of(config);
    return traits_of(config).is_adaptive() && elements < wanted ? static_cast<std::uint32_t>(elements) : wanted;
}

std::string number(double value) { return with_digits(value, 9); }

bool finite_in(float value, float low, float high) { return std::isfinite(value) && value >= low && value <= high; }

}  // namespace pccl::train
