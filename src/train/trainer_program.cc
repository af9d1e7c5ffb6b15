// The program's side of a Trainer's shared state: its tensors, its definition, its record, and its values at the end.
#include "train/trainer.h"

#include <utility>

#include "base/arguments.h"
#include "train/definition.h"
#include "train/program/introductions.h"
#include "train/simd/vector.h"

namespace pccl::train {
namespace {

/// The limits of a shared state, less the trainer's own tensors.
constexpr std::size_t kOwnTensors = 8, kMaxShared = wire::kMaxTensors - kOwnTensors;
constexpr std::size_t kMaxSharedNameBytes = wire::kMaxOfferBytes - 2 * wire::kMaxTensorName;

pcclTensorInfo_t describe_tensor(const char *name, void *data, std::size_t count, pcclDataType_t type) {
    pcclTensorInfo_t info{};
    info.name = name;
    info.data = data;
    info.count = count;
    info.datatype = type;
    return info;
}

}  // namespace

std::vector<pcclTensorInfo_t> Trainer::shared_state() {
    static std::uint8_t none = 0;
    std::vector<pcclTensorInfo_t> out;
    out.push_back(describe_tensor(description_.c_str(), &none, 1, pcclUint8));
    // The caller's tensors can leave no room for all lines of the definition. Its last name has a hash of them.
    std::size_t bytes = shared_name_bytes_;
    for (std::size_t i = 0; i + 1 < definition_.size() && i + shared_.size() < kMaxShared; ++i) {
        bytes += definition_[i].size() + wire::kOfferBytesPerTensor;
        if (bytes <= kMaxSharedNameBytes) out.push_back(describe_tensor(definition_[i].c_str(), &none, 1, pcclUint8));
    }
    out.push_back(describe_tensor(definition_.back().c_str(), &none, 1, pcclUint8));
    const std::size_t first = out.size();
    out.push_back(describe_tensor("pccl.outer_parameters", state_.parameters, state_.size, pcclFloat));
    if (state_.momentum) out.push_back(describe_tensor("pccl.outer_momentum", state_.momentum, state_.size, pcclFloat));
    shared_counters_ = pack(state_.counters.at_step(inner_progress()));
    out.push_back(describe_tensor("pccl.counters", shared_counters_.data(), shared_counters_.size(), pcclUint64));
    for (std::size_t i = first; i < out.size() && !members_agree(); ++i)
        out[i].allow_content_inequality = true;
    collectives_->lend_checksums(state_.parameters, state_.survey.parameters);
    if (state_.momentum) collectives_->lend_checksums(state_.momentum, state_.survey.momentum);
    add_shared(out);
    if (epochs_) add_account(out);
    if (offers_program_tensors()) prepare_tensors();
    for (const pcclTensorInfo_t &shared : std::span(shared_).first(offers_program_tensors() ? shared_.size() : 0)) {
        out.push_back(shared);
        // The first peers of a run begin with one version of all tensors, as newcomers do.
        if (membership_->founding()) out.back().allow_content_inequality = false;
    }
    static_cast<void>(arithmetic_->wait());  // the tensors are complete; an error is returned at the end of the call
    return out;
}

/// A program that is behind the agreed step keeps its own until its next call.
void Trainer::take_shared_state() {
    const Counters shared = unpack(shared_counters_);
    state_.counters = agreed_step_ ? shared.at_step(std::min(state_.counters.inner_steps, shared.inner_steps)) : shared;
    if (agreed_step_) agreed_step_ = shared.inner_steps;
}

Status Trainer::share(const pcclTensorInfo_t *tensors, std::size_t count) {
    if (life_.has_joined())
        return Error{pcclInvalidUsage, "the trainer has joined already. Share tensors before pcclTrainerJoin"};
    if (!tensors && count != 0) return invalid("tensors is NULL");
    const char *const fewer = ". Share fewer; in Python, `share_buffers` and `share_frozen` leave tensors out";
    if (count > kMaxShared - shared_.size()) {
        return invalid(std::to_string(shared_.size() + count) + " tensors would be shared, and the limit is " +
                       std::to_string(kMaxShared) + fewer);
    }
    for (std::size_t i = 0; i < count; ++i) {
        const std::string which = "tensors[" + std::to_string(i) + "]";
        if (!tensors[i].name || !*tensors[i].name) return invalid(which + " has no name");
        const std::string name = tensors[i].name;
        if (name.starts_with("pccl.")) return invalid(which + ": names that begin with pccl. are reserved for the trainer");
        if (shared_names_.contains(name)) return invalid((which + ": '").append(name).append("' is shared already"));
        if (!tensors[i].data || tensors[i].count == 0) return invalid((which + " ('").append(name).append("') has no data"));
        const std::size_t bytes = shared_name_bytes_ + name.size() + wire::kOfferBytesPerTensor;
        if (bytes > kMaxSharedNameBytes) {
            return invalid("the names of the shared tensors, and " + std::to_string(wire::kOfferBytesPerTensor) +
                           " bytes for each, exceed the limit of " + std::to_string(kMaxSharedNameBytes) + " bytes" + fewer);
        }
        shared_name_bytes_ = bytes;
        const char *const kept = shared_names_.emplace(name, shared_.size()).first->first.c_str();
        shared_.emplace_back(tensors[i]).name = kept;
    }
    return {};
}

Status Trainer::define(const char *const *lines, std::size_t count) {
    if (life_.has_joined())
        return Error{pcclInvalidUsage, "the trainer has joined already. Describe the model before pcclTrainerJoin"};
    if (!lines && count != 0) return invalid("lines is NULL");
    std::vector<std::string> copied;
    for (std::size_t i = 0; i < count; ++i) {
        if (!lines[i]) return invalid("lines[" + std::to_string(i) + "] is NULL");
        copied.emplace_back(lines[i]);
    }
    lines_ = std::move(copied);
    definition_ = definition_names(lines_, parameters_);
    return {};
}

Status Trainer::relocate(const std::string &name, void *data, std::optional<Extent> extent) {
    if (!data) return invalid("data is NULL");
    const auto check_count = [&](std::size_t count) -> Status {
        if (!extent || extent->count == count) return {};
        return invalid("'" + name + "' cannot move: it has " + std::to_string(count) + " elements, and the new address has " +
                       std::to_string(extent->count) + ". Make a new trainer for a tensor of another size");
    };
    if (const auto found = parameter_names_.find(name); found != parameter_names_.end()) {
        Parameter &p = parameters_[found->second];
        Parameter moved = p;
        moved.data = data;
        moved.type = extent ? extent->type : p.type;
        PCCL_TRY(check_count(p.count));
        if (parameter_bytes(moved.type) == 0) return invalid("'" + name + "' is not of pcclFloat, pcclFloat16 or pcclBFloat16");
        moved.place = device::place_of(data);
        // Frameworks move the model to the host after training. Checkpoints read it anywhere, and join() checks again.
        const Phase phase = life_.phase();
        const bool computes = !life_.has_joined() || phase == Phase::training || phase == Phase::departing || trains_locally();
        if (computes) PCCL_TRY(check_place(moved));
        p = std::move(moved);
        return {};
    }
    if (const auto found = shared_names_.find(name); found != shared_names_.end()) {
        PCCL_TRY(check_count(shared_[found->second].count));
        shared_[found->second].data = data;
        on_relocated(name, data);
        return {};
    }
    return invalid("no parameter and no shared tensor has the name '" + name + "'");
}

Status Trainer::move_by_ranges(const std::vector<std::string> &names, const RangeMover *mover) {
    if (config_.method != pcclMethodAutoDiLoCo || !place_.host())
        return invalid("only AutoDiLoCo with its state on the host moves ranges");
    for (Parameter &parameter : parameters_)
        parameter.mover = nullptr;
    for (const std::string &name : names) {
        const auto found = parameter_names_.find(name);
        if (found == parameter_names_.end()) return invalid("no parameter has the name '" + name + "'");
        parameters_[found->second].mover = mover;
    }
    return {};
}

std::vector<Segment> Trainer::take_written() {
    std::vector<Segment> out;
    for (const Fragment &fragment : layout_.fragments) {
        if (written_.contains(fragment.first)) out.insert(out.end(), fragment.segments.begin(), fragment.segments.end());
    }
    written_.clear();
    return out;
}

Status Trainer::set_program(ProgramHooks program) {
    if (life_.trains()) return Error{pcclInvalidUsage, "the trainer has joined already"};
    program_ = std::move(program);
    return {};
}

JoinHooks::Needs Trainer::needs() const { return {static_cast<bool>(program_.record), !frozen_.empty() || optional_.count != 0}; }

std::optional<bool> Trainer::is_behind_directory(bool would_lead) {
    if (!program_.has_further_state) return std::nullopt;
    return would_lead && program_.has_further_state(record());
}

void Trainer::prepare_tensors() const {
    if (program_.prepare_tensors && !stands_in()) program_.prepare_tensors();
}

/// A peer that is cut off here has the run's state. It continues without a record, and its next round joins again.
Status Trainer::introduce_peers(bool newcomer) {
    const std::uint64_t step = inner_progress();
    const Card::Role joins_as = step == step_before_join_ ? Card::Role::brings : Card::Role::follows;
    const Card own{.peer = membership_->self().value,
                   .role = newcomer ? joins_as : Card::Role::member,
                   .can_send = program_.record && !stands_in() ? 1U : 0U,
                   .stream = stream_.value_or(program_.stream.value_or(Card::kNoStream)),
                   .has_used_stream = stream_ ? 1U : 0U,
                   .step = step};
    Introduction introduction;
    const Status outcome = introduce(*collectives_, interrupted_, membership_->world(), own, program_, introduction);
    if (newcomer && program_.record) {
        introduction_ = std::move(introduction);
        stream_ = introduction_.stream;
    }
    return joins_again_after(outcome) && newcomer ? Status{} : outcome;
}

Status Trainer::make_equal(FinalValues::Values values, std::chrono::milliseconds patience) {
    if (life_.phase() != Phase::finished)
        return Error{pcclInvalidUsage, "the trainer has not finished. Call pcclTrainerFinish first"};
    if (values.averaged > values.bytes.size() / sizeof(float)) return invalid("the values have fewer floats than `averaged`");
    if (method_.is_local() || values.bytes.empty()) return {};
    const Busy busy(*this, "the other members to finish too");
    const Stopwatch blocked(collectives_->clock(), status_.blocked_s);
    PCCL_TRY(open_mailbox());
    // With a quorum, peers that have one model can end at different inner steps.
    const Counters &now = state_.counters;
    return final_values_.exchange(now.inner_steps, members_agree() ? now.run.outer_steps : now.inner_steps, values, patience);
}

}  // namespace pccl::train
