// Calls on a communicator that trainers use in addition to the C interface. They report errors as that interface does.
#pragma once

#include <pccl/exchange.h>
#include <pccl/sparse.h>

#include <map>
#include <memory>
#include <vector>

#include "base/lineage.h"
#include "base/open_waits.h"
#include "base/result.h"
#include "base/training_report.h"
#include "op/streams.h"
#include "wire/fetch_calls.h"
#include "wire/limits.h"  // of the shared state

namespace pccl::api {

/// As pcclAllReduceAsyncWithOptions. `send` is ignored if `streams` makes the input. Without `streams` and with equal buffers, no
/// copy of the input is kept on a device: after a failure the buffer holds any values. With `makes_links`, a grid replaces a
/// ring; if two members cannot be linked, all get pcclRankConnectionFailed and stay members.
pcclResult_t launch_average(const void *send, void *recv, const pcclReduceDescriptor_t &descriptor,
                            const pcclReduceOptions_t *options, op::Streams *streams, const pcclComm_t *comm,
                            bool makes_links = false);
/// As pcclSparseAllReduceAsync. This peer sends nothing unless `streams` makes the input.
pcclResult_t launch_sparse_average(const pcclSparseDescriptor_t &descriptor, op::Streams &streams, const pcclComm_t *comm);

/// By the address of a tensor: its kernel::chunk_checksums, or an empty list.
using KnownChecksums = std::map<const void *, std::vector<std::uint64_t> *>;
/// The further arguments and results of a trainer's synchronization.
struct TrainerSync {
    StateClaim claim;
    Lineage agreed;                    ///< after success
    std::vector<std::size_t> changed;  ///< the indices of the tensors that were written, including after a failure
};
/// As pcclSynchronizeSharedState, without reading the tensors whose checksums are known. It empties the list of each tensor that
/// it may have changed.
pcclResult_t synchronize_known(const pcclComm_t *comm, pcclSharedState_t *state, const pcclSharedStateSyncStrategy_t &strategy,
                               pcclSharedStateSyncInfo_t *info, const KnownChecksums &known, TrainerSync &trainer);
/// Tells the master that the trainer has ended its loop. Does not block.
void finish_training(const pcclComm_t *comm, LoopEnd how, const RunRecord &record, bool is_unsaved);
/// Tells the master how far the run is. Does not block.
void reach_step(const pcclComm_t *comm, RunStep step, std::uint64_t length);
RunNews news_of(const pcclComm_t *comm);
/// As news_of(), including while the communicator waits for its admission.
RunNews last_news_of(const pcclComm_t *comm);
/// Why the communicator is not connected; success if it is.
Status check_connected(const pcclComm_t *comm);
/// Shows in the status that this peer waits until the run has this many members; 0: it does not. Does not block.
void show_min_peers(const pcclComm_t *comm, std::uint32_t members);
/// Does not block.
void show_training(const pcclComm_t *comm, const TrainingReport &report);
/// The log and the status name this wait if it makes no progress for a minute.
OpenWait open_wait(const pcclComm_t *comm, const char *what, OpenWaits::Progress progress);
/// Expires with the communicator. A program can destroy that before a trainer that has nothing in flight.
std::weak_ptr<void> lifetime_of(const pcclComm_t *comm);

/// As pcclReceive for a message of any size, without a copy.
pcclResult_t take_message(const pcclComm_t *comm, std::uint64_t tag, std::uint32_t timeout_ms, std::shared_ptr<std::byte[]> &data,
                          pcclMessageInfo_t &info);

/// Valid as long as the communicator.
wire::FetchCalls &fetch_calls_of(const pcclComm_t *comm);
/// The communicator owns its offer, and destroys it before it leaves the run.
std::unique_ptr<wire::FetchServer> &offer_of(const pcclComm_t *comm);
/// Copies memory of the host or of a device that the program may have freed. False: it is not readable.
bool copy_if_readable(void *to, const void *from, std::size_t bytes);
/// Checks a shared state as pcclSynchronizeSharedState does, and that the communicator belongs to this process.
pcclResult_t check_shared_state(const pcclComm_t *comm, const pcclSharedState_t *state);
/// The bytes of a tensor; 0 if its type is unknown.
std::size_t bytes_of(const pcclTensorInfo_t &tensor);

}  // namespace pccl::api
