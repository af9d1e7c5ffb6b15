// See job_master.h.
#include "api/job_master.h"

#include <string>
#include <thread>

#include "peer/link/options.h"
#include "system/descriptors.h"
#include "system/local_socket.h"

namespace pccl::api {
namespace {

/// A master whose job continues keeps its port, so the wait for it ends after this many intervals.
constexpr int kIntervalsToWait = 40;

std::string name_of_requests(std::uint16_t port) { return "pccl-job-master-" + std::to_string(port); }

pcclResult_t create_on(std::uint16_t port, pcclMasterInstance_t **out) {
    const std::string address = ":" + std::to_string(port);
    pcclMasterConfig_t config;
    static_cast<void>(pcclMasterConfigInit(&config));
    config.relay = 1;
    config.listen_address = address.c_str();
    return pcclCreateMasterWithConfig(&config, out);
}

}  // namespace

pcclResult_t create_master_of_job(pcclMasterInstance_t **out) {
    // The peers take their ports from the other end of this range.
    const peer::Options peers;
    pcclResult_t result = pcclMasterConnectionFailed;
    for (auto port = peers.port_last; port >= peers.port_first && result == pcclMasterConnectionFailed; --port) {
        result = create_on(port, out);
        if (result != pcclMasterConnectionFailed) break;
        const Fd request = connect_locally(name_of_requests(port));
        for (int waits = 0; request && waits < kIntervalsToWait && result == pcclMasterConnectionFailed; ++waits) {
            std::this_thread::sleep_for(PortRequests::kInterval);
            result = create_on(port, out);
        }
    }
    return result;
}

PortRequests::PortRequests(std::uint16_t port) : port_(port) {}

bool PortRequests::take() {
    // A master that has given this port up has the name for a moment longer.
    if (!listener_) listener_ = listen_locally(name_of_requests(port_));
    const Fd request = listener_ ? accept_stream(listener_.get()) : Fd();
    return request && process_of_same_user(request.get());
}

}  // namespace pccl::api
