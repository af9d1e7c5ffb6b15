// Lets an operation on a device's buffers run on copies of them in pinned host memory, as fast as one on the host's buffers.
//
// One copy fetches the input before the operation is posted, and one stores the result after the commit. So the device runs no
// kernel, needs no memory, and keeps its input unchanged after any failure. The bus is several times faster than a network, and
// the copies of one operation overlap the frames of others. Threads: as DeviceCall.
#pragma once

#include <memory>

#include "peer/ops/device_call.h"

namespace pccl::peer {

class HostMirror final : public DeviceCall {
public:
    /// Points `send` and `recv` of the request at the copies. Null: the operation needs steps on chunks, or the copies do not fit
    /// into the pinned memory. The request is unchanged then.
    static std::shared_ptr<HostMirror> make(const std::shared_ptr<DeviceQueues> &queues,
                                            const std::shared_ptr<device::Queue> &queue, ReduceRequest &request);

    void commit() override;

private:
    HostMirror(std::shared_ptr<DeviceQueues> queues, std::shared_ptr<device::Queue> queue, ReduceRequest &request)
        : DeviceCall(std::move(queues), std::move(queue), request.use), request_(request) {}

    bool fetch() override;
    Result<std::size_t> first_not_finite(const ReduceRequest &request) override;

    /// It owns this object.
    ReduceRequest &request_;
    /// The request only reads this copy of the input.
    std::byte *input_ = nullptr;
};

}  // namespace pccl::peer
