#include "master.h"

#include <nanobind/stl/optional.h>
#include <nanobind/stl/string.h>

#include <chrono>
#include <condition_variable>
#include <deque>
#include <memory>
#include <mutex>

#include "base/threads.h"
#include "status/service.h"

namespace pccl_python {

namespace {

/// A master that is being created, shared with the thread that makes it. Resolving the name in its listen
/// address can take long.
struct Making {
    pcclMasterConfig_t config;
    std::deque<std::string> texts;  ///< of `config`

    std::mutex mutex;
    std::condition_variable ended;
    bool done = false, given_up = false;
    pcclMasterInstance_t *master = nullptr;
    pcclResult_t result = pcclSuccess;
    std::string why;

    explicit Making(const pcclMasterConfig_t &wanted) : config(wanted) {
        for (const char **text : {&config.listen_address, &config.journal, &config.advertise_address, &config.certificate_file,
                                  &config.key_file, &config.client_authority_file}) {
            if (*text) *text = texts.emplace_back(*text).c_str();
        }
    }
    void make() {
        pcclMasterInstance_t *made = nullptr;
        const pcclResult_t outcome = pcclCreateMasterWithConfig(&config, &made);
        const std::lock_guard lock(mutex);
        if (given_up && outcome == pcclSuccess) (void)pcclDestroyMaster(made);
        master = made;
        result = outcome;
        if (outcome != pcclSuccess) why = pcclGetLastError();
        done = true;
        ended.notify_all();
    }
    /// Waits 20 ms at most. True: the creation has succeeded or failed.
    bool wait() {
        std::unique_lock lock(mutex);
        return ended.wait_for(lock, std::chrono::milliseconds(20), [this] { return done; });
    }
    void give_up() {
        const std::lock_guard lock(mutex);
        given_up = true;
        if (done && result == pcclSuccess) (void)pcclDestroyMaster(master);
    }
};

}  // namespace

/// Runs signal handlers while another thread creates the master. If a handler raises, that thread frees the master.
Master::Master(const pcclMasterConfig_t &config) {
    const auto making = std::make_shared<Making>(config);
    pccl::start_without_signals([making] { making->make(); }).detach();
    for (bool done = false; !done;) {
        {
            const nb::gil_scoped_release release;
            done = making->wait();
        }
        if (!done && PyErr_CheckSignals() != 0) {
            making->give_up();
            throw nb::python_error();
        }
    }
    if (making->result != pcclSuccess) raise(making->result, "pcclCreateMaster", making->why);
    master_ = making->master;
}

Master::~Master() { close(); }

void Master::run() {
    check_usable("pcclRunMaster");
    check(pcclRunMaster(master_), "pcclRunMaster");
    watcher_ = new std::thread(pccl::start_without_signals([this] {
        (void)pcclMasterAwaitTermination(master_);
        ended_ = true;
    }));
}

void Master::interrupt() {
    check_usable("pcclInterruptMaster");
    const pcclResult_t result = pcclInterruptMaster(master_);
    if (result == pcclSuccess) return;
    if (!watcher_) check(result, "pcclInterruptMaster");
}

std::string Master::join_string() const {
    check_usable("pcclMasterGetJoinString");
    std::size_t length = 0;
    check(pcclMasterGetJoinString(master_, nullptr, 0, &length), "pcclMasterGetJoinString");
    std::string join(length + 1, '\0');
    check(pcclMasterGetJoinString(master_, join.data(), join.size(), &length), "pcclMasterGetJoinString");
    join.resize(length);
    return join;
}

namespace {

/// For the functions that give text to a callback.
void keep(const char *data, std::size_t length, void *text) { static_cast<std::string *>(text)->assign(data, length); }

pcclCommConfig_t master_at(const std::optional<std::string> &address, const std::optional<std::string> &token_file) {
    pcclCommConfig_t config;
    (void)pcclCommConfigInit(&config);
    if (address) config.master_address = address->c_str();
    if (token_file) config.token_file = token_file->c_str();
    return config;
}

void command_run(const std::optional<std::string> &address, const std::optional<std::string> &token_file, int action,
                 std::uint64_t value) {
    const pcclCommConfig_t config = master_at(address, token_file);
    check_without_gil("pcclCommandRun", [&] { return pcclCommandRun(&config, static_cast<pcclRunAction_t>(action), value); });
}

void report_event(const std::optional<std::string> &address, const std::optional<std::string> &token_file,
                  const std::string &text) {
    const pcclCommConfig_t config = master_at(address, token_file);
    check_without_gil("pcclReportEvent", [&] { return pcclReportEvent(&config, text.c_str()); });
}

std::string read_status(const std::optional<std::string> &address, const std::optional<std::string> &token_file, int part,
                        std::uint64_t after) {
    const pcclCommConfig_t config = master_at(address, token_file);
    std::string text;
    check_without_gil("pcclReadStatus",
                      [&] { return pcclReadStatus(&config, static_cast<pcclStatusPart_t>(part), after, &keep, &text); });
    return text;
}

/// The page has no token, so it must not be reachable from other machines.
pccl::SocketAddress loopback_address(const std::string &address) {
    const auto parts = pccl::parse_host_port(address);
    if (parts && address.ends_with(":" + std::to_string(parts->port))) {
        const auto ip = pccl::parse_ip(parts->host == "localhost" ? "127.0.0.1" : parts->host);
        if (ip && ip->loopback()) return {*ip, parts->port};
    }
    throw nb::value_error(("invalid argument: http is '" + address +
                           "'. Pass an address of this machine, such as '127.0.0.1:48180'; port 0 takes any free port")
                              .c_str());
}

}  // namespace

std::string Master::status(int part, std::uint64_t after) {
    check_usable("pcclMasterGetStatus");
    const Use use(*this);
    std::string text;
    check_without_gil("pcclMasterGetStatus",
                      [&] { return pcclMasterGetStatus(master_, static_cast<pcclStatusPart_t>(part), after, &keep, &text); });
    return text;
}

void Master::command(int action, std::uint64_t value) {
    check_usable("pcclMasterCommandRun");
    const Use use(*this);
    check_without_gil("pcclMasterCommandRun",
                      [&] { return pcclMasterCommandRun(master_, nullptr, static_cast<pcclRunAction_t>(action), value); });
}

std::string Master::serve_status(const std::string &address) {
    check_usable("serve_status");
    const pccl::tools::StatusOptions options{loopback_address(address), "", "", ""};
    std::optional<pccl::Result<std::unique_ptr<pccl::tools::StatusService>>> started;
    pccl::sys::without_signals([&] { started = pccl::tools::StatusService::start(master_, options); });
    if (!*started) {
        PyErr_SetString(PyExc_OSError, started->error().what.c_str());
        throw nb::python_error();
    }
    status_service_ = (**started).release();
    return status_service_->url();
}

void Master::reload_certificates() {
    check_usable("pcclMasterReloadCertificates");
    check(pcclMasterReloadCertificates(master_), "pcclMasterReloadCertificates");
}

int Master::port() const {
    check_usable("pcclMasterGetPort");
    std::uint16_t port = 0;
    check(pcclMasterGetPort(master_, &port), "pcclMasterGetPort");
    return port;
}

void Master::release() {
    delete status_service_;
    if (watcher_) {
        (void)pcclInterruptMaster(master_);
        watcher_->join();
        delete watcher_;
    }
    (void)pcclDestroyMaster(master_);
}

namespace {

void milliseconds(std::uint32_t &field, std::optional<double> seconds, const char *name) {
    if (!seconds) return;
    if (!(*seconds >= 0 && *seconds < 4e6))
        throw nb::value_error(("invalid argument: " + std::string(name) + " is " + std::to_string(*seconds) +
                               " seconds, which is out of range. Pass a number from 0 to below 4e6")
                                  .c_str());
    field = static_cast<std::uint32_t>(*seconds * 1000);
}

void make_master(Master *self, const std::string &listen_address, const std::optional<std::string> &journal,
                 std::optional<double> heartbeat_timeout, std::optional<double> misuse_grace,
                 std::optional<double> recovery_window, std::optional<double> straggler_after,
                 std::optional<double> remove_stragglers_after, std::optional<std::uint32_t> max_connections,
                 const std::optional<std::string> &advertise_address, bool insecure,
                 const std::optional<std::string> &certificate_file, const std::optional<std::string> &key_file,
                 const std::optional<std::string> &client_authority_file, std::optional<double> certificate_lifetime,
                 bool end_when_empty, bool relay, std::uint32_t relay_mbit_per_s, bool refuse_slow_newcomers) {
    pcclMasterConfig_t config;
    (void)pcclMasterConfigInit(&config);
    config.listen_address = listen_address.c_str();
    const auto text = [](const std::optional<std::string> &value) { return value ? value->c_str() : nullptr; };
    config.journal = text(journal);
    config.advertise_address = text(advertise_address);
    config.insecure = insecure;
    config.end_when_empty = end_when_empty;
    config.relay = relay;
    config.relay_mbit_per_s = relay_mbit_per_s;
    config.refuse_slow_newcomers = refuse_slow_newcomers ? 1 : 0;
    config.certificate_file = text(certificate_file);
    config.key_file = text(key_file);
    config.client_authority_file = text(client_authority_file);
    milliseconds(config.certificate_lifetime_ms, certificate_lifetime, "certificate_lifetime");
    milliseconds(config.heartbeat_timeout_ms, heartbeat_timeout, "heartbeat_timeout");
    milliseconds(config.misuse_grace_ms, misuse_grace, "misuse_grace");
    milliseconds(config.recovery_window_ms, recovery_window, "recovery_window");
    milliseconds(config.straggler_after_ms, straggler_after, "straggler_after");
    milliseconds(config.remove_stragglers_after_ms, remove_stragglers_after, "remove_stragglers_after");
    if (max_connections) config.max_connections = *max_connections;
    new (self) Master(config);
}

}  // namespace

void bind_master(nb::module_ &module) {
    nb::class_<Master>(module, "Master")
        .def("__init__", &make_master, nb::arg("listen_address"), nb::arg("journal").none(), nb::arg("heartbeat_timeout").none(),
             nb::arg("misuse_grace").none(), nb::arg("recovery_window").none(), nb::arg("straggler_after").none(),
             nb::arg("remove_stragglers_after").none(), nb::arg("max_connections").none(), nb::arg("advertise_address").none(),
             nb::arg("insecure"), nb::arg("certificate_file").none(), nb::arg("key_file").none(),
             nb::arg("client_authority_file").none(), nb::arg("certificate_lifetime").none(), nb::arg("end_when_empty") = false,
             nb::arg("relay") = false, nb::arg("relay_mbit_per_s") = 0, nb::arg("refuse_slow_newcomers") = false)
        .def("run", &Master::run)
        .def("interrupt", &Master::interrupt)
        .def("close", &Master::close)
        .def_prop_ro("closed", &Master::closed)
        .def_prop_ro("ended", &Master::ended)
        .def_prop_ro("port", &Master::port)
        .def_prop_ro("join_string", &Master::join_string)
        .def("status", &Master::status, nb::arg("part"), nb::arg("after"))
        .def("command", &Master::command, nb::arg("action"), nb::arg("value"))
        .def("serve_status", &Master::serve_status, nb::arg("address"))
        .def("reload_certificates", &Master::reload_certificates);
    module.def("report_event", &report_event, nb::arg("address").none(), nb::arg("token_file").none(), nb::arg("text"));
    module.def("command_run", &command_run, nb::arg("address").none(), nb::arg("token_file").none(), nb::arg("action"),
               nb::arg("value"));
    module.def("read_status", &read_status, nb::arg("address").none(), nb::arg("token_file").none(), nb::arg("part"),
               nb::arg("after"));
}

}  // namespace pccl_python
