// The backend "pccl" of torch.distributed: c10d's collectives on PCCL's.
//
// A call is launched by the calling thread unless it must wait for an earlier one, and is awaited by whoever needs its result
// first (work.h). All ranks launch the calls of a group in the same order, which numbers them: the number is the tag.
#pragma once

#include <memory>
#include <set>
#include <string>
#include <vector>

#include <torch/csrc/distributed/c10d/Backend.hpp>
#include <torch/csrc/distributed/c10d/Store.hpp>

#include "work.h"

namespace pccl_torch {

/// For large sums and averages of floats.
struct Quantization {
    pcclQuantizationOptions_t format{pcclUint8, pcclQuantNone};
    std::uint32_t block = 0;
    pcclQuantizationScale_t scale{};
    std::size_t least_elements = 0;
};

struct GroupOptions : c10d::Backend::Options {
    explicit GroupOptions(std::chrono::milliseconds limit = kBackendDefaultTimeout) : c10d::Backend::Options("pccl", limit) {}
    /// PyTorch copies the options of a group that it splits.
    virtual c10::intrusive_ptr<c10d::Backend::Options> clone() const { return c10::make_intrusive<GroupOptions>(*this); }
    /// The join string of a running master that serves this process group alone; "": the job's master serves it.
    std::string master;
    std::optional<std::vector<int>> ranks = std::vector<int>();  ///< as in Formation
    bool reconfigures = false;                                   ///< the program continues after a loss
    Quantization quantization;
    bool deferred = false;  ///< the group is formed by reconfigure(), not at once
    /// The next reconfigure() polls this function while it waits, and fails if it returns true.
    std::function<bool()> hopeless;
};

class Backend final : public c10d::Backend {
public:
    using WorkPtr = c10::intrusive_ptr<c10d::Work>;
    struct Call;  ///< one call of a collective, while it is launched
    using Tensors = std::vector<at::Tensor>;
    using TensorLists = std::vector<std::vector<at::Tensor>>;

    /// Returns when all ranks have come.
    Backend(const c10::intrusive_ptr<c10d::Store> &store, int rank, int size, c10::intrusive_ptr<GroupOptions> options);
    ~Backend() override;

    const std::string getBackendName() const override { return "pccl"; }
    /// A copy, because PyTorch writes the timeout of a split group into it.
    c10::intrusive_ptr<c10d::Backend::Options> getBackendOptions() override {
        return c10::make_intrusive<GroupOptions>(*options_);
    }
    const c10::intrusive_ptr<GroupOptions> &options() const { return options_; }
    void setTimeout(std::chrono::milliseconds timeout) override { options_->timeout = timeout; }
    bool supportsSplitting() const override { return true; }
    c10::intrusive_ptr<c10d::Backend> split(const c10::intrusive_ptr<c10d::Store> &store, const std::vector<int> &ranks,
                                            const c10::intrusive_ptr<c10d::Backend::Options> &options) override;
    void setSequenceNumberForGroup() override {}
    std::uint64_t getSequenceNumberForGroup() override { return sequence_; }
    c10d::ErrorType getError() override;
    void abort() override;
    void shutdown() override;
    /// The present group; null in a group of one. This process remains a member as long as it is held.
    std::shared_ptr<Group> group() const;
    /// The ranks that have not been lost.
    std::vector<int> survivors() const;
    /// Names this process in reconfigure(), for as long as the backend exists.
    const std::string &handle() const { return handle_; }
#ifdef C10D_BACKEND_HAS_RECONFIGURE
    bool supportsReconfigure() const override { return true; }
    c10d::ReconfigureHandle get_reconfigure_handle() const override { return handle_; }
    /// Forms a new group of these processes, which all make this call. Returns when it exists.
    WorkPtr reconfigure(const c10d::ReconfigureOptions &options) override;
#endif
#ifdef C10D_BACKEND_HAS_HOOKS
    void registerAbortHook(std::int64_t id, c10d::AbortHook hook) override { abort_hooks_->add(id, std::move(hook)); }
    void unregisterAbortHook(std::int64_t id) override { abort_hooks_->remove(id); }
#endif

    WorkPtr broadcast(Tensors &tensors, const c10d::BroadcastOptions &options) override;
    WorkPtr allreduce(Tensors &tensors, const c10d::AllreduceOptions &options) override;
    WorkPtr allreduce_sparse(Tensors &tensors, const c10d::AllreduceOptions &options) override;
    WorkPtr allreduce_coalesced(Tensors &tensors, const c10d::AllreduceCoalescedOptions &options) override;
    WorkPtr reduce(Tensors &tensors, const c10d::ReduceOptions &options) override;
    WorkPtr allgather(TensorLists &outputs, Tensors &inputs, const c10d::AllgatherOptions &options) override;
    WorkPtr _allgather_base(at::Tensor &output, at::Tensor &input, const c10d::AllgatherOptions &options) override;
    WorkPtr allgather_coalesced(TensorLists &outputs, Tensors &inputs, const c10d::AllgatherOptions &options) override;
    WorkPtr allgather_into_tensor_coalesced(Tensors &outputs, Tensors &inputs, const c10d::AllgatherOptions &options) override;
    WorkPtr gather(TensorLists &outputs, Tensors &inputs, const c10d::GatherOptions &options) override;
    WorkPtr scatter(Tensors &outputs, TensorLists &inputs, const c10d::ScatterOptions &options) override;
    WorkPtr reduce_scatter(Tensors &outputs, TensorLists &inputs, const c10d::ReduceScatterOptions &options) override;
    WorkPtr _reduce_scatter_base(at::Tensor &output, at::Tensor &input, const c10d::ReduceScatterOptions &options) override;
    WorkPtr reduce_scatter_tensor_coalesced(Tensors &outputs, Tensors &inputs,
                                            const c10d::ReduceScatterOptions &options) override;
    WorkPtr alltoall_base(at::Tensor &output, at::Tensor &input, std::vector<std::int64_t> &output_splits,
                          std::vector<std::int64_t> &input_splits, const c10d::AllToAllOptions &options) override;
    WorkPtr alltoall(Tensors &outputs, Tensors &inputs, const c10d::AllToAllOptions &options) override;
    WorkPtr barrier(const c10d::BarrierOptions &options) override;
    void monitoredBarrier(const c10d::BarrierOptions &options, bool wait_for_all) override;
    WorkPtr send(Tensors &tensors, int to, int tag) override;
    WorkPtr recv(Tensors &tensors, int from, int tag) override;
    WorkPtr recvAnysource(Tensors &tensors, int tag) override;

private:
    /// How the program waits for a call.
    struct Waiting {
        Waiting(std::chrono::milliseconds limit, bool at_once = false) : timeout(limit), blocks(at_once) {}
        /// For a collective that is one call of the library.
        template <class Options> static Waiting of(const Options &options) { return {options.timeout, !options.asyncOp}; }

        std::chrono::milliseconds timeout;
        bool blocks;
    };

    /// Launches with `launch(call)`, and returns the handle.
    template <class Launch>
    WorkPtr start(c10d::OpType type, const char *title, const Tensors &inputs, const Tensors &outputs, Waiting waiting,
                  Launch launch);
    void set_group(std::shared_ptr<Group> group);
    WorkPtr receive(Tensors &tensors, std::optional<int> from, int tag);
    std::chrono::milliseconds limit(std::chrono::milliseconds timeout) const;

    c10::intrusive_ptr<c10d::Store> store_;
    c10::intrusive_ptr<GroupOptions> options_;
    const std::string handle_;
    std::shared_ptr<Group> group_;    ///< null after shutdown(), and in a group of one
    mutable std::mutex group_mutex_;  ///< for group(), which any thread can call
    std::shared_ptr<Finisher> finisher_;
    std::shared_ptr<Order> order_ = std::make_shared<Order>();
    const std::shared_ptr<AbortHooks> abort_hooks_ = std::make_shared<AbortHooks>();
    std::atomic<std::uint64_t> sequence_ = 0;  ///< of collectives
    std::uint64_t monitored_barriers_ = 0;
    const bool is_default_ = options_->ranks && options_->ranks->empty();  ///< the ranks are the global ones
    std::set<std::int64_t> used_;                                          ///< the uuids of earlier calls of reconfigure()
};

/// Leaves all groups of this process. At exit.
void shut_down_all();

}  // namespace pccl_torch
