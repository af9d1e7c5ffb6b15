// In which phases a Trainer saves and loads, and how it continues from an exact checkpoint. checkpoint/ has the files.
#include "train/trainer.h"

#include <pccl/extend.h>
#include <xxhash.h>

#include "base/arguments.h"
#include "device/copy.h"
#include "train/epochs/epoch_share.h"

namespace pccl::train {
namespace {

/// The weight of the next contribution, in an exact checkpoint.
struct WeightRecord {
    double sum = 0.0;
    std::uint64_t given = 0;
};

/// Precedes the values of a parameter that the program trains and that has not thawed, in the part `thawing`.
struct WantedRecord {
    std::uint64_t key = 0, bytes = 0;

    static WantedRecord of(const FrozenParameter &one) {
        return {XXH3_64bits_withSeed(one.name.data(), one.name.size(), one.type), one.count * parameter_bytes(one.type)};
    }
    bool operator==(const WantedRecord &) const = default;
};

}  // namespace

Status Trainer::keep_wanted(OwnState &own) const {
    if (!wants_thaw()) return {};
    prepare_tensors();
    const auto content = std::make_shared<std::vector<std::byte>>();
    for (const auto &[place, one] : frozen_) {
        if (!one.is_wanted) continue;
        const WantedRecord record = WantedRecord::of(one);
        const void *const values = shared_[shared_names_.at(one.shared_name)].data;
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

Status Trainer::resume_wanted(const OwnState &own) {
    const std::size_t size = own.has("thawing") ? own.parts.at("thawing").bytes : 0;
    WantedRecord record;
    for (std::size_t at = 0; size - at >= sizeof record; at += record.bytes) {
        PCCL_TRY(own.get_buffer("thawing", &record, at, sizeof record));
        at += sizeof record;
        if (record.bytes > size - at) return Error{pcclInvalidArgument, "the loaded checkpoint is damaged. Load an older one"};
        for (auto &[place, one] : frozen_) {
            if (WantedRecord::of(one) != record) continue;
            PCCL_TRY(own.get_buffer("thawing", shared_[shared_names_.at(one.shared_name)].data, at, record.bytes));
            one.is_wanted = true;
            status_.events |= PCCL_TRAINER_STATE_RECEIVED;  // shared tensors have changed
        }
    }
    return {};
}

/// A program that reads the outer state must find the steps that a lone member has held back. One process of an island cannot
/// change that state by itself.
void Trainer::update_for_reading() const {
    auto *const self = const_cast<Trainer *>(this);  // NOLINT(*-const-cast): the C interface has it const
    self->settle_state();
    if (life_.trains() && !busy_ && consensus_.is_single_process()) self->keep_held_steps();
}

Status Trainer::save(const std::string &path) const {
    update_for_reading();
    return write(path, nullptr);
}

Status Trainer::save_exact(const std::string &path) {
    if (checkpoints_.exact()) return write(path, checkpoints_.exact());
    if (busy_) {
        return Error{pcclInvalidUsage,
                     "an exact checkpoint cannot be written during another call of the trainer, as from a signal "
                     "handler. Write it after that call has returned"};
    }
    OwnState own;
    if (life_.has_joined()) {
        std::optional<Busy> busy;
        if (life_.phase() == Phase::training) busy.emplace(*this);
        PCCL_TRY(arithmetic_->wait());
        PCCL_TRY(keep(own));
        PCCL_TRY(keep_wanted(own));
    } else if (!checkpoints_.is_loaded()) {
        take_parameters();  // as join() would
    }
    PCCL_TRY(complete_own(own));
    keep_account(own);
    PCCL_TRY(arithmetic_->wait());
    return write(path, &own);
}

Status Trainer::complete_own(OwnState &own) const {
    const WeightRecord weight{weight_, weight_given_ ? 1U : 0U};
    own.put("weight", &weight);
    return checkpoints_.complete(own);
}

Status Trainer::write(const std::string &path, const OwnState *own) const {
    if (trains_locally()) {  // no outer step has updated the state
        take_parameters();
        PCCL_TRY(arithmetic_->wait());
    }
    return safeguard_.read(state_, [&](const OuterState &whole) -> Status {
        OwnState with_account;  // only an exact checkpoint has parts, so the outer parameters stand for the program's
        if (epochs_ && !own) {
            PCCL_TRY(checkpoints_.complete(with_account));
            keep_account(with_account);
            with_account.parameters = [&](const Segment &piece, float *out) {
                const auto place_of = [](const Segment &one) { return std::pair(one.parameter, one.first); };
                const Segment &segment = *std::prev(std::ranges::upper_bound(segments_, place_of(piece), {}, place_of));
                return device::copy_now(out, whole.parameters + segment.flat + (piece.first - segment.first),
                                        piece.count * sizeof(float));
            };
        }
        PCCL_TRY(checkpoints_.write(path, whole, membership_->revision(), membership_->record(),
                                    with_account.parameters ? &with_account : own));
        if (method_.is_local() || life_.phase() != Phase::training) return {};  // the communicator can be gone
        if (setup_.driver != Driver::directory) note_saved(whole.counters.inner_steps, "");
        return {};
    });
}

/// Replaces parameters and momentum of the outer state by those of the loaded checkpoint, or else by the program's.
Status Trainer::rebuild_outer_state() {
    if (checkpoints_.reload()) return {};
    if (checkpoints_.is_loaded() || life_.has_joined()) {
        pcclLogWarning(
            "this peer has not received the run's state completely, and has no copy of its own. Its outer state is now "
            "its program's parameters, without momentum");
    }
    take_parameters();
    if (state_.momentum) arithmetic_->zero(state_.momentum, state_.size);
    return arithmetic_->wait();
}

template <class Source> Status Trainer::load_from(const Source &source) {
    if (life_.has_joined())
        return Error{
            pcclInvalidUsage,
            "the trainer has joined already, and all peers share the run's state. Load checkpoints before pcclTrainerJoin"};
    std::vector<std::uint64_t> account;
    Status has_account;
    const auto origin = checkpoints_.load(source, [&](const OwnState &own) {
        has_account = read_account(own, account);
        return has_account && own.has_size("weight", sizeof(WeightRecord)) && fits(own);
    });
    if (!has_account) return invalid("the checkpoint cannot be loaded: " + has_account.what());
    if (!origin) return origin.error();
    if (const auto loaded = SampleAccount::unpack(account)) epochs_->adopt(*loaded);
    membership_->set_revision(origin->revision);
    membership_->loaded(origin->record, origin->is_named);
    loaded_until_ = (state_.counters.inner_steps / config_.sync_every + 1) * config_.sync_every;
    if (const OwnState *exact = checkpoints_.exact()) return checkpoints_.publish(*exact);
    publish_all();
    return arithmetic_->wait();
}

Status Trainer::load(const std::string &path) { return load_from(path); }
Status Trainer::load(const Snapshot &from) { return load_from(from); }

Status Trainer::snapshot(const SnapshotRoom &room) {
    std::optional<Busy> busy;
    if (life_.phase() == Phase::training) busy.emplace(*this);
    return copy_to(room, !method_.is_local() && life_.reached() != Phase::finished && life_.reached() != Phase::departed);
}

/// The empty part "whole" tells the caller that the snapshot has succeeded.
void Trainer::snapshot_before_departure() {
    if (departure_room_ && copy_to(departure_room_, true)) departure_room_("whole", 0, false);
}

Status Trainer::copy_to(const SnapshotRoom &room, bool is_exact) {
    OwnState own;
    PCCL_TRY(arithmetic_->wait());
    if (!life_.has_joined()) {  // the state as it was loaded
        if (checkpoints_.exact()) own = *checkpoints_.exact();
    } else if (is_exact) {
        PCCL_TRY(keep(own));
        PCCL_TRY(complete_own(own));
    }
    keep_account(own);
    return safeguard_.read(state_, [&](const OuterState &whole) {
        return checkpoints_.copy_to(room, whole, {membership_->revision(), membership_->record()}, own);
    });
}

/// Gets the digest of the state that this peer offers, and a copy of the shared tensors in which members may differ.
Status Trainer::prepare_resumption(const OwnState &own, OwnState &unequal, std::uint64_t &digest) {
    offer(own);
    digest = arithmetic_->digest(state_, state_.counters);
    for (const pcclTensorInfo_t &shared : shared_) {
        if (!shared.allow_content_inequality) continue;
        PCCL_TRY(device::wait_for(shared.data, config_.stream));
        PCCL_TRY(unequal.put_buffer(shared.name, shared.data, api::bytes_of(shared)));
    }
    return {};
}

Status Trainer::complete_resumption(const OwnState &own, const OwnState &unequal) {
    WeightRecord weight;
    own.get("weight", &weight);
    weight_ += weight.sum;
    weight_given_ |= weight.given != 0;
    for (const pcclTensorInfo_t &shared : shared_)
        PCCL_TRY(unequal.get_buffer(shared.name, shared.data));
    PCCL_TRY(resume_wanted(own));
    PCCL_TRY(arithmetic_->wait());
    return checkpoints_.publish(own);
}

}  // namespace pccl::train
