// See train/trainer/shared_state.h.
#include "train/trainer/shared_state.h"

#include <algorithm>

#include <pccl/extend.h>

#include "api/trainer_calls.h"
#include "device/copy.h"

namespace pccl::train {
namespace {

pcclTensorInfo_t describe_tensor(const char *name, void *data, std::size_t count, pcclDataType_t type) {
    pcclTensorInfo_t info{};
    info.name = name;
    info.data = data;
    info.count = count;
    info.datatype = type;
    return info;
}

}  // namespace

std::vector<pcclTensorInfo_t> SharedState::shared_state() {
    static std::uint8_t none = 0;
    std::vector<pcclTensorInfo_t> out;
    out.push_back(describe_tensor(definition_.description().c_str(), &none, 1, pcclUint8));
    // The caller's tensors can leave no room for all lines of the definition. Its last name has a hash of them.
    const std::vector<std::string> &names = definition_.names();
    std::size_t bytes = tensors_.name_bytes();
    for (std::size_t i = 0; i + 1 < names.size() && i + tensors_.all().size() < SharedTensors::kMaxShared; ++i) {
        bytes += names[i].size() + wire::kOfferBytesPerTensor;
        if (bytes <= SharedTensors::kMaxSharedNameBytes) out.push_back(describe_tensor(names[i].c_str(), &none, 1, pcclUint8));
    }
    out.push_back(describe_tensor(names.back().c_str(), &none, 1, pcclUint8));
    const std::size_t first = out.size();
    out.push_back(describe_tensor("pccl.outer_parameters", model_.state().parameters, model_.state().size, pcclFloat));
    if (model_.state().momentum)
        out.push_back(describe_tensor("pccl.outer_momentum", model_.state().momentum, model_.state().size, pcclFloat));
    shared_counters_ = pack(model_.state().counters.at_step(inner_progress()));
    out.push_back(describe_tensor("pccl.counters", shared_counters_.data(), shared_counters_.size(), pcclUint64));
    for (std::size_t i = first; i < out.size() && !method_->members_agree(); ++i)
        out[i].allow_content_inequality = true;
    collectives_.lend_checksums(model_.state().parameters, model_.state().survey.parameters);
    if (model_.state().momentum) collectives_.lend_checksums(model_.state().momentum, model_.state().survey.momentum);
    method_->add_shared(out);
    if (epochs_) epochs_.add_account(out);
    if (method_->offers_program_tensors()) tensors_.prepare();
    for (const pcclTensorInfo_t &shared : tensors_.all().first(method_->offers_program_tensors() ? tensors_.all().size() : 0)) {
        out.push_back(shared);
        // The first peers of a run begin with one version of all tensors, as newcomers do.
        if (run_.founding()) out.back().allow_content_inequality = false;
    }
    static_cast<void>(model_.arithmetic().wait());  // the tensors are complete; an error is returned at the end of the call
    return out;
}

/// A program that is behind the agreed step keeps its own until its next call.
void SharedState::take_shared_state() {
    const Counters shared = unpack(shared_counters_);
    model_.state().counters =
        model_.agreed_step() ? shared.at_step(std::min(model_.state().counters.inner_steps, shared.inner_steps)) : shared;
    if (model_.agreed_step()) model_.set_agreed_step(shared.inner_steps);
}

std::optional<bool> SharedState::is_behind_directory(bool would_lead) {
    if (!program_.hooks.has_further_state) return std::nullopt;
    return would_lead && program_.hooks.has_further_state(run_.record());
}

Status SharedState::guard_state() {
    std::vector<Safeguard::Tensor> tensors;
    for (const pcclTensorInfo_t &shared : tensors_.all()) {
        PCCL_TRY(device::wait_for(shared.data, config_.stream));
        tensors.push_back({shared.name, shared.data, api::bytes_of(shared), shared.allow_content_inequality});
    }
    safeguard_.end();  // after an exception in the last join, or after parameters have thawed
    model_.state().readers.await();
    safeguard_.begin(model_.state(), std::move(tensors), collectives_.large_state_bytes(),
                     [this] { return !life_.has_joined() && (!checkpoints_.is_loaded() || checkpoints_.can_reload()); });
    return {};
}

/// Leaves the run's state after success, and this peer's own after a failure.
Status SharedState::join_guarded(SyncResult &result, bool usable) {
    const StateClaim own = run_.joining_claim();
    PCCL_TRY(guard_state());
    Status outcome = run_.join(result, usable);
    const Result<bool> restored = outcome ? false : restore_own_state();
    safeguard_.end();
    if (!restored) return restored.error();
    if (const std::string torn = safeguard_.torn(); !torn.empty())
        pcclLogWarning(("the join has failed after it had overwritten " + torn + " with values of the run").c_str());
    const bool is_foreign = own.lineage.id != run_.lineage().id;
    // With shared epochs, a state with the run's samples is not newer, even if it has counted more averages.
    const bool has_more_averages = own.outer_steps > progress() && (!epochs_ || own.inner_steps != inner_progress());
    const bool is_further =
        has_more_averages || (own.inner_steps > inner_progress() && (is_foreign || own.outer_steps == progress()));
    const bool is_kept = program_.setup.driver == Driver::directory;
    if (outcome && !is_kept && is_foreign && life_.has_joined()) checkpoints_.keep_superseded(own.lineage.id, own.outer_steps);
    if (outcome && !is_foreign && own.lineage.rollbacks < run_.lineage().rollbacks) {
        const std::string file = checkpoints_.is_loaded() && !is_kept ? ". " + checkpoints_.keep_displaced(own.outer_steps) : "";
        pcclLogWarning(("an operator has rolled the run back, so this peer continues at " + text_of(inner_progress()) +
                        ". Its own state of " + text_of(own.inner_steps) + " is from before the run's last roll-back" + file)
                           .c_str());
    } else if (outcome && checkpoints_.is_loaded() && (is_further || (is_foreign && own.standing == Standing::loaded))) {
        pcclLogWarning(
            ("the run's state (" + lineage_text(run_.lineage().id) + ", " + text_of(inner_progress()) +
             ") has replaced the loaded checkpoint, which is " + (is_foreign ? "of another run (" : "newer (") +
             lineage_text(own.lineage.id) + ", " + text_of(own.inner_steps) + "). " +
             (is_kept ? "To keep it, copy its folder out of `checkpoint_dir`" : checkpoints_.keep_displaced(own.outer_steps)))
                .c_str());
    }
    return outcome;
}

Result<bool> SharedState::restore_own_state() {
    return safeguard_.restore([this] { return rebuild_outer_state(); });
}

/// Replaces parameters and momentum of the outer state by those of the loaded checkpoint, or else by the program's.
Status SharedState::rebuild_outer_state() {
    if (checkpoints_.reload()) return {};
    if (checkpoints_.is_loaded() || life_.has_joined()) {
        pcclLogWarning(
            "this peer has not received the run's state completely, and has no copy of its own. Its outer state is now "
            "its program's parameters, without momentum");
    }
    model_.take_parameters();
    if (model_.state().momentum) model_.arithmetic().zero(model_.state().momentum, model_.state().size);
    return model_.arithmetic().wait();
}

Status SharedState::match_parameters(Standing standing) {
    if (standing == Standing::loaded && !checkpoints_.is_loaded()) standing = Standing::fresh;  // it has only a step
    std::optional<Thawer::Match> match;
    PCCL_TRY(thawer_.vote_at_join(standing, match));
    if (!match) return {};
    if (withheld_tensors() != 0) {
        PCCL_TRY(collectives_.disconnect());
        return Error{pcclMasterConnectionFailed,
                     "this peer has left the run, because a newcomer thaws parameters while its program pauses"};
    }
    if (standing == Standing::member) return thawer_.thaw_here(match->votes);
    PCCL_TRY(restore_own_state());
    PCCL_TRY(thawer_.adopt(*match));
    return guard_state();
}

}  // namespace pccl::train
