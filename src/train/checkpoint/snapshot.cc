// How Checkpoints copies a state to a snapshot and back. See train/checkpoint/snapshot.h.
#include <algorithm>
#include <array>
#include <cstring>
#include <initializer_list>
#include <string_view>
#include <utility>

#include "base/arguments.h"
#include "base/assert.h"
#include "base/resources.h"
#include "train/checkpoint/checkpoints.h"
#include "train/settings/method_table.h"

namespace pccl::train {
namespace {

using Dense = std::vector<Snapshot::Bytes>;

/// The part "counters".
struct Head {
    PackedCounters counters{};
    std::uint64_t revision = 0, lineage = 0, weighted = 0;
};

constexpr std::array kBuffers = {std::pair{"parameters", &OuterState::parameters}, std::pair{"momentum", &OuterState::momentum},
                                 std::pair{"outer residual", &OuterState::residual}};

bool is_among(std::string_view name, std::initializer_list<std::string_view> names) {
    return std::ranges::find(names, name) != names.end();
}

/// Maps the flat state to a dense part.
struct DenseOrder {
    DenseOrder(const Layout &layout, const std::vector<Parameter> &parameters) {
        constexpr std::size_t kPiece = std::size_t{1} << 22U;
        for (const Parameter &parameter : parameters)
            begins.push_back(std::exchange(count, count + parameter.count));
        for (const Fragment &fragment : layout.fragments) {
            for (const Segment &whole : fragment.segments)
                for (std::size_t i = 0; i < whole.count; i += kPiece)
                    pieces.push_back({whole.parameter, whole.first + i, std::min(kPiece, whole.count - i), whole.flat + i});
        }
    }
    std::size_t place_of(const Segment &piece) const { return begins[piece.parameter] + piece.first; }

    bool fits(const Dense &dense) const {
        if (dense.size() == 1 && dense[0].size() == count * sizeof(float)) return true;
        for (std::size_t i = 0; i < dense.size() && dense.size() == begins.size(); ++i) {
            const std::size_t end = i + 1 < begins.size() ? begins[i + 1] : count;
            if (!dense[i].empty() && dense[i].size() != (end - begins[i]) * sizeof(float)) return false;
        }
        return dense.size() == begins.size();
    }

    void read(const Dense &dense, const Segment &piece, float *out) const {
        const Snapshot::Bytes values = dense[dense.size() == 1 ? 0 : piece.parameter];
        const std::size_t first = dense.size() == 1 ? place_of(piece) : piece.first;
        if (values.empty())
            std::fill_n(out, piece.count, 0.0F);
        else
            std::memcpy(out, values.data() + first * sizeof(float), piece.count * sizeof(float));
    }

    /// Gives `out` the `n` elements of the flat state from `flat` on. The pieces are in the order of that state.
    void flatten(const Dense &dense, std::size_t flat, std::size_t n, float *out) const {
        std::size_t done = flat;
        for (const Segment &piece : pieces) {
            const std::size_t from = std::max(flat, piece.flat), to = std::min(flat + n, piece.flat + piece.count);
            if (from >= to) continue;
            PCCL_ASSERT(done <= from);
            std::fill(out + (std::exchange(done, to) - flat), out + (from - flat), 0.0F);
            read(dense, {piece.parameter, piece.first + from - piece.flat, to - from, from}, out + (from - flat));
        }
        std::fill(out + (done - flat), out + n, 0.0F);
    }

    /// Makes a dense part with `read(piece, out)`.
    template <class Read> Status fill(const SnapshotRoom &room, const std::string &name, bool in_parallel, Read read) const {
        return fill(static_cast<float *>(room(name, count * sizeof(float), true)), in_parallel, read);
    }
    template <class Read> Status fill(float *out, bool in_parallel, Read read) const {
        if (!out) return {};
        std::vector<Status> outcomes(pieces.size());
        const bool is_large = count > kSurveyChunk * kChunksPerThread;
        for_each_in_parallel(pieces.size(), in_parallel && is_large ? 1 : pieces.size(),
                             [&](std::size_t i) { outcomes[i] = read(pieces[i], out + place_of(pieces[i])); });
        for (const Status &outcome : outcomes)
            PCCL_TRY(outcome);
        return {};
    }

    std::vector<std::size_t> begins;
    std::vector<Segment> pieces;
    std::size_t count = 0;
};

OwnState own_state_of(const Snapshot &from, const DenseOrder &order, std::size_t flat_size) {
    OwnState own;
    for (const auto &[name, content] : from.opaque) {
        if (name != "counters") own.put(name, content.data(), content.size());
    }
    for (const auto &[name, content] : from.dense) {
        const auto dense = std::make_shared<std::pair<Dense, std::shared_ptr<void>>>(content, from.owner);
        own.parts[name] = {flat_size * sizeof(float), [order, dense](std::size_t at, void *out, std::size_t bytes) {
                               order.flatten(dense->first, at / sizeof(float), bytes / sizeof(float), static_cast<float *>(out));
                               return Status{};
                           }};
        if (name != "own") continue;
        own.parts.erase(name);
        own.parameters = [order, dense](const Segment &piece, float *out) {
            order.read(dense->first, piece, out);
            return Status{};
        };
    }
    for (const auto &buffer : kBuffers)
        own.parts.erase(buffer.first);
    return own;
}

/// With other shards, a fragment has other elements. So an average in flight stays only if it covers the whole state.
void adapt_to_shards(OwnState &own, const std::string &settings) {
    if (!own.has("settings")) return;
    std::string saved(own.parts.at("settings").bytes, '\0');
    own.get("settings", saved.data());
    const auto method_of = [](const std::string &text) { return text.substr(0, text.rfind(',', text.rfind(" fragments"))); };
    const auto is_whole = [](const std::string &text) { return text.find(", 1 fragments") != std::string::npos; };
    if (method_of(saved) != method_of(settings)) return;
    std::erase_if(own.parts, [&](const auto &part) {
        if (is_among(part.first, {"average", "pseudo-gradient", "residual", "flights", "factors", "pushes", "times"}))
            return !is_whole(saved) || !is_whole(settings);
        return !is_among(part.first, {"left", "start", "overlay momentum", "unsent", "round", "weight", "gossip", "samples"});
    });
    own.put("settings", settings.data(), settings.size());
}

}  // namespace

std::uint64_t model_step_of(std::span<const std::byte> counters) {
    PackedCounters words{};
    std::memcpy(words.data(), counters.data(), std::min(counters.size(), sizeof words));
    const RunProgress run = unpack(words).run;
    return std::max(run.outer_steps, run.model_steps);
}

Result<SnapshotRest> Checkpoints::copy_to(const SnapshotRoom &room, const OuterState &whole, const Origin &origin,
                                          OwnState own) const {
    const DenseOrder order(layout_, parameters_);
    Counters counters = whole.counters;
    counters.run.held = Held::nothing;
    const Head head{pack(counters), origin.revision, origin.record.lineage, whole.weighted ? 1U : 0U};
    own.put("counters", &head);
    std::vector<SnapshotRest> later;
    for (const auto &[name, buffer] : kBuffers) {
        const float *const flat = whole.*buffer;
        if (!flat || traits_of(config_).is_local()) continue;
        auto *const dense = static_cast<float *>(room(name, order.count * sizeof(float), true));
        const auto copy = [order, flat, dense, in_parallel = place_.host()] {
            return order.fill(dense, in_parallel, [flat](const Segment &piece, float *out) {
                return device::copy_now(out, flat + piece.flat, piece.count * sizeof(float));
            });
        };
        if (own.reading && buffer != &OuterState::residual)
            later.emplace_back(copy);
        else
            PCCL_TRY(copy());
    }
    if (own.parameters) {
        PCCL_TRY(order.fill(room, "own", false, [&](const Segment &segment, float *out) {
            return own.for_each_piece(segment, [&](const Segment &piece, const float *values) {
                std::copy_n(values, piece.count, out + (piece.first - segment.first));
            });
        }));
    }
    for (const auto &[name, part] : own.parts) {
        const bool is_flat = part.bytes == layout_.size * sizeof(float) &&
                             is_among(name, {"left", "start", "overlay momentum", "residual", "average", "pseudo-gradient"});
        if (is_flat) {
            const bool in_parallel = place_.host() && name != "average";  // that one is decoded
            PCCL_TRY(order.fill(room, name, in_parallel, [&read = part.read](const Segment &piece, float *out) {
                return read(piece.flat * sizeof(float), out, piece.count * sizeof(float));
            }));
        } else if (void *const out = room(name, part.bytes, false)) {
            PCCL_TRY(own.get_buffer(name, out));
        }
    }
    if (later.empty()) return SnapshotRest();
    return SnapshotRest([later = std::move(later), reading = std::move(own.reading)]() -> Status {
        for (const SnapshotRest &copy : later)
            PCCL_TRY(copy());
        return {};
    });
}

Result<Checkpoints::Origin> Checkpoints::load(const Snapshot &from, const std::function<bool(const OwnState &)> &fits) {
    const DenseOrder order(layout_, parameters_);
    const auto is_dense = [&](const auto &part) { return order.fits(part.second); };
    const auto damaged = [] { return invalid("the checkpoint lacks a part, or has one of a wrong size. Load an older one"); };
    Head head;
    if (!from.dense.contains("parameters") || !std::ranges::all_of(from.dense, is_dense) || !from.opaque.contains("counters") ||
        from.opaque.at("counters").size() != sizeof head)
        return damaged();
    std::memcpy(static_cast<void *>(&head), from.opaque.at("counters").data(), sizeof head);
    OwnState own = own_state_of(from, order, layout_.size);
    if (from.is_resharded) adapt_to_shards(own, signature());
    if (own.parameters) PCCL_TRY(drop_parts_of_other_settings(own));
    if (!fits(own) || head.lineage >> Lineage::kBits != 0) return damaged();
    LoadedFile file;
    file.is_unchanged = [] { return true; };
    file.keep_as = [](const std::string &) { return Status{}; };  // the caller has stored it
    file.read_again = [from, order, head](OuterState &to) {
        for (const auto &[name, buffer] : kBuffers) {
            if (!(to.*buffer)) continue;
            if (from.dense.contains(name) && (buffer != &OuterState::residual || to.weighted == (head.weighted != 0)))
                order.flatten(from.dense.at(name), 0, to.size, to.*buffer);
            else
                std::fill_n(to.*buffer, to.size, 0.0F);
        }
        to.counters = unpack(head.counters);
        to.counters.run.held = Held::nothing;
        return Status{};
    };
    PCCL_TRY(read(file.read_again));
    loaded_ = std::move(file);
    exact_.reset();
    if (own.parameters) exact_ = std::move(own);
    const bool is_named = head.lineage != 0;
    const auto lineage = is_named ? static_cast<std::uint32_t>(head.lineage) : Lineage::id_from(state_.counters.inner_steps);
    return Origin{head.revision, {.lineage = lineage}, is_named};
}

}  // namespace pccl::train
