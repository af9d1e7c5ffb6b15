// See backend.h.
#include "backend.h"

#include <algorithm>
#include <random>

#include <c10/util/accumulate.h>

#include <torch/csrc/distributed/c10d/PrefixStore.hpp>

#include "call.h"
#include "lists.h"

namespace pccl_torch {

namespace {

/// All backends of this process.
struct Registry {
    std::mutex mutex;
    std::set<Backend *> all;
};
Registry &registry() {
    static auto *const registry = new Registry;
    return *registry;
}

/// A name that no other process has.
std::string new_handle() {
    std::random_device random;
    std::string name;
    while (name.size() < kHandleBytes)
        name += "0123456789abcdef"[random() % 16];
    return name;
}

}  // namespace

// ---------------------------------------------------------------------------------------------------------------------- life --

Backend::Backend(const c10::intrusive_ptr<c10d::Store> &store, int rank, int size, c10::intrusive_ptr<GroupOptions> options)
    : c10d::Backend(rank, size), store_(store), options_(std::move(options)), handle_(new_handle()),
      finisher_(std::make_shared<Finisher>()) {
    const GroupOptions &set = *options_;
    if (size > 1 && !set.deferred) {
        const Formation formation{store, rank, size, set.ranks, set.timeout, {}, set.master, set.reconfigures};
        group_ = std::make_shared<Group>(formation, handle_);
    }
    if (group_) group_->set_abort_hooks(abort_hooks_);
    const std::lock_guard lock(registry().mutex);
    registry().all.insert(this);
}

Backend::~Backend() {
    {
        const std::lock_guard lock(registry().mutex);
        registry().all.erase(this);
    }
    shutdown();
}

void Backend::shutdown() {
    finisher_.reset();
    set_group(nullptr);
    abort_hooks_->clear();
}

std::shared_ptr<Group> Backend::group() const {
    const std::lock_guard lock(group_mutex_);
    return group_;
}

void Backend::set_group(std::shared_ptr<Group> group) {
    const std::lock_guard lock(group_mutex_);
    group_.swap(group);  // the old group is left after the lock
}

void Backend::abort() {
    if (group_) group_->abort();
}

void shut_down_all() {
    std::set<Backend *> all;
    {
        const std::lock_guard lock(registry().mutex);
        all.swap(registry().all);
    }
    for (Backend *const backend : all)
        backend->shutdown();
}

c10::intrusive_ptr<c10d::Backend> Backend::split(const c10::intrusive_ptr<c10d::Store> &store, const std::vector<int> &ranks,
                                                 const c10::intrusive_ptr<c10d::Backend::Options> &options) {
    const auto found = std::ranges::find(ranks, getRank());
    if (found == ranks.end()) return nullptr;
    {
        // PyTorch 2.13 calls this for each type of device, with one store. Its new group holds the result of the first call.
        const std::lock_guard lock(registry().mutex);
        for (Backend *const made : registry().all) {
            if (made != this && made->store_ == store) return c10::intrusive_ptr<Backend>::reclaim_copy(made);
        }
    }
    auto own = c10::make_intrusive<GroupOptions>(options ? options->timeout : options_->timeout);
    const auto *const given = dynamic_cast<const GroupOptions *>(options.get());
    own->quantization = (given ? given : options_.get())->quantization;
    own->reconfigures = options_->reconfigures;
    own->ranks.reset();
    return c10::make_intrusive<Backend>(store, static_cast<int>(found - ranks.begin()), static_cast<int>(ranks.size()),
                                        std::move(own));
}

#ifdef C10D_BACKEND_HAS_RECONFIGURE
Backend::WorkPtr Backend::reconfigure(const c10d::ReconfigureOptions &options) {
    std::vector<std::string> handles;
    if (const auto *ordered = std::get_if<std::vector<std::string>>(&options.handles)) {
        handles = *ordered;
    } else {
        const auto &set = std::get<std::unordered_set<std::string>>(options.handles);
        handles.assign(set.begin(), set.end());
        std::ranges::sort(handles);
    }
    const auto own = std::ranges::find(handles, handle_);
    TORCH_CHECK(!handles.empty(), "pccl: pass at least one reconfigure handle");
    TORCH_CHECK(own != handles.end(), "pccl: this process is not among the handles. Pass the one of _get_reconfigure_handle()");
    TORCH_CHECK(std::set<std::string>(handles.begin(), handles.end()).size() == handles.size(),
                "pccl: a reconfigure handle is there twice. Pass each process once");
    TORCH_CHECK(used_.insert(options.uuid).second, "pccl: reconfigure uuid ", options.uuid,
                " was already used. Pass a new one each time");
    finisher_ = std::make_shared<Finisher>();
    order_ = std::make_shared<Order>();
    const auto rank = static_cast<int>(own - handles.begin()), size = static_cast<int>(handles.size());
    // The members can come from groups with different prefixes.
    auto *const prefixed = dynamic_cast<c10d::PrefixStore *>(store_.get());
    const auto store =
        c10::make_intrusive<c10d::PrefixStore>("pccl/reconfigure/" + handles.front() + "/" + std::to_string(options.uuid),
                                               prefixed ? prefixed->getUnderlyingNonPrefixStore() : store_);
    const auto ranks = is_default_ ? std::optional(std::vector<int>()) : std::nullopt;
    const Milliseconds timeout = options.timeout.value_or(options_->timeout);
    // The others find out from the old group who survived, so nobody leaves it before the new one is complete.
    const Formation formation{store, rank, size, ranks, timeout, std::exchange(options_->hopeless, {}), "", true};
    set_group(size > 1 ? std::make_shared<Group>(formation, handle_) : nullptr);
    if (group_) group_->set_abort_hooks(abort_hooks_);
    rank_ = rank;
    size_ = size;
    options_->deferred = false;
    sequence_ = monitored_barriers_ = 0;
    return start(c10d::OpType::UNKNOWN, "pccl:reconfigure", {}, {}, kNoTimeout, [](Call &) {});
}
#endif

std::vector<int> Backend::survivors() const {
    const auto present = group();
    return present ? present->survivors() : std::vector<int>{getRank()};
}

c10d::ErrorType Backend::getError() {
    return static_cast<int>(survivors().size()) == getSize() ? c10d::ErrorType::SUCCESS : c10d::ErrorType::REMOTE_ERROR;
}

std::chrono::milliseconds Backend::limit(std::chrono::milliseconds timeout) const {
    return timeout == c10d::kUnsetTimeout || timeout == kNoTimeout ? options_->timeout : timeout;
}

// --------------------------------------------------------------------------------------------------------------- collectives --

Backend::WorkPtr Backend::broadcast(Tensors &tensors, const c10d::BroadcastOptions &options) {
    const at::Tensor &tensor = single(tensors, "the tensor of a broadcast");
    return start(c10d::OpType::BROADCAST, "pccl:broadcast", tensors, tensors, Waiting::of(options), [=](Call &call) {
        if (!call.group() || tensor.numel() == 0) return call.compare_empty();
        // After a failure, a survivor can become the root, so its tensor must not be a mixture.
        const bool is_root = options.rootRank == call.rank;
        const at::Tensor buffer = is_root ? call.source(tensor) : tensor.is_cpu() ? call.contiguous(tensor) : call.apart(tensor);
        const pcclPeerId_t root = call.group()->id_of(static_cast<int>(options.rootRank));
        call.make<pcclBroadcast, pcclBroadcastAsync>(
            buffer, movable(buffer), count_of(buffer), pcclSum, [&](auto function, const auto &descriptor, auto how, auto last) {
                void *const data = is_root ? call.read(buffer) : call.written(buffer);
                how.keep_recvbuff = tensor.is_cpu() && buffer.is_same(tensor);
                return function(data, data, &descriptor, &root, &how, call.group()->comm(), last);
            });
    });
}

Backend::WorkPtr Backend::allreduce(Tensors &tensors, const c10d::AllreduceOptions &options) {
    const at::Tensor &tensor = single(tensors, "the tensor of an all-reduce");
    if (tensor.is_sparse()) return allreduce_sparse(tensors, options);
    return start(c10d::OpType::ALLREDUCE, "pccl:all_reduce", tensors, tensors, Waiting::of(options),
                 [=](Call &call) { call.all_reduce(tensor, options.reduceOp); });
}

Backend::WorkPtr Backend::allreduce_coalesced(Tensors &tensors, const c10d::AllreduceCoalescedOptions &options) {
    return start(c10d::OpType::ALLREDUCE_COALESCED, "pccl:all_reduce", tensors, tensors, options.timeout, [=](Call &call) {
        call.separate(tensors, tensors);
        for (const at::Tensor &tensor : tensors)
            call.all_reduce(tensor, options.reduceOp);
    });
}

/// The ranks' numbers of entries differ, so all of them are gathered, and every rank adds them in the order of ranks.
Backend::WorkPtr Backend::allreduce_sparse(Tensors &tensors, const c10d::AllreduceOptions &options) {
    const at::Tensor tensor = single(tensors, "the tensor of an all-reduce");
    TORCH_CHECK(tensor.is_sparse(), "pccl: pass a sparse tensor in COO format");
    TORCH_CHECK(options.reduceOp.op_ == c10d::ReduceOp::SUM, "pccl: sparse tensors support only SUM");
    return start(c10d::OpType::_ALLREDUCE_SPARSE, "pccl:sparse_all_reduce", tensors, tensors, options.timeout, [=](Call &call) {
        const at::Tensor own = tensor.coalesce();
        if (!call.group()) return;
        const Deadline deadline(call.operation.timeout);
        const auto now = [&] {  // the sizes of the next call depend on this one
            for (const auto &wait : std::exchange(call.operation.waits, {}))
                (void)wait(deadline);
        };
        const at::Tensor entries = at::full({1}, own._nnz(), at::kLong), all = at::empty({call.ranks}, at::kLong);
        call.all_gather(all, entries);
        now();
        std::vector<std::size_t> theirs;
        for (std::int64_t rank = 0; rank < call.ranks; ++rank)
            theirs.push_back(static_cast<std::size_t>(all[rank].item<std::int64_t>()));
        const std::int64_t total = all.sum().item<std::int64_t>();
        const auto gather = [&](const at::Tensor &part) {  // one row for each entry
            TORCH_CHECK(movable(part).each == 1, "pccl: cannot combine sparse ", part.scalar_type());
            auto shape = part.sizes().vec();
            shape[0] = 1;
            const auto row = static_cast<std::size_t>(c10::multiply_integers(shape));
            shape[0] = total;
            const at::Tensor rows = at::empty(shape, part.options());
            std::vector<std::size_t> counts;
            for (const std::size_t entries : theirs)
                counts.push_back(entries * row);
            call.all_gather_uneven(rows, part, counts);
            return rows;
        };
        const at::Tensor indices = gather(own._indices().t().contiguous()), values = gather(own._values().contiguous());
        call.after([tensor, indices, values] {
            tensor.copy_(at::sparse_coo_tensor(indices.t(), values, tensor.sizes(), tensor.options()).coalesce());
        });
    });
}

Backend::WorkPtr Backend::reduce(Tensors &tensors, const c10d::ReduceOptions &options) {
    const at::Tensor &tensor = single(tensors, "the tensor of a reduce");
    return start(c10d::OpType::REDUCE, "pccl:reduce", tensors, tensors, Waiting::of(options), [=](Call &call) {
        const Combination how = combination(tensor, options.reduceOp);
        if (!call.group()) return Call::scale(tensor, options.reduceOp);
        if (tensor.numel() == 0) return call.compare_empty();
        const at::Tensor buffer = options.rootRank == call.rank ? call.contiguous(tensor) : call.source(tensor);
        const auto factor = factor_of(options.reduceOp);
        const at::Tensor from = factor ? buffer * *factor : buffer;
        call.keep(from);
        const pcclPeerId_t root = call.group()->id_of(static_cast<int>(options.rootRank));
        void *const to = options.rootRank == call.rank ? call.written(buffer) : nullptr;
        call.make<pcclReduce, pcclReduceAsync>(buffer, how.elements, count_of(buffer), how.op,
                                               [&](auto function, const auto &descriptor, const auto &more, auto last) {
                                                   return function(call.read(from), to, &descriptor, &root, &more,
                                                                   call.group()->comm(), last);
                                               });
    });
}

Backend::WorkPtr Backend::allgather(TensorLists &outputs, Tensors &inputs, const c10d::AllgatherOptions &options) {
    const at::Tensor &input = single(inputs, "the input of an all-gather");
    TORCH_CHECK(outputs.size() == 1 && outputs[0].size() == static_cast<std::size_t>(getSize()),
                "pccl: pass one output tensor for each of the ", getSize(), " ranks");
    const Tensors &to = outputs.front();
    return start(c10d::OpType::ALLGATHER, "pccl:all_gather", inputs, to, Waiting::of(options), [=](Call &call) {
        const at::Tensor from = call.source(input);
        std::int64_t total = 0;
        for (const at::Tensor &output : to) {
            TORCH_CHECK(output.scalar_type() == input.scalar_type(), "pccl: an output has ", output.scalar_type(),
                        " and the input ", input.scalar_type(), ". Give both the same type");
            total += output.numel();
        }
        const at::Tensor flat = flat_like(input, total);
        if (all_have(to, input.numel())) {
            call.all_gather(flat, from);
        } else {  // parts of different sizes
            std::vector<std::size_t> counts;
            for (const at::Tensor &output : to)
                counts.push_back(count_of(output));
            call.all_gather_uneven(flat, from, counts);
        }
        call.after([flat, to] { copy_parts(flat, to); });
    });
}

Backend::WorkPtr Backend::_allgather_base(at::Tensor &output, at::Tensor &input, const c10d::AllgatherOptions &options) {
    return start(c10d::OpType::_ALLGATHER_BASE, "pccl:_all_gather_base", {input}, {output}, Waiting::of(options),
                 [=](Call &call) { call.all_gather(output, input); });
}

Backend::WorkPtr Backend::allgather_coalesced(TensorLists &outputs, Tensors &inputs, const c10d::AllgatherOptions &options) {
    TORCH_CHECK(outputs.size() == static_cast<std::size_t>(getSize()), "pccl: pass one list of outputs for each of the ",
                getSize(), " ranks");
    Tensors all;
    for (const Tensors &list : outputs) {
        TORCH_CHECK(list.size() == inputs.size(), "pccl: each list of outputs needs one tensor for each input");
        all.insert(all.end(), list.begin(), list.end());
    }
    return start(c10d::OpType::ALLGATHER_COALESCED, "pccl:all_gather", inputs, all, options.timeout, [=](Call &call) {
        for (std::size_t i = 0; i < inputs.size(); ++i) {
            Tensors to;
            for (const Tensors &list : outputs)
                to.push_back(list[i]);
            TORCH_CHECK(all_have(to, inputs[i].numel()), "pccl: output ", i, " has another size than its input");
            const at::Tensor flat = flat_like(inputs[i], inputs[i].numel() * call.ranks);
            call.all_gather(flat, inputs[i]);
            call.after([flat, to] { copy_parts(flat, to); });
        }
    });
}

Backend::WorkPtr Backend::allgather_into_tensor_coalesced(Tensors &outputs, Tensors &inputs,
                                                          const c10d::AllgatherOptions &options) {
    TORCH_CHECK(outputs.size() == inputs.size(), "pccl: pass one output for each input");
    return start(c10d::OpType::COALESCED, "pccl:all_gather", inputs, outputs, options.timeout, [=](Call &call) {
        call.separate(outputs, inputs);
        for (std::size_t i = 0; i < inputs.size(); ++i)
            call.all_gather(outputs[i], inputs[i]);
    });
}

Backend::WorkPtr Backend::gather(TensorLists &outputs, Tensors &inputs, const c10d::GatherOptions &options) {
    const at::Tensor &input = single(inputs, "the input of a gather");
    const bool is_root = options.rootRank == getRank();
    TORCH_CHECK(is_root ? outputs.size() == 1 && outputs[0].size() == static_cast<std::size_t>(getSize()) : outputs.empty(),
                "pccl: pass one output tensor for each of the ", getSize(), " ranks at the root, and none elsewhere");
    return start(c10d::OpType::GATHER, "pccl:gather", inputs, is_root ? outputs.front() : Tensors{}, Waiting::of(options),
                 [=](Call &call) {
                     const at::Tensor from = call.source(input);
                     const Elements elements = movable(from);
                     TORCH_CHECK(!is_root || all_have(outputs.front(), input.numel()),
                                 "pccl: the outputs of a gather need the size of the input");
                     if (!call.group()) return copy_parts(from.clone().view({-1}), outputs.front());
                     const Listed to = is_root ? to_receive(call, outputs.front(), {from, input}) : Listed{};
                     const pcclPeerId_t root = call.group()->id_of(static_cast<int>(options.rootRank));
                     call.make<pcclGather, pcclGatherAsync>(
                         from, elements, count_of(from), pcclSum,
                         [&](auto function, const auto &descriptor, const auto &how, auto last) {
                             return function(call.read(from), to.buffer, to.parts.data(), to.parts.size(), &descriptor, &root,
                                             &how, call.group()->comm(), last);
                         });
                 });
}

Backend::WorkPtr Backend::scatter(Tensors &outputs, TensorLists &inputs, const c10d::ScatterOptions &options) {
    const at::Tensor &output = single(outputs, "the output of a scatter");
    const bool is_root = options.rootRank == getRank();
    TORCH_CHECK(is_root ? inputs.size() == 1 && inputs[0].size() == static_cast<std::size_t>(getSize()) : inputs.empty(),
                "pccl: pass one input tensor for each of the ", getSize(), " ranks at the root, and none elsewhere");
    return start(c10d::OpType::SCATTER, "pccl:scatter", is_root ? inputs.front() : outputs, outputs, Waiting::of(options),
                 [=](Call &call) {
                     TORCH_CHECK(!is_root || all_have(inputs.front(), output.numel()),
                                 "pccl: the inputs of a scatter need the size of the output");
                     const at::Tensor to = call.contiguous(output);
                     if (!call.group()) return Call::copy_here(to, flattened(inputs.front()));
                     const Elements elements = movable(to);
                     const Listed from = is_root ? to_send(call, inputs.front(), to, is_apart(to, inputs.front())) : Listed{};
                     const pcclPeerId_t root = call.group()->id_of(static_cast<int>(options.rootRank));
                     call.make<pcclScatter, pcclScatterAsync>(
                         to, elements, count_of(to), pcclSum,
                         [&](auto function, const auto &descriptor, const auto &how, auto last) {
                             return function(from.buffer, call.written(to), from.parts.data(), from.parts.size(), &descriptor,
                                             &root, &how, call.group()->comm(), last);
                         });
                 });
}

Backend::WorkPtr Backend::reduce_scatter(Tensors &outputs, TensorLists &inputs, const c10d::ReduceScatterOptions &options) {
    const at::Tensor &output = single(outputs, "the output of a reduce-scatter");
    TORCH_CHECK(inputs.size() == 1 && inputs[0].size() == static_cast<std::size_t>(getSize()),
                "pccl: pass one input tensor for each of the ", getSize(), " ranks");
    return start(
        c10d::OpType::REDUCE_SCATTER, "pccl:reduce_scatter", inputs.front(), outputs, Waiting::of(options), [=](Call &call) {
            const at::Tensor flat = flattened(inputs.front());
            if (all_have(inputs.front(), output.numel())) return call.reduce_scatter(output, flat, options.reduceOp);
            std::int64_t first = 0;  // parts of different sizes
            for (int rank = 0; rank < call.rank; ++rank)
                first += inputs[0][static_cast<std::size_t>(rank)].numel();
            TORCH_CHECK(inputs[0][static_cast<std::size_t>(call.rank)].numel() == output.numel(),
                        "pccl: the output of a reduce-scatter needs the size of this rank's input");
            call.all_reduce(flat, options.reduceOp);
            call.after([flat, output, first] { output.copy_(flat.narrow(0, first, output.numel()).view(output.sizes())); });
        });
}

Backend::WorkPtr Backend::_reduce_scatter_base(at::Tensor &output, at::Tensor &input, const c10d::ReduceScatterOptions &options) {
    return start(c10d::OpType::_REDUCE_SCATTER_BASE, "pccl:_reduce_scatter_base", {input}, {output}, Waiting::of(options),
                 [=](Call &call) { call.reduce_scatter(output, input, options.reduceOp); });
}

Backend::WorkPtr Backend::reduce_scatter_tensor_coalesced(Tensors &outputs, Tensors &inputs,
                                                          const c10d::ReduceScatterOptions &options) {
    TORCH_CHECK(outputs.size() == inputs.size(), "pccl: pass one output for each input");
    return start(c10d::OpType::COALESCED, "pccl:reduce_scatter", inputs, outputs, options.timeout, [=](Call &call) {
        call.separate(outputs, inputs);
        for (std::size_t i = 0; i < inputs.size(); ++i)
            call.reduce_scatter(outputs[i], inputs[i], options.reduceOp);
    });
}

namespace {

/// The number of elements for each rank: `splits` counts rows, and no splits are equal ones.
std::vector<std::size_t> counts_of(const at::Tensor &tensor, const std::vector<std::int64_t> &splits, int size,
                                   const char *which) {
    const std::int64_t rows = tensor.dim() > 0 ? tensor.size(0) : 1;
    const auto row = static_cast<std::size_t>(rows > 0 ? tensor.numel() / rows : 0);
    if (splits.empty()) {
        TORCH_CHECK(rows % size == 0, "pccl: the ", which, " has ", rows, " rows, which ", size,
                    " ranks cannot share equally. Pass split sizes");
        return std::vector<std::size_t>(static_cast<std::size_t>(size), static_cast<std::size_t>(rows / size) * row);
    }
    TORCH_CHECK(splits.size() == static_cast<std::size_t>(size), "pccl: pass one split size for each of the ", size, " ranks");
    std::vector<std::size_t> counts;
    std::int64_t sum = 0;
    for (const std::int64_t split : splits) {
        TORCH_CHECK(split >= 0, "pccl: a split size is negative");
        counts.push_back(static_cast<std::size_t>(split) * row);
        sum += split;
    }
    TORCH_CHECK(sum == rows, "pccl: the split sizes of the ", which, " add up to ", sum, ", not to its ", rows, " rows");
    return counts;
}

}  // namespace

Backend::WorkPtr Backend::alltoall_base(at::Tensor &output, at::Tensor &input, std::vector<std::int64_t> &output_splits,
                                        std::vector<std::int64_t> &input_splits, const c10d::AllToAllOptions &options) {
    return start(c10d::OpType::ALLTOALL_BASE, "pccl:all_to_all", {input}, {output}, Waiting::of(options), [=](Call &call) {
        TORCH_CHECK(output.scalar_type() == input.scalar_type(), "pccl: the output has ", output.scalar_type(), " and the input ",
                    input.scalar_type(), ". Give both the same type");
        const auto out = counts_of(output, output_splits, call.ranks, "output"),
                   in = counts_of(input, input_splits, call.ranks, "input");
        const at::Tensor to = call.contiguous(output);
        call.all_to_all(to, call.source(input, to), out, in);
    });
}

Backend::WorkPtr Backend::alltoall(Tensors &outputs, Tensors &inputs, const c10d::AllToAllOptions &options) {
    const auto size = static_cast<std::size_t>(getSize());
    TORCH_CHECK(outputs.size() == size && inputs.size() == size, "pccl: pass one input and one output for each of the ", size,
                " ranks");
    return start(c10d::OpType::ALLTOALL, "pccl:all_to_all", inputs, outputs, Waiting::of(options), [=](Call &call) {
        for (std::size_t i = 0; i < size; ++i) {
            TORCH_CHECK(outputs[i].scalar_type() == inputs[0].scalar_type() && inputs[i].scalar_type() == inputs[0].scalar_type(),
                        "pccl: give all tensors of an all-to-all the same type");
        }
        if (!call.group()) return copy_parts(flattened(inputs), outputs);
        const Listed from = to_send(call, inputs, inputs[0], true);
        const Listed to = to_receive(call, outputs, inputs);
        call.exchange(inputs[0], from.buffer, from.parts, to.buffer, to.parts);
    });
}

/// The library's errors name an all-reduce with these arguments a barrier.
Backend::WorkPtr Backend::barrier(const c10d::BarrierOptions &options) {
    return start(c10d::OpType::BARRIER, "pccl:barrier", {}, {}, Waiting::of(options),
                 [=](Call &call) { call.all_reduce(at::zeros({1}, at::kChar), c10d::ReduceOp::BXOR); });
}

}  // namespace pccl_torch
