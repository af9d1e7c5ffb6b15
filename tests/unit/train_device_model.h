// A model on the simulated device, and collectives that accept its memory.
#pragma once

#include <cstdlib>
#include <list>

#include "device/copy.h"
#include "device/simulated/simulated_device.h"
#include "train/simd/vector.h"
#include "unit/train_fake_mail.h"
#include "unit/train_local_training.h"

namespace pccl::train {

[[maybe_unused]] inline const int kSimulated = setenv("PCCL_CUDA_LIBRARY", PCCL_SIMULATED_DEVICE, 0);

enum class Where { host, parameters, everything };

/// Collectives over host memory, for operations on a device: copies the buffers to the host and the results back.
class OverHost final : public Collectives {
public:
    explicit OverHost(std::unique_ptr<Collectives> inner) : inner_(std::move(inner)) {}

    bool connected() override { return inner_->connected(); }
    std::uint32_t world() override { return inner_->world(); }
    std::uint64_t self() override { return inner_->self(); }
    Status connect() override { return inner_->connect(); }
    Status are_peers_pending(bool &pending) override { return inner_->are_peers_pending(pending); }
    Status update_topology() override { return inner_->update_topology(); }
    Status optimize_topology() override { return inner_->optimize_topology(); }
    Status shard(std::size_t count, pcclShard_t &shard) override { return inner_->shard(count, shard); }
    void abort() override { inner_->abort(); }
    void finished(LoopEnd how, const RunRecord &record, bool is_unsaved) override { inner_->finished(how, record, is_unsaved); }
    RunNews last_news() override { return inner_->last_news(); }
    PointToPoint *point_to_point() override { return inner_->point_to_point(); }

    Status synchronize(pcclSharedState_t &state, pcclSharedStateSyncStrategy_t strategy, pcclSharedStateSyncInfo_t &info,
                       api::TrainerSync &trainer) override {
        std::vector<pcclTensorInfo_t> infos(state.infos, state.infos + state.count);
        std::list<Bytes> copies;
        for (pcclTensorInfo_t &t : infos) {
            if (device::place_of(t.data).host()) continue;
            copies.emplace_back(t.count * size_of(t.datatype));
            PCCL_TRY(device::copy_now(copies.back().data(), t.data, copies.back().size()));
            t.data = copies.back().data();
        }
        pcclSharedState_t on_host{state.revision, state.count, infos.data()};
        Status outcome = inner_->synchronize(on_host, strategy, info, trainer);
        for (std::size_t i = 0; i < state.count; ++i)
            if (infos[i].data != state.infos[i].data)
                PCCL_TRY(device::copy_now(state.infos[i].data, infos[i].data, infos[i].count * size_of(infos[i].datatype)));
        state.revision = on_host.revision;
        return outcome;
    }

    Status launch(const CollectiveOp &reduce) override {
        if (device::place_of(reduce.send).host()) return inner_->launch(reduce);
        const std::size_t bytes = reduce.descriptor.count * size_of(reduce.descriptor.src_descriptor.datatype);
        const std::lock_guard lock(mutex_);
        Staged &staged = staged_[reduce.descriptor.tag];
        staged = {reduce.recv, reduce.residual, Bytes(bytes), Bytes(bytes)};
        PCCL_TRY(device::copy_now(staged.send.data(), reduce.send, bytes));
        CollectiveOp on_host = reduce;
        on_host.send = staged.send.data();
        on_host.recv = staged.recv.data();
        if (reduce.sparse) on_host.residual = reinterpret_cast<float *>(staged.send.data());
        return inner_->launch(on_host);
    }
    Status await(std::uint64_t tag, ReduceReport &report) override {
        Status outcome = inner_->await(tag, report);
        const std::lock_guard lock(mutex_);
        const auto found = staged_.find(tag);
        if (found == staged_.end()) return outcome;
        const Staged &staged = found->second;
        if (outcome) outcome = device::copy_now(staged.to, staged.recv.data(), staged.recv.size());
        if (outcome && staged.residual) outcome = device::copy_now(staged.residual, staged.send.data(), staged.send.size());
        staged_.erase(found);
        return outcome;
    }

private:
    struct Staged {
        void *to, *residual;
        Bytes send, recv;
    };
    std::unique_ptr<Collectives> inner_;
    std::mutex mutex_;
    std::map<std::uint64_t, Staged> staged_;
};

/// The parameters of a peer, which the inner optimizer changes on the host.
class DeviceModel {
public:
    DeviceModel(const std::vector<std::size_t> &counts, pcclDataType_t type, bool on_device) : type_(type) {
        std::size_t at = 0;
        for (const std::size_t count : counts) {
            Values values(count);
            for (float &value : values)
                value = 0.5F + 0.125F * static_cast<float>(at++ % 11);
            Tensor &tensor = tensors_.emplace_back();
            tensor.raw.resize(count * parameter_bytes(type));
            store(type, values.data(), tensor.raw.data(), count);
            tensor.on_device = on_device ? pccl_sim_allocate(0, tensor.raw.size()) : nullptr;
            tensor.count = count;
        }
        upload();
    }
    ~DeviceModel() {
        for (Tensor &tensor : tensors_)
            pccl_sim_free(tensor.on_device);
    }
    DeviceModel(const DeviceModel &) = delete;
    DeviceModel &operator=(const DeviceModel &) = delete;

    std::vector<Parameter> parameters() {
        std::vector<Parameter> out;
        for (Tensor &tensor : tensors_) {
            void *const data = tensor.on_device ? tensor.on_device : tensor.raw.data();
            out.push_back({"p" + std::to_string(out.size()), data, tensor.count, type_, device::place_of(data)});
        }
        return out;
    }
    /// An inner step of peer `id`.
    void descend(int id) {
        for (Tensor &tensor : tensors_) {
            Values values(tensor.count);
            load(type_, tensor.raw.data(), values.data(), tensor.count);
            train::descend(values, id, 0);
            store(type_, values.data(), tensor.raw.data(), tensor.count);
        }
        upload();
    }
    /// Makes an element of the first tensor infinite.
    void spoil(std::size_t element) {
        const float infinity = std::numeric_limits<float>::infinity();
        store(type_, &infinity, tensors_.front().raw.data() + element * parameter_bytes(type_), 1);
        upload();
    }
    void upload() {
        for (Tensor &tensor : tensors_) {
            if (tensor.on_device) {
                EXPECT_EQ(pccl_sim_write(tensor.on_device, tensor.raw.data(), tensor.raw.size()), 0);
            }
        }
    }
    void download() {
        for (Tensor &tensor : tensors_) {
            if (tensor.on_device) {
                EXPECT_EQ(pccl_sim_read(tensor.raw.data(), tensor.on_device, tensor.raw.size()), 0);
            }
        }
    }
    Bytes bytes() const {
        Bytes all;
        for (const Tensor &tensor : tensors_)
            all.insert(all.end(), tensor.raw.begin(), tensor.raw.end());
        return all;
    }

private:
    struct Tensor {
        Bytes raw;
        void *on_device = nullptr;
        std::size_t count = 0;
    };
    std::list<Tensor> tensors_;
    pcclDataType_t type_;
};

}  // namespace pccl::train
