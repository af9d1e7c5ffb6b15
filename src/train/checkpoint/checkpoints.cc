// See train/checkpoint/checkpoints.h.
#include "train/checkpoint/checkpoints.h"

#include <memory>
#include <utility>

#include <pccl/extend.h>
#include <xxhash.h>

#include "base/arguments.h"
#include "device/copy.h"
#include "system/paths.h"
#include "train/compute/arithmetic.h"
#include "train/settings/method_table.h"

namespace pccl::train {
namespace {

/// A file has the run's roll-backs above these bits of its revision. Earlier releases write zeros there.
constexpr unsigned kRevisionBits = 48;
constexpr std::uint32_t kMostRollbacks = UINT16_MAX;

/// Copies the parts that checkpoints contain between the host and a device.
Status copy_saved(OuterState &to, const OuterState &from) {
    for (const auto buffer : {&OuterState::parameters, &OuterState::momentum, &OuterState::residual}) {
        if (from.*buffer) PCCL_TRY(device::copy_now(to.*buffer, from.*buffer, from.size * sizeof(float)));
    }
    to.counters = from.counters;
    return {};
}

}  // namespace

/// Makes a state in host memory with the buffers that checkpoints contain.
Status Checkpoints::open_on_host(OuterState &host) const {
    pcclTrainerConfig_t in_memory{};
    in_memory.weighted = config_.weighted;
    return host.open(in_memory, "", layout_, {.momentum = state_.momentum != nullptr, .residual = state_.residual != nullptr});
}

/// Everything that gives the parts of an exact checkpoint their meaning. Files contain this text, so it must not change.
std::string Checkpoints::signature() const {
    const MethodTraits &method = traits_of(config_);
    std::string places;
    for (const Fragment &fragment : layout_.fragments) {
        for (const Segment &segment : fragment.segments)
            places += parameters_[segment.parameter].name + ' ' + std::to_string(segment.flat) + ' ';
    }
    return std::string(method.name) + " every " + std::to_string(config_.sync_every) + (config_.weighted ? ", weighted" : "") +
           (config_.sharded ? ", sharded" : "") + (state_.residual ? ", residual" : "") + (state_.base ? ", quorum" : "") +
           (config_.communication_share != 0.0F ? ", adaptive" : "") +
           (method.is_automatic() && !method.is_gossip() ? ", auto" : "") +
           (method.is_overlapped() && !state_.one_fragment ? ", long overlap" : "") + ", " +
           std::to_string(layout_.fragments.size()) + " fragments, layout " +
           std::to_string(XXH3_64bits(places.data(), places.size()));
}

Status Checkpoints::drop_parts_of_other_settings(OwnState &own) const {
    const std::string settings = signature();
    std::string saved(own.has("settings") ? own.parts.at("settings").bytes : 0, '\0');
    own.get("settings", saved.data());
    if (saved == settings) return {};
    // A program that names no outer optimizer has changed nothing, so it must lose nothing.
    const bool has_become_automatic = settings.find(", auto") != std::string::npos && saved.find(", auto") == std::string::npos &&
                                      saved.starts_with(std::string(traits_of(config_).name) + " every ");
    if (has_become_automatic && (own.has("average") || own.has("shard momentum") || own.has("left"))) {
        return invalid("the exact checkpoint has state that the outer optimizer \"auto\" cannot continue. Pass the outer "
                       "optimizer that has written it: `outer_optimizer` is \"nesterov\" for DiLoCo and streaming DiLoCo, "
                       "\"heavy_ball\" for CO2, and \"sgd\" for async and eager DiLoCo");
    }
    std::erase_if(own.parts, [](const auto &part) { return part.first != "samples"; });
    if (!traits_of(config_).is_local()) {
        pcclLogWarning("the exact checkpoint was written with another method, `outer_optimizer`, `sync_every` or order of "
                       "tensors. Its outer state and parameters are loaded, and its averages in flight are not");
    }
    return {};
}

/// `into` fills a state in host memory, which then becomes the outer state.
Status Checkpoints::read(const std::function<Status(OuterState &)> &into) {
    state_.begin_change();
    if (place_.host()) return into(state_);
    OuterState host;
    PCCL_TRY(open_on_host(host));
    PCCL_TRY(into(host));
    return copy_saved(state_, host);
}

Status Checkpoints::publish(const OwnState &own) const {
    auto host = make_arithmetic({}, parameters_, config_.stream);
    if (!host) return host.error();
    const auto store = [&](const Segment &piece, const float *values) { (*host)->store({0, piece.count, {piece}}, values); };
    for (const Fragment &fragment : layout_.fragments) {
        for (const Segment &segment : fragment.segments)
            PCCL_TRY(own.for_each_piece(segment, store));
    }
    return (*host)->wait();
}

Status Checkpoints::complete(OwnState &own) const {
    const std::string settings = signature();
    own.put("settings", settings.data(), settings.size());
    auto made = make_arithmetic({}, parameters_, config_.stream);
    if (!made) return made.error();
    own.parameters = [host = std::shared_ptr<Arithmetic>(std::move(*made))](const Segment &piece, float *out) {
        host->load({0, piece.count, {piece}}, out);
        return host->wait();
    };
    return {};
}

Status Checkpoints::write(const std::string &path, const OuterState &whole, std::uint64_t revision, const RunRecord &record,
                          const OwnState *own) const {
    if (std::error_code ignored;
        !unkept_.empty() && std::filesystem::equivalent(sys::to_path(path), sys::to_path(unkept_), ignored)) {
        return Error{pcclInvalidUsage, "checkpoint " + path +
                                           " is not replaced: it has the only copy of a model that the run's state has "
                                           "displaced. Move it away, or save to another file"};
    }
    OuterState host;
    if (!place_.host()) PCCL_TRY(open_on_host(host));
    if (!place_.host()) PCCL_TRY(copy_saved(host, whole));
    const std::uint64_t word = revision | std::uint64_t{std::min(record.rollbacks, kMostRollbacks)} << kRevisionBits;
    return save_state(path, place_.host() ? whole : host, layout_, parameters_, word, own, record);
}

Result<Checkpoints::Origin> Checkpoints::load(const std::string &path, const std::function<bool(const OwnState &)> &fits) {
    std::uint64_t revision = 0;
    OwnState own;
    LoadedFile file;
    Status settings;
    const auto accept = [&](OwnState &parts) {
        if (parts.parameters) settings = drop_parts_of_other_settings(parts);
        return settings && fits(parts);
    };
    const Status loaded =
        read([&](OuterState &to) { return load_state(path, to, layout_, parameters_, revision, &own, accept, &file); });
    PCCL_TRY(settings);
    PCCL_TRY(loaded);
    const auto rollbacks = static_cast<std::uint32_t>(revision >> kRevisionBits);
    const Origin origin{revision % (std::uint64_t{1} << kRevisionBits),
                        {file.lineage, 0, file.run_length, {}, file.run_state, rollbacks},
                        file.is_named};
    loaded_path_ = path;
    loaded_ = std::move(file);
    exact_.reset();
    if (own.parameters) exact_ = std::move(own);
    return origin;
}

/// A file that no longer exists was a temporary one, as that of a state_dict is. Its content goes to the working directory.
std::string Checkpoints::keep_displaced(std::uint64_t outer_steps) {
    if (!loaded_) return "";
    constexpr std::uint64_t kChecksums = 1'000'000'000;
    const std::string ending = ".kept-" + std::to_string(outer_steps) + "-" + std::to_string(loaded_->checksum % kChecksums);
    std::error_code ignored;
    const bool exists = std::filesystem::exists(sys::to_path(loaded_->path), ignored);
    std::string name = exists ? loaded_->path : std::filesystem::absolute("checkpoint.pccl", ignored).string();
    Status kept = loaded_->keep_as(name + ending);
    if (!kept && !exists) kept = loaded_->keep_as((name = loaded_->path) + ending);
    if (kept) return "It is kept as " + name + ending;
    unkept_ = loaded_->path;
    return "It cannot be kept as " + kept.what() + ". Save to another file";
}

void Checkpoints::keep_superseded(std::uint32_t lineage, std::uint64_t outer_steps) {
    const std::string name = loaded_path_ + ".kept-" + std::to_string(outer_steps) + "-" + std::to_string(lineage);
    std::error_code failure;
    if (!std::filesystem::exists(sys::to_path(loaded_path_), failure)) return;
    std::filesystem::create_hard_link(sys::to_path(loaded_path_), sys::to_path(name), failure);
    if (failure && !std::filesystem::exists(sys::to_path(name), failure))
        std::filesystem::copy_file(sys::to_path(loaded_path_), sys::to_path(name), failure);
    if (failure) unkept_ = loaded_path_;
    pcclLogWarning(("a newer state of another run has replaced this peer's. Its checkpoint " +
                    (failure ? "cannot be kept as " + name + ": " + failure.message() : "is kept as " + name))
                       .c_str());
}

void Checkpoints::outgrow() {
    if (loaded_) loaded_->is_unchanged = [] { return false; };
    exact_.reset();
}

std::optional<OwnState> Checkpoints::forget() {
    loaded_.reset();
    return std::exchange(exact_, std::nullopt);
}

}  // namespace pccl::train
