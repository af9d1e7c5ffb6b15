// The calls that a trainer makes on a communicator: one function per call of pccl.h, so that trainers can be tested without
// processes.
#pragma once

#include <cstddef>
#include <cstdint>
#include <memory>
#include <string>

#include <pccl/collectives.h>
#include <pccl/pccl.h>
#include <pccl/sparse.h>

#include "api/trainer_calls.h"
#include "base/result.h"
#include "op/streams.h"
#include "train/run/clock.h"
#include "train/run/point_to_point.h"
#include "train/run/worker.h"
#include "wire/fetch_calls.h"

namespace pccl::train {

/// The status of the last call of pccl.h that this thread made. `call` is its name.
Status status_of(pcclResult_t code, const char *call);

/// One all-reduce, reduce-scatter, all-gather or sparse all-reduce.
struct CollectiveOp {
    enum class Kind { all_reduce, reduce_scatter, all_gather, sparse_all_reduce };
    const void *send = nullptr;
    void *recv = nullptr;
    pcclReduceDescriptor_t descriptor{};
    bool with_options = false;  ///< use the reduce options of the trainer's configuration
    Kind kind = Kind::all_reduce;
    const pcclShard_t *shard = nullptr;  ///< for reduce_scatter and all_gather
    /// For sparse_all_reduce. `send` is null if this peer sends nothing.
    const pcclSparseDescriptor_t *sparse = nullptr;
    float *residual = nullptr;       ///< for sparse_all_reduce, as in pcclSparseInput_t; otherwise as in pcclReduceOptions_t
    float *next_residual = nullptr;  ///< as in pcclReduceOptions_t
    /// For an average. Collectives that do not use it read its input at the launch, and write all buffers as usual.
    op::Streams *streams = nullptr;
    bool expendable = false;               ///< `send` is `recv`, and the trainer does not need the input after a failure
    std::uint32_t quantization_block = 0;  ///< unless it is 0, it replaces that of the options
    bool makes_links = false;              ///< as for api::launch_average
    bool by_tree = false;                  ///< for a small all-reduce without options
};

struct ReduceReport {
    std::uint32_t world = 0;
    std::uint64_t tx_bytes = 0;
    std::uint64_t rx_bytes = 0;
};

/// Each function does the same as the call of that name in pccl.h. connected, launch, await, abort and disconnect are
/// thread-safe.
class Collectives {
public:
    virtual ~Collectives() = default;
    virtual bool connected() = 0;
    /// Members of this peer's group at the last call; 0: not connected.
    virtual std::uint32_t world() = 0;
    /// The number of this peer in logs; 0: not connected.
    virtual std::uint64_t self() = 0;
    /// Whether operations with options continue without a lost member (pcclLossPolicyRepair).
    virtual bool repairs() const { return false; }
    virtual Status connect() = 0;
    virtual Status are_peers_pending(bool &pending) = 0;
    virtual Status update_topology() = 0;
    virtual Status optimize_topology() = 0;
    virtual Status synchronize(pcclSharedState_t &state, pcclSharedStateSyncStrategy_t strategy, pcclSharedStateSyncInfo_t &info,
                               api::TrainerSync &trainer) = 0;
    virtual Status shard(std::size_t count, pcclShard_t &shard) = 0;
    virtual Status launch(const CollectiveOp &reduce) = 0;
    virtual Status await(std::uint64_t tag, ReduceReport &report) = 0;
    virtual void abort() = 0;
    /// An operator has asked this peer to leave the run.
    virtual bool leave_requested() { return false; }
    /// The file that can name a deadline for that (base/leave_file.h); "": there is none.
    virtual std::string leave_file() { return {}; }
    /// Tells the master that this peer has ended its loop.
    virtual void finished(LoopEnd /*how*/, const RunRecord & /*record*/, bool /*is_unsaved*/) {}
    /// Tells the master how far the run is.
    virtual void reached(RunStep /*step*/, std::uint64_t /*length*/) {}
    virtual RunNews news() { return {}; }
    /// As news(), including during connect(). Thread-safe, as finished() is.
    virtual RunNews last_news() { return {}; }
    /// Why this peer is not connected; success if it is.
    virtual Status removal() { return {}; }
    virtual Status disconnect() { return {}; }
    /// Shows a number in the status of the run.
    virtual void show(const char * /*name*/, double /*value*/) {}
    /// Shows in the status that this peer waits for this many members; 0: it does not.
    virtual void show_min_peers(std::uint32_t /*members*/) {}
    virtual void show_training(const TrainingReport & /*report*/) {}
    /// As api::open_wait.
    virtual OpenWait open_wait(const char * /*what*/, OpenWaits::Progress /*progress*/) { return {}; }
    /// The next synchronization may use these checksums of the tensor at `data` (kernel::chunk_checksums) unless they are empty.
    /// They are emptied if the tensor may change.
    virtual void lend_checksums(const void * /*data*/, std::vector<std::uint64_t> &list) { list.clear(); }
    /// NULL: newcomers cannot fetch state before their admission.
    virtual wire::FetchCalls *fetch_calls() { return nullptr; }
    /// The size from which a state is large: its transfer would stall the members, and passes over it are avoided.
    virtual std::size_t large_state_bytes() const { return std::size_t{4} << 20U; }

    /// The point-to-point calls on the same communicator. This object owns the result.
    virtual PointToPoint *point_to_point() = 0;
    /// The clock that measures the duration of calls.
    virtual Clock &clock() { return machine_clock(); }
    /// A worker that makes calls while the trainer's thread does something else.
    virtual std::unique_ptr<Worker> worker() { return make_thread(); }
};

/// The collectives of a communicator, which must outlive them. `options` is copied and may be NULL.
std::unique_ptr<Collectives> collectives_of(pcclComm_t *comm, const pcclReduceOptions_t *options);

}  // namespace pccl::train
