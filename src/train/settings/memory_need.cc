// See train/settings/memory_need.h.
#include "train/settings/memory_need.h"

#include "base/arguments.h"
#include "base/units.h"
#include "op/element.h"
#include "train/settings/method_table.h"

namespace pccl::train {

std::uint64_t filled_bytes(const pcclTrainerConfig_t &config, const Layout &layout, bool parameters_on_host) {
    const MethodTraits &method = traits_of(config);
    const Buffers buffers = buffers_of(config);
    std::uint64_t bytes = OuterState::bytes(layout, buffers);
    const std::uint64_t whole = layout.size * sizeof(float);
    // Gossip fills neither its sum nor its buffer for incoming models, and holds a received model instead.
    if (method.is_gossip()) return method.exchange == ModelExchange::models ? bytes - 2 * whole : bytes;
    const bool computes = buffers.in_place && (parameters_on_host || !method.is_sparse());
    if (method.is_sparse()) return bytes - (computes ? 2 : 1) * whole;
    const int type = raw_number(config.quantization.quantized_datatype);
    const bool packs = config.quantization.algorithm != pcclQuantNone && type >= 0 && type < op::kPackedTypes;
    if (!buffers.average || !packs || config.sharded || repairs(config) || (buffers.in_place && !computes)) return bytes;
    const std::uint64_t unused_bits = 32 - std::min<std::uint64_t>(op::bits_of(static_cast<op::Type>(type)), 32);
    bytes -= OuterState::average_floats(layout, buffers) * unused_bits / 8;
    return computes && buffers.residual ? bytes - layout.size * unused_bits / 8 : bytes;
}

Status check_fit(const pcclTrainerConfig_t &config, const Layout &layout, bool parameters_on_host, std::uint64_t available) {
    const std::uint64_t needed = filled_bytes(config, layout, parameters_on_host);
    if (needed <= available) return {};
    const MethodTraits &method = traits_of(config);
    const Buffers buffers = buffers_of(config);
    std::string text = "the outer state does not fit: out of memory. It needs " + std::to_string(needed) + " bytes (" +
                       bytes_text(static_cast<double>(needed)) + ", " +
                       short_number(static_cast<double>(needed) / static_cast<double>(layout.size)) + " per parameter), and " +
                       bytes_text(static_cast<double>(available)) + " are available. Set `state_file` to keep it in a file";
    const auto offer = [&](bool possible, const char *what) { text += possible ? std::string("; or ") + what : ""; };
    pcclTrainerConfig_t quantized = config, without_quorum = config;
    quantized.quantization = {pcclUint8, pcclQuantMinMax};
    without_quorum.quorum = 0;
    offer(buffers.average && (!method.check || method.check(quantized)) && config.quantization.algorithm == pcclQuantNone,
          "set `quantization` to 8 bits, which saves 3 bytes per parameter");
    offer(buffers.residual && !method.is_sparse(), "clear `error_feedback`, which saves 5 or more");
    offer(buffers.momentum && method.outer_step == OuterStep::plain, "set `outer_optimizer` to pcclOuterSgd, which saves 4");
    offer(buffers.base && !buffers_of(without_quorum).base, "clear `quorum`, which saves 4");
    offer(!parameters_on_host, "set `outer_state_device` to pcclDeviceCuda");
    offer(buffers.average, "divide the model among the machines of an island");
    return Error{pcclInternalError, text};
}

}  // namespace pccl::train
