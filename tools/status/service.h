// Serves the status page of pccl-master and of a master in a Python program, and the same facts for programs. It speaks HTTP in
// threads of its own.
//
// * GET /: the page, one file that loads nothing from elsewhere
// * GET /api/v1/status, /api/v1/events?after=N, /api/v1/samples: JSON. /api/v1/stream sends the status each second
// * POST /api/v1/command: changes the run, with a token of the role admin
// * GET /metrics: for Prometheus
// * GET /healthz: code 200, or 503 if the run is stalled
//
// Guarantee: clients cannot delay the master. They get a bounded number of threads and descriptors, and further connections wait
// in the system's queue. The master's thread makes one snapshot for all of them.
#pragma once

#include <atomic>
#include <condition_variable>
#include <memory>
#include <mutex>
#include <string>
#include <thread>

#include <pccl/master.h>

#include "base/address.h"
#include "base/result.h"
#include "base/time.h"
#include "tls/context.h"

namespace httplib {
class Server;
struct Request;
struct Response;
}  // namespace httplib

namespace pccl::tools {

struct StatusOptions {
    SocketAddress listen;
    std::string certificate, key;  ///< PEM files; "": plain HTTP
    std::string token;             ///< clients send it as a bearer token or as ?token=; "": none

    /// `listen` is reached from this machine only.
    bool local() const;
};

class StatusService {
public:
    /// `master` must outlive the service. Error: the address cannot be bound, or the certificate cannot be used.
    static Result<std::unique_ptr<StatusService>> start(pcclMasterInstance_t *master, const StatusOptions &options);
    /// After stop().
    ~StatusService();

    const std::string &url() const { return url_; }
    /// Reads the files of the certificate again. After an error, the last certificate stays.
    Status reload_certificate();
    /// Ends the service. False: a client still keeps a thread busy after `limit`. The process should then end without waiting.
    bool stop(Duration limit);

private:
    StatusService(pcclMasterInstance_t *master, StatusOptions options);
    void add_routes();
    bool may_ask(const httplib::Request &request) const;
    void stream(httplib::Response &response);
    void command(const httplib::Request &request, const std::string &text, httplib::Response &response);
    bool show_certificate(SSL *ssl);

    pcclMasterInstance_t *const master_;
    const StatusOptions options_;
    std::unique_ptr<httplib::Server> server_;
    std::string url_;
    std::atomic<int> streams_{0};
    std::atomic<bool> stopping_{false};
    std::mutex mutex_;
    std::condition_variable changed_;  ///< `stopping_` or `ended_`
    bool ended_ = false;
    std::optional<tls::Identity> renewed_;
    std::thread thread_;
};

}  // namespace pccl::tools
