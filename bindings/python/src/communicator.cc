#include "communicator.h"

#include <pccl/fetch.h>

#include <nanobind/stl/optional.h>
#include <nanobind/stl/shared_ptr.h>
#include <nanobind/stl/string.h>

#include "program.h"
#include "train/interface/python_calls.h"

namespace pccl_python {

namespace {

using Clock = std::chrono::steady_clock;

nb::tuple to_tuple(const pcclReduceReport_t &r) {
    return nb::make_tuple(r.world_size, r.tx_bytes, r.rx_bytes, static_cast<int>(r.algorithm), r.lanes, r.chunk_bytes, r.repairs,
                          r.fewest_took_part, r.fewest_elements, r.repair_tx_bytes, r.saved_tx_bytes,
                          static_cast<int>(r.reduced_on), r.device_copy_bytes);
}

pcclReduceReport_t empty_report() {
    pcclReduceReport_t report;
    (void)pcclReduceReportInit(&report);
    return report;
}

/// Waits until the elements of all views are ready.
pcclResult_t await_producers(const std::vector<const View *> &views) {
    for (const View *view : views) {
        if (const auto result = view->await_producer(); result != pcclSuccess) return result;
    }
    return pcclSuccess;
}

bool overlap(const View &a, const View &b) {
    const auto first = reinterpret_cast<std::uintptr_t>(a.data()), second = reinterpret_cast<std::uintptr_t>(b.data());
    return first < second + b.bytes() && second < first + a.bytes();
}

}  // namespace

pcclReduceDescriptor_t ReduceSpec::descriptor(std::size_t count, pcclDataType_t datatype) const {
    pcclReduceDescriptor_t d{};
    d.count = count;
    d.op = enumerator<pcclRedOp_t>(op);
    d.tag = tag;
    d.src_descriptor = {datatype, enumerator<pcclDistributionHint_t>(distribution_hint)};
    d.quantization_options = {enumerator<pcclDataType_t>(quantized_datatype),
                              enumerator<pcclQuantizationAlgorithm_t>(quantization)};
    return d;
}

pcclReduceOptions_t ReduceSpec::options() const {
    pcclReduceOptions_t o;
    (void)pcclReduceOptionsInit(&o);
    o.algorithm = enumerator<pcclReduceAlgorithm_t>(algorithm);
    o.quantization_block = quantization_block;
    o.quantization_scale = enumerator<pcclQuantizationScale_t>(quantization_scale);
    o.error_feedback = error_feedback;
    o.error_feedback_decay = error_feedback_decay;
    o.on_peer_loss = enumerator<pcclLossPolicy_t>(on_peer_loss);
    o.check_finite = check_finite;
    o.reduce_on = enumerator<pcclReduceOn_t>(reduce_on);
    o.stream = reinterpret_cast<void *>(stream);
    o.stream_ordered = stream_ordered;
    return o;
}

Operation::Operation(nb::object send, nb::object recv, std::uint64_t tag)
    : tag_(tag), send_(std::move(send)), recv_(std::move(recv)), report_(empty_report()) {}

void Operation::end(pcclResult_t result, const std::string &why) {
    state_ = State::ended;
    result_ = result;
    why_ = why;
    send_.reset();
    recv_.reset();
    residual_.reset();
}

// -------------------------------------------------------------------------------------------------------------- life and end --

Communicator::Communicator(const pcclCommConfig_t &config) {
    check(pcclCreateCommunicatorWithConfig(&config, &comm_), "pcclCreateCommunicator");
}

Communicator::~Communicator() { close(); }

void Communicator::interrupt_calls() { (void)pcclAbort(comm_); }

void Communicator::release() { (void)pcclDestroyCommunicator(comm_); }

/// The library does not use any buffer from here on.
void Communicator::released() {
    display_.reset();
    interrupted_.clear();
    offered_.reset();
    const auto inflight = std::move(inflight_);
    inflight_.clear();
    buffers_ = {};
    for (const auto &[tag, operations] : inflight) {
        for (const auto &operation : operations)
            operation->end(pcclRankConnectionLost,
                           "the communicator was closed before the operation had ended. Wait for operations before you close it");
    }
    const auto posts = std::move(posts_);
    posts_.clear();
    for (const auto &[number, post] : posts)
        post->end(pcclInvalidUsage, "the communicator was closed before the outcome was known: the message may have been "
                                    "delivered or not. Wait for posts before you close "
                                    "it");
}

// --------------------------------------------------------------------------------------------------------------- membership --

/// An exception of a signal handler replaces the result of its call, so the program cannot know that the call has succeeded at
/// all members. Its next call could be a repetition, which would meet the next call of the others.
void Communicator::note_hidden_success(Outcome &outcome, const char *function, std::shared_ptr<Operation> operation) {
    if (outcome.result == pcclMasterConnectionFailed) outcome.timed_out = false;  // another call would not help
    if (outcome.result != pcclSuccess) return;
    outcome.raised = outcome.raised || PyErr_CheckSignals() != 0;  // the handler would run before the program has the result
    if (!outcome.raised || closed() || hidden_success_) return;
    int members = 0;
    if (pcclGetAttribute(comm_, PCCL_ATTRIBUTE_GLOBAL_WORLD_SIZE, &members) == pcclSuccess && members > 1)
        hidden_success_ = HiddenSuccess{function, std::move(operation)};
}

void Communicator::check_in_step(const char *function) {
    check_usable(function);
    if (!hidden_success_) return;
    const std::string hidden = hidden_success_->function;
    disconnect();
    raise(pcclMasterConnectionFailed, function,
          "this peer has left the run: a signal handler raised an exception in " + hidden +
              ", which has succeeded at all members, so this call could repeat it. Call connect() to join again",
          static_cast<std::uint32_t>(pccl::ErrorReason::removed));
}

/// Makes a blocking call that all members make.
template <class F> void Communicator::agreed(const char *function, Deadline deadline, F call) {
    check_in_step(function);
    Outcome outcome = blocking(*this, function, deadline, call);
    note_hidden_success(outcome, function, nullptr);
    outcome.check(function);
}

/// They belong to one membership.
void Communicator::forget_interruptions() {
    hidden_success_.reset();
    interrupted_.clear();
}

void Communicator::connect(std::optional<double> timeout) {
    blocking(*this, "pcclConnect", deadline_after(timeout), [&] { return pcclConnect(comm_); }).check("pcclConnect");
    forget_interruptions();
}

bool Communicator::are_peers_pending(std::optional<double> timeout) {
    bool pending = false;
    agreed("pcclArePeersPending", deadline_after(timeout), [&] { return pcclArePeersPending(comm_, &pending); });
    return pending;
}

/// Makes a call that needs an idle communicator. First awaits the operations whose handles were dropped, because no program can
/// await them.
template <class F> void Communicator::exclusive(const char *function, std::optional<double> timeout, F call) {
    const Deadline deadline = deadline_after(timeout);
    check_usable(function);
    drain_dropped(deadline);
    agreed(function, deadline, call);
}

void Communicator::update_topology(std::optional<double> timeout) {
    exclusive("pcclUpdateTopology", timeout, [&] { return pcclUpdateTopology(comm_); });
}

void Communicator::optimize_topology(std::optional<double> timeout) {
    exclusive("pcclOptimizeTopology", timeout, [&] { return pcclOptimizeTopology(comm_); });
}

int Communicator::get_attribute(int attribute) const {
    check_usable("pcclGetAttribute");
    int value = 0;
    check(pcclGetAttribute(comm_, enumerator<pcclAttribute_t>(attribute), &value), "pcclGetAttribute");
    return value;
}

void Communicator::abort() const {
    check_usable("pcclAbort");
    check(pcclAbort(comm_), "pcclAbort");
}

nb::capsule Communicator::open_wait(const std::string &what) const {
    check_usable("pcclPublish");
    return {new pccl::OpenWait(pccl::api::open_wait(comm_, what.c_str(), pccl::OpenWaits::Progress::bytes)),
            [](void *wait) noexcept { delete static_cast<pccl::OpenWait *>(wait); }};
}

void Communicator::publish(const std::string &name, double value) const {
    check_usable("pcclPublish");
    check(pcclPublish(comm_, name.c_str(), value), "pcclPublish");
}

void Communicator::disconnect() {
    forget_interruptions();
    blocking(*this, "pcclDisconnect", std::nullopt, [&] { return pcclDisconnect(comm_); }).check("pcclDisconnect");
}

bool Communicator::leave_requested() const {
    check_usable("pcclIsLeaveRequested");
    bool requested = false;
    check(pcclIsLeaveRequested(comm_, &requested), "pcclIsLeaveRequested");
    return requested;
}

void Communicator::write_trace(const std::string &path) {
    check_usable("pcclWriteTrace");
    const Use use(*this);
    check_without_gil("pcclWriteTrace", [&] { return pcclWriteTrace(comm_, path.c_str()); });
}

void Communicator::show_progress(bool ended) {
    if (!display_.is_valid() || display_.is_none()) return;
    pcclProgress_t progress{};
    if (!ended && pcclGetProgress(comm_, &progress) != pcclSuccess) return;
    display_(ended ? "" : progress.phase, progress.done, progress.total, progress.in_bytes);
}

void Communicator::drop_error_feedback(std::uint64_t tag) const {
    check_usable("pcclDropErrorFeedback");
    check(pcclDropErrorFeedback(comm_, tag), "pcclDropErrorFeedback");
}

// ---------------------------------------------------------------------------------------------------------------- all-reduce --

/// Makes a collective call and returns its report. `call` makes the library's call with a descriptor, options and a report.
template <class F>
nb::tuple Communicator::collective(const char *function, const ReduceSpec &spec, std::size_t count, pcclDataType_t datatype,
                                   std::optional<double> timeout, F call) {
    const auto descriptor = spec.descriptor(count, datatype);
    const auto options = spec.options();
    auto report = empty_report();
    agreed(function, deadline_after(timeout), [&] { return call(descriptor, options, report); });
    return to_tuple(report);
}

nb::tuple Communicator::all_reduce(const View &send, const View &recv, const ReduceSpec &spec, std::size_t count,
                                   std::optional<double> timeout) {
    return collective("pcclAllReduce", spec, count, send.datatype(), timeout,
                      [&](const auto &descriptor, const auto &options, auto &report) {
                          return pcclAllReduceWithOptions(send.data(), recv.data(), &descriptor, &options, comm_, &report);
                      });
}

namespace {

pcclShard_t shard_of(const nb::tuple &fields) {
    return {nb::cast<std::uint64_t>(fields[0]), nb::cast<std::uint64_t>(fields[1]), nb::cast<std::uint64_t>(fields[2]),
            nb::cast<std::uint32_t>(fields[3]), nb::cast<std::uint32_t>(fields[4])};
}

}  // namespace

nb::tuple Communicator::shard(std::size_t count) const {
    check_usable("pcclGetShard");
    pcclShard_t s{};
    check(pcclGetShard(comm_, count, &s), "pcclGetShard");
    return nb::make_tuple(s.first, s.elements, s.membership, s.world_size, s.rank);
}

nb::tuple Communicator::reduce_scatter(const View &send, const View *recv, const ReduceSpec &spec, std::size_t whole,
                                       const nb::tuple &shard, std::optional<double> timeout) {
    const auto part = shard_of(shard);
    return collective("pcclReduceScatter", spec, whole, send.datatype(), timeout,
                      [&](const auto &descriptor, const auto &options, auto &report) {
                          return pcclReduceScatter(send.data(), recv ? recv->data() : nullptr, &descriptor, &part, &options,
                                                   comm_, &report);
                      });
}

nb::tuple Communicator::all_gather(const View *send, const View &recv, const ReduceSpec &spec, std::size_t whole,
                                   const nb::tuple &shard, std::optional<double> timeout) {
    const auto part = shard_of(shard);
    return collective(
        "pcclAllGather", spec, whole, recv.datatype(), timeout, [&](const auto &descriptor, const auto &options, auto &report) {
            return pcclAllGather(send ? send->data() : nullptr, recv.data(), &descriptor, &part, &options, comm_, &report);
        });
}

namespace {

/// Whether `part` is the memory of the shard inside `whole`. Reduce-scatter and all-gather then work in place.
bool is_part(const View *whole, const View *part, const pcclShard_t &shard) {
    if (!whole || !part || whole->count() == 0) return false;
    return part->data() == static_cast<std::byte *>(whole->data()) + shard.first * (whole->bytes() / whole->count());
}

/// The View that `object` holds; NULL for None.
const View *view_or_null(const nb::object &object) { return object.is_none() ? nullptr : &nb::cast<const View &>(object); }

bool overlap(const View *a, const View *b) { return a && b && overlap(*a, *b); }

pccl::peer::ConstBufferView memory_of(const View *view) {
    return view ? pccl::peer::ConstBufferView(view->data(), view->bytes()) : pccl::peer::ConstBufferView();
}

}  // namespace

/// Launches an operation and records it. `call` makes the library's call. `in_place`: the library allows that the buffers
/// overlap.
template <class F>
std::shared_ptr<Operation> Communicator::launch(const char *function, const nb::object &send, const nb::object &recv,
                                                const ReduceSpec &spec, std::size_t count, bool in_place, F call) {
    check_in_step(function);
    const View *const from = view_or_null(send), *const to = view_or_null(recv);
    auto operation = std::make_shared<Operation>(send, recv, spec.tag);
    const auto descriptor = spec.descriptor(count, (from ? from : to)->datatype());
    const auto options = spec.options();
    pcclAsyncReduceOp_t handle{};
    const auto start = [&] {
        return call(from ? from->data() : nullptr, to ? to->data() : nullptr, descriptor, options, handle);
    };
    // A launch that does not wait keeps the GIL, so that launches are recorded in the order in which the library made them.
    // The library refuses buffers that overlap, but only after it has waited for the other members.
    operation->buffers_ = {{memory_of(from)}, {memory_of(to)}};
    if ((!in_place && overlap(from, to)) || buffers_.conflicts(operation->buffers_))
        blocking(*this, function, {}, start).check(function);
    else
        check(start(), function);
    buffers_.add(operation->buffers_);
    inflight_[spec.tag].push_back(operation);
    return operation;
}

std::shared_ptr<Operation> Communicator::all_reduce_async(const nb::object &send, const nb::object &recv, const ReduceSpec &spec,
                                                          std::size_t count) {
    const bool in_place = nb::cast<const View &>(send).data() == nb::cast<const View &>(recv).data();
    return launch("pcclAllReduceAsync", send, recv, spec, count, in_place,
                  [&](const void *from, void *to, const auto &descriptor, const auto &options, auto &handle) {
                      return pcclAllReduceAsyncWithOptions(from, to, &descriptor, &options, comm_, &handle);
                  });
}

std::shared_ptr<Operation> Communicator::reduce_scatter_async(const nb::object &send, const nb::object &recv,
                                                              const ReduceSpec &spec, std::size_t whole, const nb::tuple &shard) {
    const auto part = shard_of(shard);
    return launch("pcclReduceScatterAsync", send, recv, spec, whole, is_part(view_or_null(send), view_or_null(recv), part),
                  [&](const void *from, void *to, const auto &descriptor, const auto &options, auto &handle) {
                      return pcclReduceScatterAsync(from, to, &descriptor, &part, &options, comm_, &handle);
                  });
}

std::shared_ptr<Operation> Communicator::all_gather_async(const nb::object &send, const nb::object &recv, const ReduceSpec &spec,
                                                          std::size_t whole, const nb::tuple &shard) {
    const auto part = shard_of(shard);
    return launch("pcclAllGatherAsync", send, recv, spec, whole, is_part(view_or_null(recv), view_or_null(send), part),
                  [&](const void *from, void *to, const auto &descriptor, const auto &options, auto &handle) {
                      return pcclAllGatherAsync(from, to, &descriptor, &part, &options, comm_, &handle);
                  });
}

nb::tuple Communicator::broadcast(const View &tensor, const ReduceSpec &spec, const nb::bytes &root,
                                  std::optional<double> timeout) {
    const auto from = peer_id_of(root);
    return collective("pcclBroadcast", spec, tensor.count(), tensor.datatype(), timeout,
                      [&](const auto &descriptor, const auto &options, auto &report) {
                          return pcclBroadcast(tensor.data(), tensor.data(), &descriptor, &from, &options, comm_, &report);
                      });
}

nb::tuple Communicator::reduce(const View &send, const View *recv, const ReduceSpec &spec, const nb::bytes &root,
                               std::optional<double> timeout) {
    const auto to = peer_id_of(root);
    return collective("pcclReduce", spec, send.count(), send.datatype(), timeout,
                      [&](const auto &descriptor, const auto &options, auto &report) {
                          return pcclReduce(send.data(), recv ? recv->data() : nullptr, &descriptor, &to, &options, comm_,
                                            &report);
                      });
}

std::shared_ptr<Operation> Communicator::broadcast_async(const nb::object &tensor, const ReduceSpec &spec,
                                                         const nb::bytes &root) {
    const auto id = peer_id_of(root);
    return launch("pcclBroadcastAsync", tensor, tensor, spec, nb::cast<const View &>(tensor).count(), true,
                  [&](const void *from, void *to, const auto &descriptor, const auto &options, auto &handle) {
                      return pcclBroadcastAsync(from, to, &descriptor, &id, &options, comm_, &handle);
                  });
}

std::shared_ptr<Operation> Communicator::reduce_async(const nb::object &send, const nb::object &recv, const ReduceSpec &spec,
                                                      const nb::bytes &root) {
    const auto id = peer_id_of(root);
    const View &input = nb::cast<const View &>(send);
    const View *const result = view_or_null(recv);
    return launch("pcclReduceAsync", send, recv, spec, input.count(), result && result->data() == input.data(),
                  [&](const void *from, void *to, const auto &descriptor, const auto &options, auto &handle) {
                      return pcclReduceAsync(from, to, &descriptor, &id, &options, comm_, &handle);
                  });
}

namespace {

/// The arguments of a gather, scatter or all-to-all.
struct Exchange {
    std::string kind;
    pcclPeerId_t root{};
    std::vector<pcclPart_t> sends, receives;

    Exchange(const std::string &what, const nb::object &root_id, const nb::list &from, const nb::list &to)
        : kind(what), sends(parts_of(from)), receives(parts_of(to)) {
        if (!root_id.is_none()) root = peer_id_of(nb::cast<nb::bytes>(root_id));
    }
    static std::vector<pcclPart_t> parts_of(const nb::list &list) {
        std::vector<pcclPart_t> parts;
        for (const nb::handle each : list) {
            const auto part = nb::cast<nb::tuple>(each);
            parts.push_back(
                {peer_id_of(nb::cast<nb::bytes>(part[0])), nb::cast<std::uint64_t>(part[1]), nb::cast<std::uint64_t>(part[2])});
        }
        return parts;
    }

    pcclResult_t call(const void *send, void *recv, const pcclReduceDescriptor_t &d, const pcclReduceOptions_t &how,
                      const pcclComm_t *comm, pcclReduceReport_t &report) const {
        if (kind == "gather") return pcclGather(send, recv, receives.data(), receives.size(), &d, &root, &how, comm, &report);
        if (kind == "scatter") return pcclScatter(send, recv, sends.data(), sends.size(), &d, &root, &how, comm, &report);
        return pcclAllToAll(send, recv, sends.data(), receives.data(), sends.size(), &d, &how, comm, &report);
    }
    pcclResult_t launch(const void *send, void *recv, const pcclReduceDescriptor_t &d, const pcclReduceOptions_t &how,
                        const pcclComm_t *comm, pcclAsyncReduceOp_t &handle) const {
        if (kind == "gather")
            return pcclGatherAsync(send, recv, receives.data(), receives.size(), &d, &root, &how, comm, &handle);
        if (kind == "scatter") return pcclScatterAsync(send, recv, sends.data(), sends.size(), &d, &root, &how, comm, &handle);
        return pcclAllToAllAsync(send, recv, sends.data(), receives.data(), sends.size(), &d, &how, comm, &handle);
    }
};

}  // namespace

nb::tuple Communicator::exchange(const std::string &kind, const nb::object &send, const nb::object &recv, const ReduceSpec &spec,
                                 std::size_t count, const nb::object &root, const nb::list &sends, const nb::list &receives,
                                 std::optional<double> timeout) {
    const Exchange what(kind, root, sends, receives);
    const View *const from = view_or_null(send), *const to = view_or_null(recv);
    return collective(
        kind == "gather"    ? "pcclGather"
        : kind == "scatter" ? "pcclScatter"
                            : "pcclAllToAll",
        spec, count, (from ? from : to)->datatype(), timeout, [&](const auto &descriptor, const auto &options, auto &report) {
            return what.call(from ? from->data() : nullptr, to ? to->data() : nullptr, descriptor, options, comm_, report);
        });
}

std::shared_ptr<Operation> Communicator::exchange_async(const std::string &kind, const nb::object &send, const nb::object &recv,
                                                        const ReduceSpec &spec, std::size_t count, const nb::object &root,
                                                        const nb::list &sends, const nb::list &receives) {
    const Exchange what(kind, root, sends, receives);
    return launch(kind == "gather"    ? "pcclGatherAsync"
                  : kind == "scatter" ? "pcclScatterAsync"
                                      : "pcclAllToAllAsync",
                  send, recv, spec, count, false,
                  [&](const void *from, void *to, const auto &descriptor, const auto &options, auto &handle) {
                      return what.launch(from, to, descriptor, options, comm_, handle);
                  });
}

nb::tuple Communicator::sparse_all_reduce(const SparseSpec &spec, const nb::object &values, const nb::object &positions,
                                          const nb::object &residual, const View &recv, std::optional<double> timeout) {
    const auto options = spec.options();
    const auto input = SparseSpec::input(view_or_null(values), view_or_null(positions), view_or_null(residual));
    const auto descriptor = spec.descriptor(recv.count());
    auto *const result = static_cast<float *>(recv.data());
    return collective("pcclSparseAllReduce", {}, recv.count(), recv.datatype(), timeout,
                      [&](const auto &, const auto &, auto &report) {
                          return pcclSparseAllReduceWithOptions(&input, result, &descriptor, &options, comm_, &report);
                      });
}

std::shared_ptr<Operation> Communicator::sparse_all_reduce_async(const SparseSpec &spec, const nb::object &values,
                                                                 const nb::object &positions, const nb::object &residual,
                                                                 const nb::object &recv) {
    const View &result = nb::cast<const View &>(recv);
    const auto options = spec.options();
    const auto input = SparseSpec::input(view_or_null(values), view_or_null(positions), view_or_null(residual));
    const auto descriptor = spec.descriptor(result.count());
    ReduceSpec tagged;
    tagged.tag = spec.tag;
    auto operation = launch("pcclSparseAllReduceAsync", values, recv, tagged, result.count(), false,
                            [&](const void *, void *to, const auto &, const auto &, auto &handle) {
                                return pcclSparseAllReduceAsyncWithOptions(&input, static_cast<float *>(to), &descriptor,
                                                                           &options, comm_, &handle);
                            });
    operation->residual_ = residual;
    return operation;
}

void Communicator::barrier(std::uint64_t tag, std::optional<double> timeout) {
    agreed("pcclBarrier", deadline_after(timeout), [&] { return pcclBarrier(comm_, tag); });
}

/// Awaits the oldest operation with this tag. A signal or the deadline aborts the operation.
void Communicator::await_front(std::uint64_t tag, Deadline deadline) {
    const std::shared_ptr<Operation> operation = inflight_.at(tag).front();
    const pcclAsyncReduceOp_t handle{comm_, tag};
    operation->state_ = Operation::State::awaited;
    Outcome outcome = blocking(*this, "pcclAwaitAsyncReduce", deadline,
                               [&] { return pcclAwaitAsyncReduceWithReport(&handle, &operation->report_); });
    if (operation->state_ != Operation::State::ended) {  // otherwise the communicator was closed during the wait
        auto &same_tag = inflight_.at(tag);
        same_tag.pop_front();
        buffers_.remove(operation->buffers_);
        if (same_tag.empty()) inflight_.erase(tag);
        // Last, because freeing a tensor can release the GIL.
        operation->end(outcome.result, outcome.why);
    }
    note_hidden_success(outcome, "pcclAwaitAsyncReduce", operation);
    outcome.check("pcclAwaitAsyncReduce", false);
}

/// Waits while another thread awaits the operation.
void Communicator::await_elsewhere(const Operation &operation, Deadline deadline) {
    Outcome outcome;
    while (operation.state_ != Operation::State::ended) {
        wait_briefly();
        if (!deadline || Clock::now() < *deadline) continue;
        outcome.timed_out = true;
        if (!closed()) interrupt_calls();
    }
    if (operation.result_ == pcclRankConnectionLost) outcome.result = operation.result_;
    outcome.check("pcclAwaitAsyncReduce", false);
}

nb::tuple Communicator::wait(const std::shared_ptr<Operation> &operation, std::optional<double> timeout) {
    const Deadline deadline = deadline_after(timeout);
    while (operation->state_ != Operation::State::ended) {
        check_usable("pcclAwaitAsyncReduce");
        const auto front = inflight_.at(operation->tag_).front();
        if (front->state_ == Operation::State::inflight)
            await_front(operation->tag_, deadline);
        else
            await_elsewhere(*front, deadline);
    }
    if (hidden_success_ && hidden_success_->operation == operation) hidden_success_.reset();
    return nb::make_tuple(static_cast<int>(operation->result_), operation->why_, to_tuple(operation->report_));
}

/// Awaits operations whose handles were dropped.
void Communicator::drain_dropped(Deadline deadline) {
    std::vector<std::uint64_t> tags;
    for (const auto &[tag, operations] : inflight_)
        tags.push_back(tag);
    for (const std::uint64_t tag : tags) {
        for (;;) {
            const auto found = inflight_.find(tag);
            if (found == inflight_.end()) break;
            const auto &front = found->second.front();
            if (front.use_count() > 1 || front->state_ != Operation::State::inflight) break;
            await_front(tag, deadline);
        }
    }
}

nb::tuple Communicator::all_reduce_multiple_with_retry(const nb::list &operations, int max_in_flight,
                                                       std::optional<double> timeout) {
    std::vector<pcclReduceOpDescriptor_t> descriptors;
    std::vector<const View *> views;
    for (const nb::handle each : operations) {
        const auto operation = nb::cast<nb::tuple>(each);
        const auto &send = nb::cast<const View &>(operation[0]), &recv = nb::cast<const View &>(operation[1]);
        const auto &spec = nb::cast<const ReduceSpec &>(operation[2]);
        views.insert(views.end(), {&send, &recv});
        descriptors.push_back({send.data(), recv.data(), spec.descriptor(nb::cast<std::size_t>(operation[3]), send.datatype())});
    }
    pcclReduceInfo_t info{};
    agreed("pcclAllReduceMultipleWithRetry", deadline_after(timeout), [&] {
        if (const auto result = await_producers(views); result != pcclSuccess) return result;
        return pcclAllReduceMultipleWithRetry(descriptors.data(), descriptors.size(), comm_, &info, max_in_flight);
    });
    return nb::make_tuple(info.local_world_size, info.tx_bytes, info.rx_bytes);
}

namespace {

/// The descriptions of a list of (name, View, may differ).
struct Described {
    explicit Described(const nb::list &tensors) {
        for (const nb::handle each : tensors) {
            const auto tensor = nb::cast<nb::tuple>(each);
            const auto &view = nb::cast<const View &>(tensor[1]);
            names.push_back(nb::cast<std::string>(tensor[0]));
            infos.push_back({names.back().c_str(), view.data(), view.count(), view.datatype(), view.device_type(),
                             nb::cast<bool>(tensor[2])});
            views.push_back(&view);
        }
    }
    pcclSharedState_t state(std::uint64_t revision = 0) { return {revision, infos.size(), infos.data()}; }

    std::deque<std::string> names;
    std::vector<pcclTensorInfo_t> infos;
    std::vector<const View *> views;
};

}  // namespace

void Communicator::connect_and_fetch(const nb::list &tensors, std::optional<double> timeout) {
    Described described(tensors);
    const pcclSharedState_t state = described.state();
    blocking(*this, "pcclConnectAndFetch", deadline_after(timeout), [&] {
        const auto result = await_producers(described.views);
        return result != pcclSuccess ? result : pcclConnectAndFetch(comm_, &state, nullptr);
    }).check("pcclConnectAndFetch");
    forget_interruptions();
}

void Communicator::offer(const nb::object &tensors) {
    check_usable("pcclOfferSharedState");
    Described described(tensors.is_none() ? nb::list() : nb::cast<nb::list>(tensors));
    const pcclSharedState_t state = described.state();
    check(pcclOfferSharedState(comm_, tensors.is_none() ? nullptr : &state), "pcclOfferSharedState");
    offered_ = tensors;
}

nb::tuple Communicator::synchronize(std::uint64_t revision, const nb::list &tensors, int strategy,
                                    std::optional<double> timeout) {
    Described described(tensors);
    pcclSharedState_t state = described.state(revision);
    pcclSharedStateSyncInfo_t info{};
    exclusive("pcclSynchronizeSharedState", timeout, [&] {
        if (const auto result = await_producers(described.views); result != pcclSuccess) return result;
        return pcclSynchronizeSharedState(comm_, &state, enumerator<pcclSharedStateSyncStrategy_t>(strategy), &info);
    });
    return nb::make_tuple(state.revision, info.tx_bytes, info.rx_bytes);
}

void Communicator::hand_over(nb::list holding, std::uint64_t rank, const nb::tuple &hooks) {
    const auto word = [&](std::size_t i) { return nb::cast<std::uint64_t>(holding[i]); };
    pccl::train::Holding own{{static_cast<std::uint32_t>(word(0)), word(1)}, pccl::PeerId{word(2)}, word(3), word(4) != 0};
    const nb::object record = hooks[0], adopt = hooks[1], tensors = hooks[2], undo = hooks[3];
    nb::list kept;
    std::optional<Described> described;
    const pccl::train::HandoverHooks program{
        [&] { return record_of(record); },
        [&](const std::string &bytes) { return call_program([&] { adopt(nb::bytes(bytes.data(), bytes.size())); }); },
        [&](std::vector<pcclTensorInfo_t> &out) {
            return call_program([&] { out = described.emplace(kept = nb::cast<nb::list>(tensors())).infos; });
        },
        [&] { (void)call_program([&] { undo(); }); }};
    check_in_step("sync_training");
    drain_dropped({});
    const Outcome outcome =
        blocking(*this, "sync_training", {}, [&] { return pccl::train::hand_over(comm_, own, rank, program); });
    {
        const nb::error_scope aside;  // the state can have changed although a signal handler has raised
        std::size_t i = 0;
        for (const std::uint64_t value : {std::uint64_t{own.lineage.id}, own.lineage.founding, std::uint64_t{own.former.value},
                                          own.step, std::uint64_t{own.is_member}})
            holding[i++] = value;
    }
    outcome.check("sync_training");
}

}  // namespace pccl_python
