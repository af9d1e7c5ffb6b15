// See train/trainer/checkpointer.h.
#include "train/trainer/checkpointer.h"

#include <algorithm>

#include "api/trainer_calls.h"
#include "base/arguments.h"
#include "device/copy.h"

namespace pccl::train {
namespace {

/// The weight of the next contribution, in an exact checkpoint.
struct WeightRecord {
    double sum = 0.0;
    std::uint64_t given = 0;
};

}  // namespace

/// A program that reads the outer state must find the steps that a lone member has held back. One process of an island cannot
/// change that state by itself.
void Checkpointer::update_for_reading() const {
    method_->settle_state();
    if (life_.trains() && !interrupts_.is_busy() && consensus_.is_single_process()) method_->keep_held_steps();
}

Status Checkpointer::outer_parameters(std::size_t index, float *out) const {
    if (index >= model_.parameters().size()) return invalid("there is no parameter " + std::to_string(index));
    if (!out) return invalid("out is NULL");
    update_for_reading();
    // Every method reports the parameters of a checkpoint until the round in which it was saved has ended.
    const bool follows = trains_locally() && model_.state().counters.inner_steps >= loaded_until_;
    return safeguard_.read(model_.state(), [&](const OuterState &whole) -> Status {
        const auto first = std::ranges::lower_bound(model_.segments(), index, {}, &Segment::parameter);
        for (const Segment &segment :
             std::span(first, std::ranges::upper_bound(model_.segments(), index, {}, &Segment::parameter))) {
            if (follows) {
                model_.arithmetic().load({segment.flat, segment.count, {segment}}, model_.state().parameters);
                PCCL_TRY(model_.arithmetic().wait());
            }
            PCCL_TRY(device::copy_now(out + segment.first, whole.parameters + segment.flat, segment.count * sizeof(float)));
        }
        return {};
    });
}

Status Checkpointer::save(const std::string &path) const {
    update_for_reading();
    return write(path, nullptr);
}

Status Checkpointer::save_exact(const std::string &path) {
    if (checkpoints_.exact()) return write(path, checkpoints_.exact());
    if (interrupts_.is_busy()) {
        return Error{pcclInvalidUsage,
                     "an exact checkpoint cannot be written during another call of the trainer, as from a signal "
                     "handler. Write it after that call has returned"};
    }
    OwnState own;
    if (life_.has_joined()) {
        std::optional<Busy> busy;
        if (life_.phase() == Phase::training) busy.emplace(interrupts_);
        PCCL_TRY(model_.arithmetic().wait());
        PCCL_TRY(method_->keep(own));
        PCCL_TRY(thawer_.keep_wanted(own));
    } else if (!checkpoints_.is_loaded()) {
        model_.take_parameters();  // as join() would
    }
    PCCL_TRY(complete_own(own));
    epochs_.keep_account(own);
    PCCL_TRY(model_.arithmetic().wait());
    return write(path, &own);
}

Status Checkpointer::complete_own(OwnState &own) const {
    const WeightRecord weight{program_.weight, program_.weight_given ? 1U : 0U};
    own.put("weight", &weight);
    return checkpoints_.complete(own);
}

Status Checkpointer::write(const std::string &path, const OwnState *own) const {
    if (trains_locally()) {  // no outer step has updated the state
        model_.take_parameters();
        PCCL_TRY(model_.arithmetic().wait());
    }
    return safeguard_.read(model_.state(), [&](const OuterState &whole) -> Status {
        OwnState with_account;  // only an exact checkpoint has parts, so the outer parameters stand for the program's
        if (epochs_ && !own) {
            PCCL_TRY(checkpoints_.complete(with_account));
            epochs_.keep_account(with_account);
            with_account.parameters = [&](const Segment &piece, float *out) {
                const auto place_of = [](const Segment &one) { return std::pair(one.parameter, one.first); };
                const Segment &segment = *std::prev(std::ranges::upper_bound(model_.segments(), place_of(piece), {}, place_of));
                return device::copy_now(out, whole.parameters + segment.flat + (piece.first - segment.first),
                                        piece.count * sizeof(float));
            };
        }
        PCCL_TRY(checkpoints_.write(path, whole, run_.revision(), run_.record(), with_account.parameters ? &with_account : own));
        if (traits_.is_local() || life_.phase() != Phase::training) return {};  // the communicator can be gone
        if (program_.setup.driver != Driver::directory) reporter_.note_saved(whole.counters.inner_steps, "");
        return {};
    });
}

template <class Source> Status Checkpointer::load_from(const Source &source) {
    if (life_.has_joined())
        return Error{
            pcclInvalidUsage,
            "the trainer has joined already, and all peers share the run's state. Load checkpoints before pcclTrainerJoin"};
    std::vector<std::uint64_t> account;
    Status has_account;
    const auto origin = checkpoints_.load(source, [&](const OwnState &own) {
        has_account = epochs_.read_account(own, account);
        return has_account && own.has_size("weight", sizeof(WeightRecord)) && method_->fits(own);
    });
    if (!has_account) return invalid("the checkpoint cannot be loaded: " + has_account.what());
    if (!origin) return origin.error();
    if (const auto loaded = SampleAccount::unpack(account)) epochs_->adopt(*loaded);
    run_.set_revision(origin->revision);
    run_.loaded(origin->record, origin->is_named);
    loaded_until_ = (model_.state().counters.inner_steps / config_.sync_every + 1) * config_.sync_every;
    if (const OwnState *exact = checkpoints_.exact()) return checkpoints_.publish(*exact);
    model_.publish_all();
    return model_.arithmetic().wait();
}

Status Checkpointer::load(const std::string &path) { return load_from(path); }
Status Checkpointer::load(const Snapshot &from) { return load_from(from); }

Status Checkpointer::snapshot(const SnapshotRoom &room, SnapshotRest *rest) {
    std::optional<Busy> busy;
    if (life_.phase() == Phase::training) busy.emplace(interrupts_);
    return copy_to(room, !traits_.is_local() && life_.reached() != Phase::finished && life_.reached() != Phase::departed, rest);
}

/// The empty part "whole" tells the caller that the snapshot has succeeded.
void Checkpointer::snapshot_before_departure() {
    if (departure_room_ && copy_to(departure_room_, true)) departure_room_("whole", 0, false);
}

Status Checkpointer::copy_to(const SnapshotRoom &room, bool is_exact, SnapshotRest *rest) {
    OwnState own;
    own.wants_reading = rest && life_.trains() && !safeguard_.is_mixed();
    PCCL_TRY(model_.arithmetic().wait());
    if (!life_.has_joined()) {  // the state as it was loaded
        if (checkpoints_.exact()) own = *checkpoints_.exact();
    } else if (is_exact) {
        PCCL_TRY(method_->keep(own));
        PCCL_TRY(complete_own(own));
    }
    epochs_.keep_account(own);
    return safeguard_.read(model_.state(), [&](const OuterState &whole) -> Status {
        auto left = checkpoints_.copy_to(room, whole, {run_.revision(), run_.record()}, own);
        if (!left) return left.error();
        if (rest) *rest = std::move(*left);
        return {};
    });
}

Status Checkpointer::prepare_resumption(const OwnState &own, OwnState &unequal, std::uint64_t &digest) {
    method_->offer(own);
    digest = model_.arithmetic().digest(model_.state(), model_.state().counters);
    for (const pcclTensorInfo_t &shared : tensors_.all()) {
        if (!shared.allow_content_inequality) continue;
        PCCL_TRY(device::wait_for(shared.data, config_.stream));
        PCCL_TRY(unequal.put_buffer(shared.name, shared.data, api::bytes_of(shared)));
    }
    return {};
}

Status Checkpointer::complete_resumption(const OwnState &own, const OwnState &unequal) {
    WeightRecord weight;
    own.get("weight", &weight);
    program_.weight += weight.sum;
    program_.weight_given |= weight.given != 0;
    for (const pcclTensorInfo_t &shared : tensors_.all())
        PCCL_TRY(unequal.get_buffer(shared.name, shared.data));
    PCCL_TRY(thawer_.resume_wanted(own));
    PCCL_TRY(model_.arithmetic().wait());
    return checkpoints_.publish(own);
}

}  // namespace pccl::train
