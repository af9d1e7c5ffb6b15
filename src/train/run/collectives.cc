// See train/run/collectives.h.
#include "train/run/collectives.h"

#include <cstdlib>
#include <cstring>

#include "api/trainer_calls.h"
#include "base/arguments.h"
#include "base/boundary.h"
#include "system/process.h"

namespace pccl::train {

Status status_of(pcclResult_t code, const char *call) {
    if (code == pcclSuccess) return {};
    const std::string words = pcclGetLastError();
    return Error{code, std::string(call) + ": " + (words.empty() ? pcclGetErrorString(code) : words), last_error_reason()};
}

namespace {

class CommunicatorCollectives final : public Collectives {
public:
    CommunicatorCollectives(pcclComm_t *comm, const pcclReduceOptions_t *options)
        : comm_(comm), point_to_point_(point_to_point_of(comm)) {
        if (comm) lifetime_ = api::lifetime_of(comm);
        pcclReduceOptionsInit(&options_);
        if (options) std::memcpy(&options_, options, std::min(options->struct_size, sizeof options_));
        options_.struct_size = sizeof options_;
        if (const char *const file = sys::getenv("PCCL_LEAVE_FILE")) leave_file_ = file;
    }

    bool connected() override {
        int world = 0;
        return pcclGetAttribute(comm_, PCCL_ATTRIBUTE_PEER_GROUP_WORLD_SIZE, &world) == pcclSuccess;
    }
    std::uint32_t world() override {
        int world = 0;
        return pcclGetAttribute(comm_, PCCL_ATTRIBUTE_PEER_GROUP_WORLD_SIZE, &world) == pcclSuccess
                   ? static_cast<std::uint32_t>(world)
                   : 0;
    }
    std::uint64_t self() override {
        pcclPeerId_t rank;
        return pcclGetPeerId(comm_, &rank) == pcclSuccess ? number_of(rank) : 0;
    }
    bool repairs() const override { return raw_number(options_.on_peer_loss) == pcclLossPolicyRepair; }
    Status connect() override { return status_of(pcclConnect(comm_), "pcclConnect"); }
    Status are_peers_pending(bool &pending) override {
        return status_of(pcclArePeersPending(comm_, &pending), "pcclArePeersPending");
    }
    Status update_topology() override { return status_of(pcclUpdateTopology(comm_), "pcclUpdateTopology"); }
    Status optimize_topology() override {
        auto outcome = status_of(pcclOptimizeTopology(comm_), "pcclOptimizeTopology");
        int world = 0;
        const bool alone = outcome.code() == pcclInvalidUsage &&
                           pcclGetAttribute(comm_, PCCL_ATTRIBUTE_GLOBAL_WORLD_SIZE, &world) == pcclSuccess && world == 1;
        return alone ? Error{pcclTooFewPeers, outcome.what()} : outcome;
    }

    Status synchronize(pcclSharedState_t &state, pcclSharedStateSyncStrategy_t strategy, pcclSharedStateSyncInfo_t &info,
                       api::TrainerSync &trainer) override {
        return status_of(api::synchronize_known(comm_, &state, strategy, &info, std::exchange(known_, {}), trainer),
                         "pcclSynchronizeSharedState");
    }

    void lend_checksums(const void *data, std::vector<std::uint64_t> &list) override { known_[data] = &list; }
    void show_min_peers(std::uint32_t members) override { api::show_min_peers(comm_, members); }
    void show_training(const TrainingReport &report) override {
        if (!lifetime_.expired()) api::show_training(comm_, report);
    }
    OpenWait open_wait(const char *what, OpenWaits::Progress progress) override {
        return lifetime_.expired() ? OpenWait() : api::open_wait(comm_, what, progress);
    }
    wire::FetchCalls *fetch_calls() override { return comm_ ? &api::fetch_calls_of(comm_) : nullptr; }

    Status shard(std::size_t count, pcclShard_t &out) override {
        return status_of(pcclGetShard(comm_, count, &out), "pcclGetShard");
    }

    Status launch(const CollectiveOp &r) override {
        pcclReduceOptions_t own = options_;
        own.residual = r.residual;
        own.next_residual = r.next_residual;
        if (r.quantization_block != 0) own.quantization_block = r.quantization_block;
        if (r.by_tree) {
            pcclReduceOptionsInit(&own);
            own.algorithm = pcclAlgorithmTree;
        }
        const auto *options = r.with_options || r.by_tree ? &own : nullptr;
        pcclAsyncReduceOp_t handle;  // holds the communicator and the tag only
        switch (r.kind) {
        case CollectiveOp::Kind::reduce_scatter:
            return status_of(pcclReduceScatterAsync(r.send, r.recv, &r.descriptor, r.shard, options, comm_, &handle),
                             "pcclReduceScatterAsync");
        case CollectiveOp::Kind::all_gather:
            return status_of(pcclAllGatherAsync(r.send, r.recv, &r.descriptor, r.shard, options, comm_, &handle),
                             "pcclAllGatherAsync");
        case CollectiveOp::Kind::sparse_all_reduce: {
            if (r.streams) return status_of(api::launch_sparse_average(*r.sparse, *r.streams, comm_), "pcclSparseAllReduceAsync");
            const pcclSparseInput_t input{static_cast<const float *>(r.send), nullptr, 0, r.residual};
            return status_of(pcclSparseAllReduceAsync(&input, static_cast<float *>(r.recv), r.sparse, comm_, &handle),
                             "pcclSparseAllReduceAsync");
        }
        case CollectiveOp::Kind::all_reduce: break;
        }
        if (r.streams || r.expendable || r.makes_links)
            return status_of(api::launch_average(r.send, r.recv, r.descriptor, options, r.streams, comm_, r.makes_links),
                             "pcclAllReduceAsync");
        return status_of(pcclAllReduceAsyncWithOptions(r.send, r.recv, &r.descriptor, options, comm_, &handle),
                         "pcclAllReduceAsync");
    }

    Status await(std::uint64_t tag, ReduceReport &out) override {
        const pcclAsyncReduceOp_t handle{comm_, tag};
        pcclReduceReport_t report;
        pcclReduceReportInit(&report);
        const auto outcome = status_of(pcclAwaitAsyncReduceWithReport(&handle, &report), "pcclAwaitAsyncReduce");
        out = {report.world_size, report.tx_bytes, report.rx_bytes};
        return outcome;
    }

    bool leave_requested() override {
        bool requested = false;
        return pcclIsLeaveRequested(comm_, &requested) == pcclSuccess && requested;
    }
    std::string leave_file() override { return leave_file_; }
    void finished(LoopEnd how, const RunRecord &record, bool is_unsaved) override {
        if (comm_) api::finish_training(comm_, how, record, is_unsaved);
    }
    void reached(RunStep step, std::uint64_t length) override {
        if (comm_) api::reach_step(comm_, step, length);
    }
    RunNews news() override { return comm_ ? api::news_of(comm_) : RunNews{}; }
    RunNews last_news() override { return comm_ ? api::last_news_of(comm_) : RunNews{}; }
    Status removal() override { return comm_ ? api::check_connected(comm_) : Status{}; }
    Status disconnect() override { return status_of(pcclDisconnect(comm_), "pcclDisconnect"); }
    void abort() override { static_cast<void>(pcclAbort(comm_)); }
    void show(const char *name, double value) override { static_cast<void>(pcclPublish(comm_, name, value)); }
    PointToPoint *point_to_point() override { return point_to_point_.get(); }

private:
    pcclComm_t *comm_;
    std::weak_ptr<void> lifetime_;
    std::unique_ptr<PointToPoint> point_to_point_;
    pcclReduceOptions_t options_{};
    api::KnownChecksums known_;
    std::string leave_file_;
};

}  // namespace

std::unique_ptr<Collectives> collectives_of(pcclComm_t *comm, const pcclReduceOptions_t *options) {
    return std::make_unique<CommunicatorCollectives>(comm, options);
}

}  // namespace pccl::train
