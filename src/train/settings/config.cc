// See config.h.
#include "train/settings/config.h"

#include <algorithm>
#include <array>
#include <cmath>
#include <cstring>
#include <limits>
#include <utility>

#include "base/arguments.h"
#include "op/quantization.h"
#include "train/settings/stability.h"

namespace pccl::train {
namespace {

constexpr std::array kOptimizers = {"SGD", "heavy ball", "Nesterov", "auto"};
constexpr std::array kNewcomers = {"drain", "share pending", "resync"};
constexpr std::array kNonFinite = {"left out", "a failure"};
constexpr int kPatterns = 3, kPenalties = 3;

constexpr std::size_t kLongestName = 256;

Status wrong(const std::string &what) { return invalid("invalid configuration: " + what); }

Status check_enums(const pcclTrainerConfig_t &c) {
    const auto unknown = [](const char *field) { return wrong(std::string("`").append(field).append("` has an unknown value")); };
    if (!is_within(c.outer_optimizer, kOptimizers.size())) return unknown("outer_optimizer");
    if (!is_within(c.newcomers, kNewcomers.size())) return unknown("newcomers");
    if (!is_within(c.fragment_pattern, kPatterns)) return unknown("fragment_pattern");
    if (!is_within(c.penalty_mode, kPenalties)) return unknown("penalty_mode");
    if (!is_within(c.non_finite, kNonFinite.size())) return unknown("non_finite");
    if (!is_within(c.outer_state_device, 2)) return unknown("outer_state_device");
    if (!is_within(c.quantization.algorithm, op::kQuants)) return unknown("quantization.algorithm");
    if (c.quantization.algorithm != pcclQuantNone && !is_within(c.quantization.quantized_datatype, op::kPackedTypes))
        return unknown("quantization.quantized_datatype");
    return {};
}

/// An outer state on a device: the device has no kernels for all methods.
Status check_device(const pcclTrainerConfig_t &c) {
    if (c.outer_state_device == pcclDeviceCpu) return {};
    const MethodTraits &method = traits_of(c);
    if (method.is_gossip() || method.outer_step == OuterStep::penalized) {
        return wrong(std::string("`outer_state_device` is pcclDeviceCuda, and ") + method.name +
                     " computes its outer steps on the host; leave it at pcclDeviceCpu");
    }
    if (c.sharded || c.state_file || c.state_buffer) {
        return wrong("`outer_state_device` is pcclDeviceCuda, which cannot be combined with `sharded`, `state_file` or "
                     "`state_buffer`; clear these settings or use pcclDeviceCpu");
    }
    return {};
}

Status not_available(const pcclTrainerConfig_t &c, const std::string &setting) {
    return wrong("`" + setting + "` is not available for " + traits_of(c).name + "; set it to 0, or use pcclMethodDiLoCo");
}

/// Settings of averages that cannot be combined.
Status check_combinations(const pcclTrainerConfig_t &c) {
    if (c.max_gb_per_hour != 0.0 && c.method != pcclMethodAutoDiLoCo) return not_available(c, "max_gb_per_hour");
    if (!(c.max_gb_per_hour >= 0.0))
        return wrong("`max_gb_per_hour` is " + number(c.max_gb_per_hour) + "; use a positive number, or 0 for no limit");
    if (c.round_ms != 0 && !c.weighted) {
        return wrong("`round_ms` is set, so peers make different numbers of steps, which needs `weighted`; set `weighted` or "
                     "clear `round_ms`");
    }
    if (c.weighted && repairs(c)) {
        return wrong("`weighted` averages are sums, and pcclLossPolicyRepair is not available for sums; leave "
                     "`reduce->on_peer_loss` at its default");
    }
    if (c.sharded && !traits_of(c).can_shard) {
        return wrong(
            "`sharded` needs pcclMethodDiLoCo, pcclMethodAsyncDiLoCo or pcclMethodCO2; clear it or use one of these methods");
    }
    if (c.sharded && c.weighted) return wrong("`sharded` and `weighted` cannot be combined; clear one of them");
    if (c.sharded && repairs(c))
        return wrong("`sharded` and pcclLossPolicyRepair cannot be combined; leave `reduce->on_peer_loss` at its default");
    if (c.island_consensus && c.round_ms != 0) {
        return wrong("`island_consensus` and `round_ms` cannot be combined, because the processes of an island would end rounds "
                     "at different "
                     "steps; clear one of them");
    }
    const bool averages = traits_of(c).exchange == ModelExchange::averages;
    if (c.quorum != 0 && !averages) return not_available(c, "quorum");
    if (c.communication_share != 0.0F) {
        if (!averages || traits_of(c).is_overlapped()) return not_available(c, "communication_share");
        if (c.island_consensus) {
            return wrong("`communication_share` and `island_consensus` cannot be combined, because the processes of an island "
                         "end their rounds together; set `communication_share` to 0");
        }
        if (!finite_in(c.communication_share, 0.001F, 1.0F))
            return wrong("`communication_share` is " + number(c.communication_share) + ", not 0 or 0.001 to 1");
        if (c.round_ms != 0)
            return wrong("`communication_share` and `round_ms` cannot be combined, because both end rounds; clear one of them");
    }
    if (c.state_buffer && c.state_file) return wrong("`state_buffer` and `state_file` cannot be combined; clear one of them");
    return {};
}

Status check(const pcclTrainerConfig_t &c) {
    if (c.sync_every == 0) return wrong("`sync_every` is 0; set it to 1 or more");
    if (c.name && ::strnlen(c.name, kLongestName + 1) > kLongestName)
        return wrong("`name` has more than " + std::to_string(kLongestName) + " bytes; shorten it");
    PCCL_TRY(check_enums(c));
    PCCL_TRY(check_combinations(c));
    PCCL_TRY(check_device(c));
    if (!finite_in(c.outer_learning_rate, 0.0F, 1e6F)) {
        return wrong("`outer_learning_rate` is " + number(c.outer_learning_rate) + ", not 0 to 1e6");
    }
    if (!finite_in(c.outer_momentum, 0.0F, 1.0F) || c.outer_momentum == 1.0F) {
        return wrong("`outer_momentum` is " + number(c.outer_momentum) + ", not at least 0 and below 1");
    }
    const MethodTraits &method = traits_of(c);
    return method.check ? method.check(c) : Status{};
}

/// The settings that pcclOuterAuto replaces.
constexpr std::array<std::pair<const char *, float pcclTrainerConfig_t::*>, 6> kChosenByAuto{{
    {"outer_learning_rate", &pcclTrainerConfig_t::outer_learning_rate},
    {"outer_momentum", &pcclTrainerConfig_t::outer_momentum},
    {"mixing", &pcclTrainerConfig_t::mixing},
    {"error_decay", &pcclTrainerConfig_t::error_decay},
    {"penalty", &pcclTrainerConfig_t::penalty},
    {"clip_momentum", &pcclTrainerConfig_t::clip_momentum},
}};

/// Returns the names of the settings that pcclOuterAuto replaces and that differ from the paper's, or "".
std::string changed_outer_settings(const pcclTrainerConfig_t &c) {
    pcclTrainerConfig_t usual;
    set_defaults(usual, c.method);
    std::string names = raw_number(c.penalty_mode) != raw_number(usual.penalty_mode) ? "`penalty_mode`" : "";
    for (const auto &[name, field] : kChosenByAuto) {
        if (c.*field != usual.*field) names += (names.empty() ? "`" : ", `") + std::string(name) + "`";
    }
    return names;
}

/// Fills in the fields of leave_outer_step_open() that the program has not set.
void choose_outer_step(pcclTrainerConfig_t &c) {
    pcclTrainerConfig_t paper;
    set_defaults(paper, c.method);
    const bool has_rates = !std::isnan(c.outer_learning_rate) || !std::isnan(c.outer_momentum);
    if (std::isnan(c.outer_learning_rate)) c.outer_learning_rate = paper.outer_learning_rate;
    if (std::isnan(c.outer_momentum)) c.outer_momentum = paper.outer_momentum;
    if (raw_number(c.outer_optimizer) != pcclOuterDefault) return;
    const bool is_tuned = has_rates || !changed_outer_settings(c).empty();
    c.outer_optimizer = traits_of(paper).defaults_to_auto && !is_tuned ? pcclOuterAuto : paper.outer_optimizer;
}

}  // namespace

void leave_outer_step_open(pcclTrainerConfig_t &config) {
    config.outer_optimizer = pcclOuterDefault;
    config.outer_learning_rate = std::numeric_limits<float>::quiet_NaN();
    config.outer_momentum = std::numeric_limits<float>::quiet_NaN();
}

Status unknown_method(const pcclMethod_t &method) {
    return wrong("`method` is " + std::to_string(raw_number(method)) + ", which is not a method; use one of pcclMethod_t");
}

bool set_defaults(pcclTrainerConfig_t &config, const pcclMethod_t &method) {
    const MethodTraits *row = find_method(method);
    if (!row) return false;
    config = {};
    config.struct_size = sizeof config;
    config.method = row->method;
    config.sync_every = 100;
    config.fragments = 2;
    config.overlap_steps = 1;
    config.mixing = 0.5F;
    config.penalty = 1.0F;
    config.min_peers = 1;
    config.rejoin_ms = 600'000;
    config.verify_every = 1;
    config.outer_optimizer = pcclOuterNesterov;
    config.outer_learning_rate = 0.7F;
    config.outer_momentum = 0.9F;
    config.graph = pcclGraphRandomRegular;
    config.graph_degree = 4;
    config.partners = pcclPartnersAll;
    config.exchange_wait_ms = 10'000;
    config.own_weight = 0.5F;
    config.grace_ms = 1000;
    if (row->set_defaults) row->set_defaults(config);
    return true;
}

Status read_config(const pcclTrainerConfig_t *config, pcclTrainerConfig_t &out) {
    if (!config) return invalid("config is NULL");
    PCCL_TRY(check_size(*config));
    if (!set_defaults(out, config->method)) return unknown_method(config->method);
    leave_outer_step_open(out);
    PCCL_TRY(copy_fields(*config, out));
    choose_outer_step(out);
    out.struct_size = sizeof out;
    return check(out);
}

namespace {

/// The parts of an average's specification that differ from the defaults. The numbers are those of pccl.h.
std::string describe_wire(const pcclTrainerConfig_t &c) {
    pcclReduceOptions_t options, usual;
    pcclReduceOptionsInit(&usual);
    options = usual;
    if (c.reduce) std::memcpy(&options, c.reduce, std::min(c.reduce->struct_size, sizeof options));
    std::string text;
    const auto add = [&](const char *name, const auto &value, const auto &unstated) {
        if (raw_number(value) != raw_number(unstated))
            text.append(", ").append(name).append(" ").append(std::to_string(raw_number(value)));
    };
    add("quantization", c.quantization.algorithm, pcclQuantNone);
    if (!text.empty()) {
        add("to type", c.quantization.quantized_datatype, pcclFloat);
        add("scale", options.quantization_scale, usual.quantization_scale);
        if (options.quantization_block > 32) text += ", blocks of " + std::to_string(options.quantization_block);
        if (options.error_feedback) text += ", error feedback";
    }
    add("algorithm", options.algorithm, usual.algorithm);
    if (repairs(c)) text += ", repairs a loss";
    return text;
}

/// The settings of all methods that average over all peers.
std::string describe_outer(const pcclTrainerConfig_t &c) {
    const MethodTraits &method = traits_of(c);
    std::string text = std::string() + method.name + " every " + std::to_string(c.sync_every) + " steps, outer " +
                       kOptimizers[c.outer_optimizer] + " " + number(c.outer_learning_rate) + " " + number(c.outer_momentum);
    if (method.is_delayed()) text += std::string(", newcomers ") + kNewcomers[c.newcomers];
    if (method.describe) method.describe(c, text);
    text += std::string(", contributions not finite ") + kNonFinite[c.non_finite];
    if (c.quorum != 0) text += ", quorum " + std::to_string(c.quorum) + " after " + std::to_string(c.grace_ms) + " ms";
    if (c.communication_share != 0.0F) text += ", communication share " + number(c.communication_share);
    return text + std::string(c.weighted ? ", weighted" : "") + (c.sharded ? ", sharded" : "") + ", verify every " +
           std::to_string(c.verify_every) + ", at least " + std::to_string(c.min_peers) + " peers" +
           (c.optimize_topology ? ", optimizes the topology" : "") + (c.island_consensus ? ", of islands" : "") +
           describe_wire(c);
}

std::string unused_with_auto(const pcclTrainerConfig_t &c) {
    const std::string names = changed_outer_settings(c);
    if (names.empty()) return "";
    return "the outer optimizer \"auto\" chooses its own step, and does not use " + names +
           ". Leave the defaults, or select another `outer_optimizer`";
}

std::string describe_exchange(const pcclTrainerConfig_t &c) {
    const MethodTraits &method = traits_of(c);
    std::string text = std::string(method.name) + " every " + std::to_string(c.sync_every) + " steps";
    if (method.describe) method.describe(c, text);
    return text + ", at least " + std::to_string(c.min_peers) + " peers" +
           (c.optimize_topology ? ", optimizes the topology" : "");
}

}  // namespace

// Peers compare this text, so it changes only with the version of the protocol.
std::string describe(const pcclTrainerConfig_t &c) {
    const std::string name = c.name && *c.name ? "name " + std::string(c.name) + ", " : "";
    return "pccl.trainer: " + name + (traits_of(c).is_gossip() ? describe_exchange(c) : describe_outer(c));
}

std::string warning(const pcclTrainerConfig_t &c) {
    const MethodTraits &method = traits_of(c);
    if (method.is_automatic()) return unused_with_auto(c);
    const StabilityModel model = method.stability ? method.stability(c) : StabilityModel{};
    if (!model.checked || stable(c.outer_optimizer, model.rate, c.outer_momentum, model.fresh)) return "";
    const double scale = c.outer_learning_rate > 0.0F ? model.rate / c.outer_learning_rate : 1.0;
    return std::string(method.name) + " with outer " + kOptimizers[c.outer_optimizer] + ", learning rate " +
           number(c.outer_learning_rate) + " and momentum " + number(c.outer_momentum) +
           " is likely to diverge: " + (model.fresh < 1.0 ? "averages are applied one outer step late, and " : "") +
           "at this momentum the learning rate must be below " +
           number(std::round(1000.0 * largest_stable_rate(c.outer_optimizer, c.outer_momentum, model.fresh) / scale) / 1000.0);
}

}  // namespace pccl::train
