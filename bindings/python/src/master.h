// pcclMasterInstance_t for Python.
#pragma once

#include <atomic>
#include <cstdint>
#include <string>
#include <thread>

#include "runtime.h"

namespace pccl::tools {
class StatusService;
}

namespace pccl_python {

class Master final : public Resource {
public:
    explicit Master(const pcclMasterConfig_t &config);
    ~Master() override;

    void run();
    /// Does nothing if it has ended.
    void interrupt();
    bool ended() const { return ended_ || closed(); }
    int port() const;
    std::string join_string() const;
    std::string status(int part, std::uint64_t after);
    void command(int action, std::uint64_t value);
    /// Serves the status page at this address of the loopback interface until the master is closed, and returns its URL. The
    /// caller must call it at most once.
    std::string serve_status(const std::string &address);
    void reload_certificates();

private:
    const char *kind() const override { return "master"; }
    nb::object self() override { return nb::find(*this); }
    void release() override;

    pcclMasterInstance_t *master_ = nullptr;
    std::thread *watcher_ = nullptr;  ///< waits for the master's end. Not ended in a fork, which has no such thread
    /// Only release() deletes the service, because a fork lacks the threads that its destructor waits for.
    pccl::tools::StatusService *status_service_ = nullptr;
    std::atomic<bool> ended_{false};
};

void bind_master(nb::module_ &module);

}  // namespace pccl_python
