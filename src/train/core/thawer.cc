// See train/core/thawer.h.
#include "train/core/thawer.h"

#include <algorithm>
#include <xxhash.h>

#include "base/arguments.h"
#include "base/trainer_tags.h"
#include "device/copy.h"
#include "train/average/averager.h"
#include "train/simd/vector.h"

namespace pccl::train {
namespace {

constexpr std::size_t kElementsPerMean = std::size_t{1} << 24U;
constexpr unsigned kCatalogueSizeBits = 20, kCatalogueHashBits = 40;
constexpr std::uint64_t kMaxCatalogue = (std::uint64_t{1} << kCatalogueSizeBits) - 1;

bool thaws(std::span<const std::uint64_t> votes, std::size_t place) {
    return place < votes.size() && (ThawVote{votes[place]} == ThawVote::wish || ThawVote{votes[place]} == ThawVote::required);
}

bool thaws_any(std::span<const std::uint64_t> votes, const FrozenParameters &frozen) {
    return std::ranges::any_of(frozen, [&](const auto &entry) { return thaws(votes, entry.first); });
}

/// A hash of the settings and of the names and sizes, above the number of entries.
std::uint64_t catalogue_word(const std::string &settings, std::span<const Parameter> parameters, const FrozenParameters &frozen) {
    std::uint64_t hash = XXH3_64bits(settings.data(), settings.size());
    const auto add = [&](const auto &entry) {
        hash = XXH3_64bits_withSeed(entry.name.data(), entry.name.size(), hash + entry.count);
    };
    for_each_entry(
        parameters.size(), frozen, [&](std::size_t i) { add(parameters[i]); },
        [&](std::size_t, const auto &entry) { add(entry); });
    return hash >> (64 - kCatalogueHashBits) << kCatalogueSizeBits |
           std::min<std::uint64_t>(parameters.size() + frozen.size(), kMaxCatalogue);
}

/// Precedes the values of a parameter that the program trains and that has not thawed, in the part `thawing`.
struct WantedRecord {
    std::uint64_t key = 0, bytes = 0;

    static WantedRecord of(const FrozenParameter &one) {
        return {XXH3_64bits_withSeed(one.name.data(), one.name.size(), one.type), one.count * parameter_bytes(one.type)};
    }
    bool operator==(const WantedRecord &) const = default;
};

}  // namespace

Status Thawer::want(std::size_t place) {
    const auto found = frozen_.find(place);
    if (found == frozen_.end()) return invalid("entry " + std::to_string(place) + " of the catalogue is no frozen parameter");
    found->second.is_wanted = true;
    return {};
}

Status Thawer::set_optional(OptionalParameters optional) {
    const std::size_t others = model_.parameters().size() + frozen_.size() - optional.count;
    if (optional.count >= model_.parameters().size() || optional.first_line + optional.count > definition_.line_count() ||
        frozen_.lower_bound(others) != frozen_.end())
        return invalid("optional parameters must follow all others, and each needs a line of the definition");
    optional_ = optional;
    return {};
}

void Thawer::spoil_wanted() {
    for (auto &[place, one] : frozen_)
        one.is_spoiled |= one.is_wanted;
}

std::vector<std::uint64_t> Thawer::thaw_votes(ThawVote for_trained, bool with_wanted) const {
    std::vector<std::uint64_t> votes(model_.parameters().size() + frozen_.size(), static_cast<std::uint64_t>(for_trained));
    for (const auto &[place, one] : frozen_) {
        const ThawVote vote = one.is_expected || one.is_wanted ? ThawVote::open : ThawVote::veto;
        votes[place] = static_cast<std::uint64_t>(with_wanted && one.is_wanted ? ThawVote::required : vote);
    }
    return votes;
}

bool Thawer::wants_thaw() const {
    return std::ranges::any_of(frozen_, [](const auto &entry) { return entry.second.is_wanted; });
}

/// A peer with another model or other settings makes the same calls without a vote. The synchronization will refuse it.
Status Thawer::vote_at_join(Standing standing, std::optional<Match> &match) {
    constexpr unsigned kShift = kCatalogueHashBits + kCatalogueSizeBits;
    const std::uint64_t own = catalogue_word(
        definition_.description(), std::span(model_.parameters()).first(model_.parameters().size() - optional_.count), frozen_);
    std::uint64_t run = static_cast<std::uint64_t>(standing) << kShift | own;
    PCCL_TRY(run_.highest({&run, 1}));
    const bool is_same = run % (std::uint64_t{1} << kShift) == own;
    std::vector<std::uint64_t> votes;
    if (is_same) votes = thaw_votes(standing == Standing::fresh ? ThawVote::wish : ThawVote::required, false);
    votes.resize(run & kMaxCatalogue);
    // The peers with the highest standing decide whether the run has the optional parameters.
    votes.push_back(is_same ? 2 * static_cast<std::uint64_t>(standing) + (optional_.count == 0 ? 1 : 0) : 0);
    PCCL_TRY(run_.highest(votes));
    const bool drops = standing == Standing::fresh && optional_.count != 0 && votes.back() % 2 == 1;
    votes.pop_back();
    if (is_same && (thaws_any(votes, frozen_) || drops)) match = Match{std::move(votes), drops};
    return {};
}

Status Thawer::adopt(const Match &match) {
    return method_->regrow(
        [&](OuterState &before, Growth &growth) { return grow(match.votes, match.drops_optional, before, growth); });
}

Status Thawer::thaw_here(std::span<const std::uint64_t> votes, std::vector<Segment> *added) {
    if (!thaws_any(votes, frozen_)) return {};
    tensors_.prepare();
    return method_->regrow([&](OuterState &before, Growth &growth) {
        Status outcome = grow(votes, false, before, growth);
        if (added) *added = growth.added;
        return outcome;
    });
}

/// Changes nothing if it fails.
Status Thawer::grow(std::span<const std::uint64_t> votes, bool drops_optional, OuterState &before, Growth &growth) {
    std::vector<Parameter> parameters;
    std::vector<std::size_t> former;
    const auto keep = [&](std::size_t i) {
        parameters.push_back(model_.parameters()[i]);
        former.push_back(i);
    };
    const std::size_t dropped = drops_optional ? optional_.count : 0;
    for_each_entry(model_.parameters().size() - dropped, frozen_, keep, [&](std::size_t place, const FrozenParameter &one) {
        if (!thaws(votes, place)) return;
        const pcclTensorInfo_t &shared = tensors_.at(one.shared_name);
        PCCL_ASSERT(api::bytes_of(shared) == one.count * parameter_bytes(one.type));
        parameters.push_back({one.name, shared.data, one.count, one.type, device::place_of(shared.data)});
        former.push_back(Growth::kNew);
    });
    const std::size_t catalogue = model_.parameters().size() + frozen_.size();
    PCCL_TRY(model_.grow(std::move(parameters), former, catalogue, before, growth));
    definition_.erase_lines(optional_.first_line, dropped);
    optional_.count -= dropped;
    unshare_thawed(votes);
    checkpoints_.outgrow();
    if (std::size_t &named = reporter_.status().non_finite_tensor; named != SIZE_MAX)
        named = static_cast<std::size_t>(std::ranges::find(former, named) - former.begin());
    return {};
}

void Thawer::unshare_thawed(std::span<const std::uint64_t> votes) {
    std::vector<std::string> names;
    std::erase_if(frozen_, [&](const auto &entry) {
        const FrozenParameter &one = entry.second;
        if (!thaws(votes, entry.first)) return false;
        definition_.replace_line(one.line, one.trained_line);
        names.push_back(one.shared_name);
        return true;
    });
    tensors_.remove(names);
    definition_.renew_names();
}

/// The values before the members' first steps are not known any more, so the outer parameters begin at their plain mean. It
/// lacks the members that an average has left out since then, unless no other remains.
Status Thawer::thaw_together(std::vector<Segment> &added) {
    std::vector<std::uint64_t> votes = thaw_votes(ThawVote::required, true);
    const bool is_sound = std::ranges::none_of(frozen_, [](const auto &entry) { return entry.second.is_spoiled; });
    PCCL_TRY(run_.highest(votes));
    PCCL_TRY(thaw_here(votes, &added));
    for (auto segment = added.begin(); segment != added.end();) {
        std::size_t first = segment->flat, end = first;
        for (; segment != added.end() && segment->flat == end; ++segment)
            end += segment->count;
        for (; first < end; first += kElementsPerMean)
            PCCL_TRY(average_in_place(model_.state().parameters + first, std::min(kElementsPerMean, end - first), is_sound));
    }
    for (const Segment &segment : added)
        model_.arithmetic().store({segment.flat, segment.count, {segment}}, model_.state().parameters);
    return model_.arithmetic().wait();
}

Status Thawer::add_up(const std::vector<float> &own, std::vector<float> &sum) {
    Average traffic;
    Status outcome;
    do {
        if (interrupts_.is_raised()) return interruption();
        OperationBatch ops(collectives_);
        ops.add({own.data(), sum.data(), describe_reduce(own.size(), pcclSum, trainer_tags::kThaw, pcclFloat)});
        outcome = ops.run(traffic);
    } while (outcome.code() == pcclRankConnectionLost);
    reporter_.status().tx_bytes += traffic.tx_bytes;
    reporter_.status().rx_bytes += traffic.rx_bytes;
    if (outcome.code() != pcclTooFewPeers) return outcome;
    sum = own;
    return {};
}

/// Values that are not finite are left out. The last element counts the others.
Status Thawer::average_in_place(float *values, std::size_t count, bool counts) {
    std::vector<float> own(count + 1, 1.0F), sum(count + 1);
    for (const bool contributes : {counts, true}) {
        if (sum.back() != 0.0F) break;
        own.back() = 1.0F;
        PCCL_TRY(device::copy_now(own.data(), values, count * sizeof(float)));
        if (!contributes || first_not_finite(own.data(), count) != count) std::ranges::fill(own, 0.0F);
        PCCL_TRY(add_up(own, sum));
    }
    for (std::size_t i = 0; i < count; ++i)
        sum[i] /= sum.back();
    if (first_not_finite(sum.data(), count) != count) {
        return invalid(
            "parameters that were frozen cannot be averaged: their first steps have made them infinite or not a number at "
            "every member. Resume from a checkpoint, with a smaller learning rate");
    }
    return device::copy_now(values, sum.data(), count * sizeof(float));
}

Status Thawer::keep_wanted(OwnState &own) const {
    if (!wants_thaw()) return {};
    tensors_.prepare();
    const auto content = std::make_shared<std::vector<std::byte>>();
    for (const auto &[place, one] : frozen_) {
        if (!one.is_wanted) continue;
        const WantedRecord record = WantedRecord::of(one);
        const void *const values = tensors_.at(one.shared_name).data;
        const std::size_t at = content->size();
        content->resize(at + sizeof record + record.bytes);
        PCCL_TRY(device::wait_for(values, config_.stream));
        PCCL_TRY(device::copy_now(content->data() + at, &record, sizeof record));
        PCCL_TRY(device::copy_now(content->data() + at + sizeof record, values, record.bytes));
    }
    own.parts["thawing"] = {content->size(), [content](std::size_t at, void *out, std::size_t n) {
                                return device::copy_now(out, content->data() + at, n);
                            }};
    return {};
}

Status Thawer::resume_wanted(const OwnState &own) {
    const std::size_t size = own.has("thawing") ? own.parts.at("thawing").bytes : 0;
    WantedRecord record;
    for (std::size_t at = 0; size - at >= sizeof record; at += record.bytes) {
        PCCL_TRY(own.get_buffer("thawing", &record, at, sizeof record));
        at += sizeof record;
        if (record.bytes > size - at) return Error{pcclInvalidArgument, "the loaded checkpoint is damaged. Load an older one"};
        for (auto &[place, one] : frozen_) {
            if (WantedRecord::of(one) != record) continue;
            PCCL_TRY(own.get_buffer("thawing", tensors_.at(one.shared_name).data, at, record.bytes));
            one.is_wanted = true;
            reporter_.status().events |= PCCL_TRAINER_STATE_RECEIVED;  // shared tensors have changed
        }
    }
    return {};
}

}  // namespace pccl::train
