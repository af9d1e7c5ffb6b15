// One call of a collective, while it is launched: checks and prepares tensors, and starts the library's operations. The launch
// of a held call (work.h) can outlive the backend, so it owns its arguments.
#pragma once

#include "backend.h"
#include "elements.h"

namespace pccl_torch {

inline std::size_t count_of(const at::Tensor &tensor) { return static_cast<std::size_t>(tensor.numel()); }

inline const at::Tensor &single(const std::vector<at::Tensor> &tensors, const char *what) {
    TORCH_CHECK(tensors.size() == 1, "pccl: pass one tensor as ", what, ", not ", tensors.size());
    return tensors.front();
}

/// The name of the function in torch.distributed, for that of a call in the profiler.
inline std::string name_in_python(std::string_view name) {
    if (name == "_all_gather_base") return "all_gather_into_tensor";
    if (name == "_reduce_scatter_base") return "reduce_scatter_tensor";
    return std::string(name == "recvAnySource" ? "recv" : name == "sparse_all_reduce" ? "all_reduce" : name);
}

struct Backend::Call {
    Operation &operation;
    int rank, ranks;
    Quantization quantization;
    bool staged = false;  ///< all results pass through copies

    const std::shared_ptr<Group> &group() const { return operation.group; }
    std::size_t size() const { return static_cast<std::size_t>(ranks); }

    /// `make(function, descriptor, options, last)` calls one of the library's two functions for `count` elements of a tensor like
    /// this one. `last` is that function's last argument. `may_round`: the group's quantization applies to such a call.
    template <auto Blocking, auto Async, class Make>
    void make(const at::Tensor &like, Elements elements, std::size_t count, pcclRedOp_t op, Make make, bool may_round = false) {
        pcclReduceDescriptor_t descriptor{};
        descriptor.count = count * elements.each;
        descriptor.op = op;
        descriptor.tag = group()->next_tag();
        descriptor.src_descriptor.datatype = elements.type;
        pcclReduceOptions_t options;
        (void)pcclReduceOptionsInit(&options);
        options.membership = group()->membership();
        options.stream = stream_of(like);  // not `stream_ordered`: the program may wait on another stream
        if (may_round && like.is_floating_point() && (op == pcclSum || op == pcclAvg) && count >= quantization.least_elements) {
            descriptor.quantization_options = quantization.format;
            options.quantization_block = quantization.block;
            options.quantization_scale = quantization.scale;
        }
        if (operation.blocks && like.is_cpu()) {  // This thread moves the bytes, and wakes no other one.
            const Deadline deadline(operation.timeout);
            return group()->blocking(operation.name, deadline, [&] { return make(Blocking, descriptor, options, nullptr); });
        }
        pcclAsyncReduceOp_t handle{};
        group()->check(make(Async, descriptor, options, &handle), operation.name);
        operation.waits.push_back([group = group().get(), handle, name = operation.name](const Deadline &deadline) {
            group->blocking(name, deadline, [&] { return pcclAwaitAsyncReduce(&handle, nullptr); });
            return true;
        });
    }

    /// Makes an empty gather in place of a call without elements, because the library accepts a count of 0 there. If another
    /// rank passes elements, the calls differ and fail.
    void compare_empty() {
        if (!group()) return;
        const at::Tensor none = at::empty({0}, at::TensorOptions(at::kByte).device(at::kCPU));
        const auto empty_parts = equal_parts(0, 1);
        make<pcclGather, pcclGatherAsync>(none, movable(none), 0, pcclSum,
                                          [&](auto function, const auto &descriptor, const auto &options, auto last) {
                                              return function(nullptr, nullptr, empty_parts.data(), empty_parts.size(),
                                                              &descriptor, &group()->id_of(0), &options, group()->comm(), last);
                                          });
    }

    /// This rank's shard of `count` elements. After a loss, pcclGetEqualShard would report that the count is not divisible.
    pcclShard_t shard(std::size_t count) const {
        const auto own = static_cast<std::uint32_t>(rank);
        return {own * (count / size()), count / size(), group()->membership(), static_cast<std::uint32_t>(size()), own};
    }

    void keep(const at::Tensor &tensor) { operation.tensors.push_back(tensor); }
    void after(std::function<void()> next) {
        operation.after = [before = std::move(operation.after), next = std::move(next)] {
            if (before) before();
            next();
        };
    }

    /// The addresses that the library gets: of a contiguous tensor, or of a copy in host memory if it cannot access the device.
    void *read(const at::Tensor &tensor) {
        if (is_accessible(tensor)) return tensor.data_ptr();
        keep(tensor.detach().cpu());
        return operation.tensors.back().data_ptr();
    }
    void *written(const at::Tensor &tensor) {
        void *const address = read(tensor);
        if (is_accessible(tensor)) return address;
        operation.after = [to = tensor.variable_data(), copy = operation.tensors.back(), later = std::move(operation.after)] {
            to.copy_(copy);
            if (later) later();
        };
        return address;
    }

    /// The tensor, or a contiguous copy that is copied back afterwards.
    at::Tensor contiguous(const at::Tensor &tensor) {
        const at::Tensor to = staged ? plain(tensor).clone() : plain(tensor);
        keep(to);
        if (!to.is_same(tensor)) after([tensor, to] { tensor.copy_(to); });
        return to;
    }
    /// Room for all elements of the tensor, which is written only if the call succeeds.
    at::Tensor apart(const at::Tensor &tensor) {
        const at::Tensor to = at::empty(tensor.sizes(), tensor.options());
        keep(to);
        after([tensor, to] { tensor.copy_(to); });
        return to;
    }
    /// The elements of a tensor that is only read.
    at::Tensor source(const at::Tensor &tensor) {
        keep(plain(tensor));
        return operation.tensors.back();
    }
    /// As source(), but a copy if the elements overlap `to`. `in_place`: the distance in bytes from `to` that the library allows.
    at::Tensor source(const at::Tensor &tensor, const at::Tensor &to, std::optional<std::size_t> in_place = {}) {
        const at::Tensor from = source(tensor);
        const Span in(from), out(to);
        return in.overlaps(out) && in.begin - out.begin != in_place ? source(from.clone()) : from;
    }
    /// For the pairs of a coalesced call, which run at the same time: no pair may write memory that another one uses.
    void separate(const Tensors &outputs, const Tensors &inputs) {
        const std::vector<Span> writes(outputs.begin(), outputs.end()), reads(inputs.begin(), inputs.end());
        for (std::size_t i = 0; i < writes.size(); ++i) {
            for (std::size_t j = 0; j < writes.size(); ++j)
                staged |= i != j && (writes[i].overlaps(writes[j]) || writes[i].overlaps(reads[j]));
        }
    }

    void all_reduce(const at::Tensor &tensor, const c10d::ReduceOp &op) {
        const Combination how = combination(tensor, op);
        if (!group()) return scale(tensor, op);
        if (tensor.numel() == 0) return compare_empty();
        const at::Tensor to = contiguous(tensor);
        const auto factor = factor_of(op);
        const at::Tensor from = factor ? to * *factor : to;
        keep(from);
        make<pcclAllReduceWithOptions, pcclAllReduceAsyncWithOptions>(
            to, how.elements, count_of(to), how.op,
            [&](auto function, const auto &descriptor, const auto &options, auto last) {
                return function(read(from), written(to), &descriptor, &options, group()->comm(), last);
            },
            true);
    }
    /// In a group of one.
    static void scale(const at::Tensor &tensor, const c10d::ReduceOp &op) {
        if (const auto factor = factor_of(op)) tensor.mul_(*factor);
    }

    /// `output` has one part like `input` for each rank.
    void all_gather(const at::Tensor &output, const at::Tensor &input) {
        TORCH_CHECK(output.scalar_type() == input.scalar_type(), "pccl: the output has ", output.scalar_type(), " and the input ",
                    input.scalar_type(), ". Give both the same type");
        TORCH_CHECK(count_of(output) == count_of(input) * size(), "pccl: the output has ", output.numel(), " elements. It needs ",
                    size(), " times the ", input.numel(), " of the input");
        if (input.numel() == 0) return compare_empty();
        const at::Tensor to = contiguous(output), from = source(input, to, static_cast<std::size_t>(rank) * input.nbytes());
        if (!group()) return copy_here(to, from);
        const Elements elements = movable(from);
        const pcclShard_t part = shard(count_of(to) * elements.each);
        make<pcclAllGather, pcclAllGatherAsync>(
            to, elements, count_of(to), pcclSum, [&](auto function, const auto &descriptor, const auto &options, auto last) {
                return function(read(from), written(to), &descriptor, &part, &options, group()->comm(), last);
            });
    }

    /// `input` has one part like `output` for each rank.
    void reduce_scatter(const at::Tensor &output, const at::Tensor &input, const c10d::ReduceOp &op) {
        TORCH_CHECK(output.scalar_type() == input.scalar_type(), "pccl: the output has ", output.scalar_type(), " and the input ",
                    input.scalar_type(), ". Give both the same type");
        TORCH_CHECK(count_of(input) == count_of(output) * size(), "pccl: the input has ", input.numel(), " elements. It needs ",
                    size(), " times the ", output.numel(), " of the output");
        const Combination how = combination(input, op);
        if (output.numel() == 0) return compare_empty();
        const auto factor = factor_of(op);
        const at::Tensor to = contiguous(output);
        const at::Tensor from = source(factor ? input * *factor : input, to, -static_cast<std::size_t>(rank) * output.nbytes());
        if (!group()) return copy_here(to, from);
        const pcclShard_t part = shard(count_of(from) * how.elements.each);
        make<pcclReduceScatter, pcclReduceScatterAsync>(
            to, how.elements, count_of(from), how.op,
            [&](auto function, const auto &descriptor, const auto &options, auto last) {
                return function(read(from), written(to), &descriptor, &part, &options, group()->comm(), last);
            },
            true);
    }

    static void copy_here(const at::Tensor &to, const at::Tensor &from) {
        if (to.data_ptr() != from.data_ptr()) to.view({-1}).copy_(from.view({-1}));
    }

    /// Consecutive parts with these numbers of elements, by rank.
    std::vector<pcclPart_t> parts(const std::vector<std::size_t> &counts, std::size_t each) const {
        std::vector<pcclPart_t> parts;
        std::size_t first = 0;
        for (std::size_t peer = 0; peer < counts.size(); ++peer) {
            parts.push_back({group()->id_of(static_cast<int>(peer)), first * each, counts[peer] * each});
            first += counts[peer];
        }
        return parts;
    }
    std::vector<pcclPart_t> equal_parts(std::size_t count, std::size_t each) const {
        return parts(std::vector<std::size_t>(size(), count), each);
    }

    void all_to_all(const at::Tensor &output, const at::Tensor &input, const std::vector<std::size_t> &out_counts,
                    const std::vector<std::size_t> &in_counts) {
        if (!group()) return copy_here(output, input);
        const std::size_t each = movable(input).each;
        move_parts(output, input, parts(out_counts, each), parts(in_counts, each));
    }
    /// As all_gather, for inputs whose numbers of elements differ: `counts`, by rank.
    void all_gather_uneven(const at::Tensor &output, const at::Tensor &input, const std::vector<std::size_t> &counts) {
        if (!group()) return copy_here(output, input);
        const std::size_t each = movable(input).each;
        auto sends = equal_parts(count_of(input), each);
        for (pcclPart_t &send : sends)
            send.first = 0;  // every rank gets the same elements
        move_parts(output, input, parts(counts, each), sends);
    }

    /// `like` has the type and the device of both buffers.
    void exchange(const at::Tensor &like, const void *from, const std::vector<pcclPart_t> &sends, void *to,
                  const std::vector<pcclPart_t> &receives) {
        make<pcclAllToAll, pcclAllToAllAsync>(like, movable(like), 1, pcclSum,
                                              [&](auto function, const auto &descriptor, const auto &options, auto last) {
                                                  return function(from, to, sends.data(), receives.data(), sends.size(),
                                                                  &descriptor, &options, group()->comm(), last);
                                              });
    }

private:
    void move_parts(const at::Tensor &output, const at::Tensor &input, const std::vector<pcclPart_t> &receives,
                    const std::vector<pcclPart_t> &sends) {
        keep(output);
        keep(input);
        exchange(input, read(input), sends, written(output), receives);
    }
};

template <class Launch>
Backend::WorkPtr Backend::start(c10d::OpType type, const char *title, const Tensors &inputs, const Tensors &outputs,
                                Waiting waiting, Launch launch) {
    TORCH_CHECK(finisher_, "pccl: the process group was destroyed. Create another one");
    TORCH_CHECK(!options_->deferred, "pccl: the process group has no members yet. Call reconfigure() first");
    if (group_) group_->check_whole();
    for (const Tensors *tensors : {&inputs, &outputs})  // before any lock is held
        std::ranges::for_each(*tensors, is_accessible);
    auto operation = std::make_shared<Operation>();
    operation->group = group_;
    operation->name = name_in_python(title + sizeof "pccl:" - 1);
    operation->timeout = limit(waiting.timeout);
    operation->blocks = waiting.blocks;
    operation->message = type == c10d::OpType::SEND || type == c10d::OpType::RECV || type == c10d::OpType::RECVANYSOURCE;
    operation->barrier = type == c10d::OpType::BARRIER;
    operation->sequence = operation->message ? sequence_.load() : ++sequence_;
    operation->use(inputs, outputs);
    operation->launch = [call = Call{*operation, getRank(), getSize(), options_->quantization},
                         launch = std::move(launch)]() mutable { launch(call); };
    auto work = c10::make_intrusive<Work>(operation, finisher_, getRank(), type, title, inputs, operation->sequence);
    if (operation->message) {
        operation->start();
    } else if (operation->order = order_; !order_->submit(operation)) {
        operation->queued = true;
        finisher_->add(operation);
        return work;
    }
    if (operation->launch_failure()) {
        if (operation->claim()) (void)operation->finish(Deadline(operation->timeout));  // calls that were launched before
        std::rethrow_exception(operation->launch_failure());
    }
    return work;
}

}  // namespace pccl_torch
