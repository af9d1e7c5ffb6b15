// See train/run/point_to_point.h.
#include "train/run/point_to_point.h"

#include "api/trainer_calls.h"
#include "train/run/collectives.h"

namespace pccl::train {
namespace {

class CommunicatorPointToPoint final : public PointToPoint {
public:
    explicit CommunicatorPointToPoint(pcclComm_t *comm) : comm_(comm) {}

    Status set_graph(const pcclGraphOptions_t &graph) override {
        return status_of(pcclSetNeighbourGraph(comm_, &graph), "pcclSetNeighbourGraph");
    }

    Status neighbours(std::vector<pcclPeerId_t> &out, std::uint64_t &epoch) override {
        return list(pcclGetNeighbours, "pcclGetNeighbours", out, epoch);
    }

    Status members(std::vector<pcclPeerId_t> &out) override {
        std::uint64_t epoch = 0;
        return list(pcclGetMembers, "pcclGetMembers", out, epoch);
    }

    Status post(const pcclPeerId_t &to, std::uint64_t tag, const void *data, std::size_t bytes, std::uint32_t timeout_ms,
                std::uint64_t &number) override {
        pcclPostOp_t post{};
        const auto outcome = status_of(pcclPost(comm_, &to, tag, data, bytes, timeout_ms, &post), "pcclPost");
        number = post.number;
        return outcome;
    }

    Status await_post(std::uint64_t number, std::uint32_t timeout_ms) override {
        const pcclPostOp_t post{comm_, number};
        return status_of(pcclAwaitPost(&post, timeout_ms), "pcclAwaitPost");
    }

    Status receive(std::uint64_t tag, void *buffer, std::size_t capacity, std::uint32_t timeout_ms,
                   pcclMessageInfo_t &info) override {
        return status_of(pcclReceive(comm_, tag, buffer, capacity, timeout_ms, &info), "pcclReceive");
    }

    Status take(std::uint64_t tag, std::uint32_t timeout_ms, std::shared_ptr<std::byte[]> &data,
                pcclMessageInfo_t &info) override {
        return status_of(api::take_message(comm_, tag, timeout_ms, data, info), "pcclReceive");
    }

    Status limit_mailbox(std::uint64_t bytes, std::uint32_t messages) override {
        return status_of(pcclSetMailbox(comm_, bytes, messages), "pcclSetMailbox");
    }

private:
    template <class Get> Status list(Get get, const char *name, std::vector<pcclPeerId_t> &out, std::uint64_t &epoch) {
        for (std::size_t room = 16;;) {
            out.resize(room);
            std::size_t count = 0;
            PCCL_TRY(status_of(get(comm_, out.data(), room, &count, &epoch), name));
            if (count <= room) {
                out.resize(count);
                return {};
            }
            room = count;
        }
    }

    pcclComm_t *comm_;
};

}  // namespace

Status PointToPoint::take(std::uint64_t tag, std::uint32_t timeout_ms, std::shared_ptr<std::byte[]> &data,
                          pcclMessageInfo_t &info) {
    Status outcome = receive(tag, nullptr, 0, timeout_ms, info);
    if (outcome.code() != pcclInvalidArgument) return outcome;
    data.reset(new std::byte[info.bytes]);
    return receive(tag, data.get(), info.bytes, 0, info);
}

std::uint64_t number_of(const pcclPeerId_t &rank) {
    std::uint64_t number = 0;
    for (std::size_t i = 8; i < sizeof rank.data; ++i)
        number = number << 8U | rank.data[i];
    return number;
}

std::unique_ptr<PointToPoint> point_to_point_of(pcclComm_t *comm) { return std::make_unique<CommunicatorPointToPoint>(comm); }

}  // namespace pccl::train
