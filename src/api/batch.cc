// See batch.h.
#include "api/batch.h"

#include <algorithm>
#include <deque>
#include <memory>
#include <numeric>
#include <string>

#include "api/reduce_call.h"
#include "base/log.h"

namespace pccl::api {

/// A member's place in the sequence of launches.
struct BatchPlace {
    struct Attempt {
        std::size_t index = 0;
        peer::CallPtr call;  ///< null: it has been awaited
        Status outcome;
    };
    std::deque<std::size_t> todo;  ///< ascending
    std::deque<Attempt> flying;    ///< in the order of their launches
    std::vector<bool> succeeded;
    pcclReduceInfo_t total{};
    std::vector<std::pair<Tag, op::OperationSpec>> calls;
    std::vector<std::uint16_t> given_up;       ///< for each call
    std::vector<kernel::ContentHash> content;  ///< at its abort

    bool is_complete() const { return std::ranges::find(succeeded, false) == succeeded.end(); }
};

namespace {

using Operations = std::vector<ParsedReduce>;

std::vector<std::pair<Tag, op::OperationSpec>> calls_of(const Operations &operations) {
    std::vector<std::pair<Tag, op::OperationSpec>> calls;
    for (const ParsedReduce &operation : operations)
        calls.emplace_back(operation.tag, operation.request.spec);
    return calls;
}

/// The hashes of all inputs, and of the results that exist.
Result<std::vector<kernel::ContentHash>> content_of(peer::Runtime &runtime, const Operations &operations,
                                                    const BatchPlace &place) {
    peer::SyncSession session;
    for (std::size_t i = 0; i < operations.size(); ++i) {
        const peer::ReduceRequest &request = operations[i].request;
        const auto add = [&](const std::byte *data) {
            peer::SharedTensor &tensor = session.tensors.emplace_back();
            tensor.data = {const_cast<std::byte *>(data), request.bytes()};  // NOLINT(*-const-cast): hash() only reads it
            tensor.place = request.use.place;
        };
        add(request.input(0));
        if (place.succeeded[i] && !request.in_place()) add(request.result(0));
    }
    PCCL_TRY(session.hash(runtime.pinned()));
    std::vector<kernel::ContentHash> hashes;
    hashes.reserve(session.tensors.size());
    for (const peer::SharedTensor &tensor : session.tensors)
        hashes.push_back(tensor.hash);
    return hashes;
}

/// An update of the topology can admit members, so a batch cannot continue after one.
Status check_inputs_are_no_results(peer::Runtime &runtime, const Operations &operations, const BatchPlace &aborted) {
    std::size_t count = 0;
    for (std::size_t i = 0; i < operations.size(); ++i)
        count += aborted.succeeded[i] && operations[i].request.in_place() ? 1 : 0;
    if (count == 0) return {};
    if (const auto content = content_of(runtime, operations, aborted); !content || *content != aborted.content) return {};
    return Error{pcclInvalidUsage, "an aborted batch of all-reduces cannot continue after another call, and " +
                                       std::to_string(count) +
                                       " of its buffers have their results already, which would be reduced a second time. Repeat "
                                       "an aborted batch before any other call, or fill its buffers again"};
}

/// Continues an aborted batch, or begins a new one.
Result<std::shared_ptr<BatchPlace>> place_for(pcclComm_t &comm, const Operations &operations) {
    auto calls = calls_of(operations);
    std::shared_ptr<BatchPlace> place = comm.aborted_batches.find(comm.runtime, operations.front().tag);
    const std::shared_ptr<BatchPlace> last = comm.aborted_batches.take_last();
    if (last && last != place && last->calls == calls) PCCL_TRY(check_inputs_are_no_results(comm.runtime, operations, *last));
    if (place && place->calls == calls) {
        const auto content = content_of(comm.runtime, operations, *place);
        if (!content) return content.error();
        if (*content == place->content) {
            comm.aborted_batches.remove(*place);
            return place;
        }
    }
    place = std::make_shared<BatchPlace>();
    for (const auto &[tag, spec] : calls)
        place->given_up.push_back(comm.aborted_batches.give_up(comm.runtime, tag));
    place->calls = std::move(calls);
    place->todo.resize(operations.size());
    std::iota(place->todo.begin(), place->todo.end(), std::size_t{0});
    place->succeeded.resize(operations.size());
    return place;
}

void await_attempt(peer::Runtime &runtime, BatchPlace &place, BatchPlace::Attempt &attempt) {
    const peer::CallPtr call = std::exchange(attempt.call, nullptr);
    if (!call) return;
    const pcclResult_t result = await_reduce(runtime, call);
    const peer::ReduceRequest &reduce = call->reduce;
    pcclReduceInfo_t &total = place.total;
    total.tx_bytes += reduce.tx_bytes;
    total.rx_bytes += reduce.rx_bytes;
    if (result != pcclSuccess) {
        attempt.outcome = Error{result, pcclGetLastError()};
        return;
    }
    place.succeeded[attempt.index] = true;
    total.local_world_size = total.local_world_size == 0 ? reduce.world : std::min(total.local_world_size, reduce.world);
}

/// Returns at the end, at an abort, or at a failure that is not repeated. Operations can still be in flight.
void advance(peer::Runtime &runtime, const Operations &operations, std::size_t max_in_flight, BatchPlace &place) {
    const std::uint64_t aborts = runtime.aborts();
    while (!place.todo.empty() || !place.flying.empty()) {
        if (runtime.aborts() != aborts) return;
        if (!place.todo.empty() && place.flying.size() < max_in_flight) {
            const std::size_t i = place.todo.front();
            place.todo.pop_front();
            place.flying.push_back({i, runtime.reduce(operations[i].tag, operations[i].request, false, place.given_up[i]), {}});
            if (runtime.aborts() != aborts) runtime.abort();  // that abort can have come before the launch
            continue;
        }
        BatchPlace::Attempt &oldest = place.flying.front();
        await_attempt(runtime, place, oldest);
        if (!oldest.outcome) {
            if (oldest.outcome.code() != pcclRankConnectionLost || !runtime.check_connected()) return;
            // Repeated before operations that were never launched, because every member has this one ahead of them.
            place.todo.insert(std::ranges::upper_bound(place.todo, oldest.index), oldest.index);
        }
        place.flying.pop_front();
    }
}

Status keep_place(pcclComm_t &comm, const Operations &operations, const std::shared_ptr<BatchPlace> &place) {
    const auto content = content_of(comm.runtime, operations, *place);
    place->content = content ? *content : std::vector<kernel::ContentHash>();
    comm.aborted_batches.keep(comm.runtime, place);
    return Error{pcclRankConnectionLost,
                 "pcclAbort was called. The other members wait for this call: make it again, and do not change its buffers"};
}

}  // namespace

void AbortedBatches::forget_earlier_membership(const peer::Runtime &runtime) {
    const peer::GroupSnapshot group = runtime.group();
    if (membership_ == std::pair(group.run, group.self)) return;
    membership_ = {group.run, group.self};
    places_.clear();
    given_up_.clear();
}

void AbortedBatches::keep(const peer::Runtime &runtime, const std::shared_ptr<BatchPlace> &place) {
    const std::lock_guard lock(mutex_);
    forget_earlier_membership(runtime);
    for (const auto &[tag, spec] : place->calls)
        places_[tag] = place;
    last_ = place;
    is_used_ = true;
}

std::shared_ptr<BatchPlace> AbortedBatches::take_last() {
    const std::lock_guard lock(mutex_);
    return std::exchange(last_, nullptr);
}

std::shared_ptr<BatchPlace> AbortedBatches::find(const peer::Runtime &runtime, Tag tag) {
    if (!is_used_) return nullptr;
    const std::lock_guard lock(mutex_);
    forget_earlier_membership(runtime);
    const auto found = places_.find(tag);
    return found == places_.end() ? nullptr : found->second;
}

void AbortedBatches::remove(const BatchPlace &place) {
    const std::lock_guard lock(mutex_);
    for (const auto &[tag, spec] : place.calls)
        places_.erase(tag);
    is_used_ = !places_.empty() || !given_up_.empty();
}

std::uint16_t AbortedBatches::give_up(const peer::Runtime &runtime, Tag tag) {
    if (!is_used_) return 0;
    const std::shared_ptr<BatchPlace> place = find(runtime, tag);
    const std::lock_guard lock(mutex_);
    for (std::size_t i = 0; place && i < place->calls.size(); ++i) {
        if (const Tag own = place->calls[i].first; places_.erase(own) > 0) ++given_up_[own];
    }
    const auto found = given_up_.find(tag);
    return found == given_up_.end() ? 0 : found->second;
}

void AbortedBatches::clear() {
    const std::lock_guard lock(mutex_);
    places_.clear();
    given_up_.clear();
    is_used_ = false;
}

pcclResult_t run_batch(pcclComm_t &comm, const Operations &operations, std::size_t max_in_flight, pcclReduceInfo_t *info) {
    const auto found = place_for(comm, operations);
    if (!found) return fail(found.error());
    BatchPlace &place = **found;
    advance(comm.runtime, operations, max_in_flight, place);
    Status failure;
    for (BatchPlace::Attempt &attempt : place.flying) {
        await_attempt(comm.runtime, place, attempt);
        if (failure && attempt.outcome.code() != pcclRankConnectionLost) failure = attempt.outcome;
    }
    if (info) *info = place.total;
    if (place.is_complete()) return pcclSuccess;
    if (failure) failure = comm.runtime.check_connected();
    if (failure) failure = keep_place(comm, operations, *found);
    return fail(failure.error());
}

}  // namespace pccl::api
