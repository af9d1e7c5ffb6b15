#include "sim/trainers/collectives.h"

#include "base/trainer_tags.h"
#include "sim/trainers/fetch.h"
#include "sim/trainers/quantized_sum.h"
#include "unit/train_streamed.h"

#include <algorithm>
#include <cstring>
#include <span>
#include <string_view>

namespace pccl::sim {

using train::CollectiveOp;

namespace {

constexpr Duration kSlowestStart = std::chrono::milliseconds(6);  // start of a worker's thread: longer than an inner step

/// The name of a tensor's content; 0 stands for no content.
std::uint64_t name_of_content(const pcclTensorInfo_t &tensor, std::size_t bytes) {
    const std::string_view content(static_cast<const char *>(tensor.data), bytes);
    return std::hash<std::string_view>{}(content) | 1U;
}

std::size_t element_size(const CollectiveOp &reduce) { return train::size_of(reduce.descriptor.src_descriptor.datatype); }

std::size_t bytes_given(const CollectiveOp &reduce) {
    if (!reduce.send) return 0;
    const bool part = reduce.kind == CollectiveOp::Kind::all_gather;
    return (part ? reduce.shard->elements : reduce.descriptor.count) * element_size(reduce);
}

std::size_t bytes_received(const CollectiveOp &reduce, const pcclShard_t &shard) {
    const bool part = reduce.kind == CollectiveOp::Kind::reduce_scatter;
    return (part ? shard.elements : reduce.descriptor.count) * element_size(reduce);
}

train::Bytes bytes_of(const void *data, std::size_t bytes) {
    const auto *first = static_cast<const std::byte *>(data);
    return {first, first + bytes};
}

bool holds(const void *data, const train::Bytes &bytes) {
    return bytes.empty() || std::memcmp(data, bytes.data(), bytes.size()) == 0;
}

/// True for an average, whose contributions must not change between attempts. Other reductions build their input again for each
/// attempt.
bool is_average(const CollectiveOp &reduce) {
    return reduce.descriptor.src_descriptor.datatype == pcclFloat && reduce.send != reduce.recv &&
           reduce.kind != CollectiveOp::Kind::all_gather;
}

/// The bytes that each of these members sends.
std::size_t bytes_on_wire(const CollectiveOp &reduce, std::size_t members) {
    const op::Quantization how = quantization_of(reduce);
    const std::size_t count = reduce.descriptor.count, phases = reduce.kind == CollectiveOp::Kind::all_reduce ? 2 : 1;
    const std::size_t bytes =
        how.algorithm == op::Quant::none ? count * element_size(reduce) : kernel::packed_bytes(how, op::Type::f32, count);
    return members < 2 ? 0 : phases * bytes * (members - 1) / members;
}

std::span<const float> floats_of(const void *data, std::size_t count) { return {static_cast<const float *>(data), count}; }

}  // namespace

void SimulatedCollectives::transmit(std::size_t bytes) {
    if (const Duration time = process_.uplink().send(simulation_.now(), bytes); time != Duration(0)) process_.spend(time);
}

Status SimulatedCollectives::are_peers_pending(bool &pending) {
    const auto done = process_.call(CallKind::ask);
    pending = done.pending;
    return TrainerSimulation::status_of(done);
}

Status SimulatedCollectives::synchronize(pcclSharedState_t &state, pcclSharedStateSyncStrategy_t strategy,
                                         pcclSharedStateSyncInfo_t &info, api::TrainerSync &trainer) {
    if (process_.dead()) return TrainerSimulation::gone();
    auto &modelled = process_.node_.state;
    modelled = {state.revision, {}, 0, trainer.claim};
    for (std::size_t i = 0; i < state.count; ++i) {
        const auto &tensor = state.infos[i];
        const std::size_t bytes = tensor.count * train::size_of(tensor.datatype);
        modelled.tensors.push_back(name_of_content(tensor, bytes));
        simulation_.contents_[modelled.tensors.back()] = bytes_of(tensor.data, bytes);
        simulation_.values_digest_ = mix(simulation_.values_digest_, modelled.tensors.back());
        if (tensor.allow_content_inequality) modelled.also_free.insert(i);
    }
    const auto offered = modelled.tensors;
    // A transfer in place is half done from its start to its end.
    std::set<std::size_t> overwritten;
    process_.on_pull_ = [&](const wire::SyncPlan &plan) {
        for (const wire::PullTensor &pull : plan.pull) {
            std::uint64_t name = 0;
            std::memcpy(&name, pull.hash.data(), sizeof name);
            if (!plan.in_place || (name == offered[pull.index] && !overwritten.contains(pull.index))) continue;
            const auto &content = simulation_.contents_.at(name);
            std::memcpy(state.infos[pull.index].data, content.data(), content.size() / 2);
            overwritten.insert(pull.index);
        }
    };
    const auto done = process_.call(CallKind::sync, static_cast<wire::Strategy>(strategy));
    process_.on_pull_ = {};
    trainer.changed.assign(overwritten.begin(), overwritten.end());
    if (done.code != pcclSuccess) return TrainerSimulation::status_of(done);
    state.revision = done.revision;
    trainer.agreed = done.lineage;
    for (std::size_t i = 0; i < state.count; ++i) {
        if (modelled.tensors[i] == offered[i] && !overwritten.contains(i)) continue;
        if (!overwritten.contains(i)) trainer.changed.push_back(i);
        const auto &content = simulation_.contents_.at(modelled.tensors[i]);
        std::memcpy(state.infos[i].data, content.data(), content.size());
        info.rx_bytes += content.size();
        process_.synchronized_bytes += content.size();
    }
    for (const pcclTensorInfo_t &tensor : std::span(state.infos, state.count)) {
        if (process_.observer && std::string_view(tensor.name) == "pccl.outer_parameters")
            process_.observer->on_synchronized(floats_of(tensor.data, tensor.count), trainer.claim.standing == Standing::member);
    }
    transmit(info.rx_bytes);  // the receiver's link has its rate in both directions
    return {};
}

Status SimulatedCollectives::shard(std::size_t count, pcclShard_t &shard) {
    if (!connected()) return TrainerSimulation::gone();
    shard = simulation_.shard_at(process_.node_, count);
    return {};
}

Status SimulatedCollectives::launch(const CollectiveOp &launched) {
    process_.spend(simulation_.cluster_.rng().between(Duration(0), simulation_.stop_));
    if (launched.with_options) transmit(bytes_on_wire(launched, world()));
    if (process_.dead()) return TrainerSimulation::gone();
    auto pending = std::make_shared<Pending>();
    const CollectiveOp &reduce = pending->reduce = train::with_whole_input(launched, pending->streamed);
    check_repeated(reduce);
    launched_[reduce.descriptor.tag].push_back(pending);
    simulation_.giving_ = {bytes_of(reduce.send, bytes_given(reduce)),
                           reduce.kind,
                           reduce.shard ? *reduce.shard : pcclShard_t{},
                           reduce.descriptor.count,
                           reduce.sparse ? *reduce.sparse : pcclSparseDescriptor_t{},
                           quantization_of(reduce),
                           reduce.makes_links};
    if (const std::uint64_t tag = reduce.descriptor.tag; tag >= trainer_tags::kRounds) {
        const std::string_view input(static_cast<const char *>(reduce.send), bytes_given(reduce));
        simulation_.values_digest_ = mix(simulation_.values_digest_, std::hash<std::string_view>{}(input));
        if (process_.observer && reduce.with_options) {
            process_.observer->on_contribution((tag - trainer_tags::kRounds) / trainer_tags::kPerAverage,
                                               floats_of(reduce.send, reduce.descriptor.count));
        }
    }
    process_.begin(CallKind::reduce, pending, wire::Strategy::enforce_popular, Tag{reduce.descriptor.tag},
                   mix(static_cast<std::uint64_t>(reduce.kind), mix(reduce.descriptor.count, element_size(reduce))));
    return {};
}

Status SimulatedCollectives::await(std::uint64_t tag, train::ReduceReport &report) {
    auto &queue = launched_.at(tag);
    const auto pending = queue.front();
    queue.pop_front();
    const auto done = process_.wait(*pending);
    if (process_.dead()) return TrainerSimulation::status_of(done);
    check_kept(*pending);
    if (done.code == pcclTooFewPeers) {  // no buffer was changed, and no member is left for a repetition
        to_repeat_.clear();
        if (process_.observer && tag >= trainer_tags::kRounds) process_.observer->on_alone();
        return TrainerSimulation::status_of(done);
    }
    to_repeat_.erase(tag);
    if (done.code != pcclSuccess) {
        spoil(*pending);
        if (!connected()) to_repeat_.clear();  // it joins again, and begins another round
        return TrainerSimulation::status_of(done);
    }
    const auto result = simulation_.result(done.call, pending->reduce.descriptor);
    std::ranges::copy(result, static_cast<std::byte *>(pending->reduce.recv));
    if (process_.observer && pending->reduce.with_options)
        process_.observer->on_sum(floats_of(result.data(), pending->reduce.descriptor.count));
    // A sharded step ends without its reduce-scatter if the summary counts no contribution.
    const bool is_summary = tag >= trainer_tags::kRounds && tag % trainer_tags::kPerAverage == trainer_tags::kSummary;
    if (is_summary && *static_cast<const double *>(pending->reduce.recv) == 0.0)
        to_repeat_.erase(tag - trainer_tags::kSummary + trainer_tags::kScatter);
    if (const auto &reduce = pending->reduce; reduce.sparse)
        train::sparse_input(*reduce.sparse, static_cast<const float *>(reduce.send), reduce.residual).write_residual();
    report = {simulation_.took_part(done.call), result.size(), result.size()};
    return {};
}

wire::FetchCalls *SimulatedCollectives::fetch_calls() { return process_.fetch.get(); }

std::size_t SimulatedCollectives::large_state_bytes() const {
    return process_.fetch ? process_.fetch->large_bytes : Collectives::large_state_bytes();
}

void SimulatedCollectives::finished(LoopEnd how, const RunRecord &record, bool is_unsaved) {
    if (!process_.dead()) simulation_.cluster_.step(process_.node_, protocol::FinishTraining{{how, record, is_unsaved}});
}

void SimulatedCollectives::reached(RunStep step, std::uint64_t length) {
    if (!process_.dead()) simulation_.cluster_.step(process_.node_, protocol::ReachStep{{step, length}});
}

void SimulatedCollectives::abort() {
    if (!process_.dead()) simulation_.cluster_.abort_calls(process_.node_);
}

std::unique_ptr<train::Worker> SimulatedCollectives::worker() { return std::make_unique<SimulatedWorker>(process_); }

void SimulatedCollectives::check_kept(const Pending &pending) {
    if (holds(pending.reduce.send, simulation_.given_.at(pending.id).data)) return;
    simulation_.misuse_ =
        process_.node_.name + " changed a buffer during the reduction with tag " + std::to_string(pending.reduce.descriptor.tag);
}

void SimulatedCollectives::check_repeated(const CollectiveOp &reduce) {
    const auto found = to_repeat_.find(reduce.descriptor.tag);
    if (found == to_repeat_.end() || !is_average(reduce) || holds(reduce.send, found->second)) return;
    simulation_.misuse_ =
        process_.node_.name + " repeated a reduction with other values, tag " + std::to_string(reduce.descriptor.tag);
}

/// A failed call may leave any values in its receive buffer.
void SimulatedCollectives::spoil(const Pending &pending) {
    const CollectiveOp &reduce = pending.reduce;
    const auto &given = simulation_.given_.at(pending.id);
    if (is_average(reduce)) to_repeat_[reduce.descriptor.tag] = given.data;
    if (reduce.send != reduce.recv)
        std::ranges::fill(std::span(static_cast<std::byte *>(reduce.recv), bytes_received(reduce, given.shard)), std::byte{0xff});
}

// --------------------------------------------------------------------------------------------------------------------- worker --

SimulatedWorker::~SimulatedWorker() {
    if (!thread_) return;
    stop_ = true;
    simulation_.wake(process_, *thread_);
    simulation_.await([this] { return thread_->ended; });
}

/// The thread starts after a delay, as real threads do.
void SimulatedWorker::begin(Task task) {
    todo_.push_back(std::move(task));
    owner_ = simulation_.turn_;
    const Duration after = simulation_.cluster_.rng().between(Duration(0), kSlowestStart);
    if (thread_)
        simulation_.wake(process_, *thread_, after);
    else
        thread_ = &simulation_.start(process_, after, [this] { work(); });
}

void SimulatedWorker::wait() {
    owner_ = simulation_.turn_;  // another thread may have begun the task
    simulation_.await([this] { return ended_ != 0; });
    --ended_;
}

void SimulatedWorker::drop(const std::function<void()> &abort, std::chrono::milliseconds limit) {
    todo_.clear();
    owner_ = simulation_.turn_;
    for (Duration time = limit; running_; time = std::chrono::milliseconds(10)) {
        const Time until = simulation_.now() + time;
        if (time != Duration(0)) simulation_.wake(process_, *simulation_.turn_, time);
        simulation_.await([&] { return !running_ || (simulation_.now() >= until && !process_.dead()); });
        if (running_) abort();
    }
    ended_ = 0;
}

void SimulatedWorker::work() {
    for (;;) {
        simulation_.await([this] { return stop_ || !todo_.empty(); });
        if (stop_) break;
        const Task task = std::move(todo_.front());
        todo_.pop_front();
        running_ = true;
        task();
        running_ = false;
        ++ended_;
        simulation_.wake(process_, *owner_);
    }
    simulation_.wake(process_, *owner_);
}

}  // namespace pccl::sim
