// The C interface of a master in this process: a server and the thread that runs it. None of these calls needs pcclInit, because
// version 1's master programs do not call it.
#include <condition_variable>
#include <cstdio>
#include <cstring>
#include <memory>
#include <mutex>
#include <optional>
#include <thread>

#include <pccl/extend.h>
#include <pccl/pccl.h>

#include "api/arguments.h"
#include "api/job_master.h"
#include "api/listen_address.h"
#include "api/security.h"
#include "api/state.h"
#include "api/structures.h"
#include "base/float_mode.h"
#include "base/log_receiver.h"
#include "base/threads.h"
#include "master/server.h"
#include "master/socket.h"
#include "peer/relay/relay_service.h"
#include "system/descriptors.h"
#include "system/process.h"

using namespace pccl;
using namespace pccl::api;

/// Phases: created -> running (pcclRunMaster) -> ended (its end was awaited). The mutex guards `phase` and `serving`. The calls
/// on the server without the mutex are thread-safe.
struct pcclMasterInstanceState_t {
    enum class Phase { created, running, ended };

    explicit pcclMasterInstanceState_t(std::unique_ptr<master::Server> bound) : server(std::move(bound)) {}

    /// Returns whether this process is a forked child of the one that created the master. The child has no server thread, and its
    /// sockets are closed.
    bool forked() const { return generation != fork_generation(); }

    const int generation = fork_generation();
    std::unique_ptr<master::Server> server;
    std::mutex mutex;
    std::condition_variable served;
    Phase phase = Phase::created;
    bool serving = false;
    std::thread thread;
};

namespace {

using Phase = pcclMasterInstanceState_t::Phase;
constexpr std::uint32_t kMinHeartbeatTimeoutMs = 100;

pcclResult_t null_argument(const char *call, const char *argument) {
    return fail(pcclInvalidArgument, std::string(call) + ": " + argument + " is NULL");
}

pcclResult_t fail_forked(const char *call) {
    return fail(pcclInvalidUsage,
                std::string(call) +
                    ": this master belongs to the parent of this forked process. Create another master in this process");
}

/// Starts the server thread with all signals blocked, so that the process's signals go to other threads.
std::thread start_thread(pcclMasterInstanceState_t &instance) {
    return start_without_signals([&instance] {
        const FloatMode mode;  // the thread has inherited its creator's mode
        instance.server->run();
        const std::lock_guard lock(instance.mutex);
        instance.serving = false;
        instance.served.notify_all();
    });
}

pcclResult_t create(master::ServerOptions options, pcclMasterInstance_t **out) {
    options.version = version_text();
    auto server = master::Server::create(options);
    if (!server) return fail(server.error());
    *out = new pcclMasterInstanceState_t(std::move(*server));
    return succeed();
}

/// The relay gets half of the descriptors at most, so that it cannot keep peers from the master.
void add_relay(std::uint32_t mbit_per_s, master::ServerOptions &options) {
    constexpr std::size_t kMostRelayed = 16384, kSpare = 32;
    const std::size_t half = std::max(master::raise_file_limit() / 2, 2 * kSpare) - kSpare;
    options.max_connections = std::min(options.max_connections, half);
    const std::shared_ptr relay = peer::RelayService::of_master({mbit_per_s, std::min(kMostRelayed, half)});
    options.relay = {[relay](Fd socket) { relay->take(std::move(socket)); },
                     [relay](const wire::ToPeer &message) { relay->order(message); }};
}

/// Returns the caller's configuration, or an error if a value is invalid.
Result<pcclMasterConfig_t> read_config(const pcclMasterConfig_t &config) {
    pcclMasterConfig_t read;
    if (const auto status = complete(config, read); !status) return status.error();
    if (!read.listen_address) return Error{pcclInvalidArgument, "pcclMasterConfig_t: listen_address is NULL"};
    if (read.heartbeat_timeout_ms < kMinHeartbeatTimeoutMs)
        return Error{pcclInvalidArgument, "pcclMasterConfig_t: heartbeat_timeout_ms is " +
                                              std::to_string(read.heartbeat_timeout_ms) + ". Use at least " +
                                              std::to_string(kMinHeartbeatTimeoutMs)};
    if (read.misuse_grace_ms == 0) return Error{pcclInvalidArgument, "pcclMasterConfig_t: misuse_grace_ms is 0. Use at least 1"};
    if (read.recovery_window_ms == 0)
        return Error{pcclInvalidArgument, "pcclMasterConfig_t: recovery_window_ms is 0. Use at least 1"};
    if (read.straggler_after_ms == 0)
        return Error{pcclInvalidArgument, "pcclMasterConfig_t: straggler_after_ms is 0. Use at least 1"};
    if (read.max_connections == 0) return Error{pcclInvalidArgument, "pcclMasterConfig_t: max_connections is 0. Use at least 1"};
    return read;
}

}  // namespace

pcclResult_t pcclCreateMaster(ccoip_socket_address_t listen_address, pcclMasterInstance_t **p_master_handle_out) {
    return guarded([&] {
        if (!p_master_handle_out) return null_argument("pcclCreateMaster", "p_master_handle_out");
        if (const int protocol = number(listen_address.inet.protocol); protocol != inetIPv4 && protocol != inetIPv6)
            return fail(pcclInvalidArgument,
                        "pcclCreateMaster: listen_address.inet.protocol is neither inetIPv4 nor inetIPv6. Set one of them");
        master::ServerOptions options;
        options.listen = from_c(listen_address);
        options.security.insecure = insecure_environment();
        return create(options, p_master_handle_out);
    });
}

pcclResult_t pcclCreateMasterWithConfig(const pcclMasterConfig_t *config, pcclMasterInstance_t **out) {
    return guarded([&] {
        if (!config) return null_argument("pcclCreateMasterWithConfig", "config");
        if (!out) return null_argument("pcclCreateMasterWithConfig", "out");
        const auto read = read_config(*config);
        if (!read) return fail(read.error());
        const auto listen = parse_listen_address(read->listen_address);
        if (!listen) return fail(listen.error());
        master::ServerOptions options;
        options.listen = *listen;
        options.both_families = names_no_host(read->listen_address);
        auto security = security_of(*read);
        if (!security) return fail(security.error());
        options.security = std::move(*security);
        if (read->advertise_address) {
            auto entries = parse_host_ports(read->advertise_address, 0);
            if (entries.back().text.empty()) entries.pop_back();
            for (auto &entry : entries) {
                if (!entry.address) return fail(entry.address.error());
                options.advertise.push_back(std::move(*entry.address));
            }
        }
        auto &protocol = options.protocol;
        protocol.heartbeat_timeout = std::chrono::milliseconds(read->heartbeat_timeout_ms);
        protocol.heartbeat_interval = std::min<Duration>(protocol.heartbeat_interval, protocol.heartbeat_timeout / 5);
        protocol.misuse_grace = std::chrono::milliseconds(read->misuse_grace_ms);
        protocol.recovery_window = std::chrono::milliseconds(read->recovery_window_ms);
        protocol.straggler_after = std::chrono::milliseconds(read->straggler_after_ms);
        protocol.remove_stragglers_after = std::chrono::milliseconds(read->remove_stragglers_after_ms);
        // Otherwise a straggler would be removed before the log names it.
        if (read->remove_stragglers_after_ms != 0)
            protocol.straggler_after = std::min(protocol.straggler_after, protocol.remove_stragglers_after);
        protocol.refuse_slow_newcomers = read->refuse_slow_newcomers != 0;
        options.max_connections = read->max_connections;
        options.protocol.ends_when_empty = read->end_when_empty;
        if (read->relay != 0) add_relay(read->relay_mbit_per_s, options);
        if (read->journal) options.journal = read->journal;
        if (read->journal_changed) {
            if (!read->journal)
                return fail(pcclInvalidArgument, "pcclMasterConfig_t: journal_changed needs a journal. Set `journal`");
            options.journal_changed = [changed = read->journal_changed, context = read->journal_context](
                                          const std::string &content) { changed(content.data(), content.size(), context); };
        }
        return create(options, out);
    });
}

pcclResult_t pcclMasterGetJoinString(const pcclMasterInstance_t *master_instance, char *buffer, size_t capacity,
                                     size_t *length_out) {
    return guarded([&] {
        if (!master_instance) return null_argument("pcclMasterGetJoinString", "master_instance");
        if (!length_out) return null_argument("pcclMasterGetJoinString", "length_out");
        const std::string &join = master_instance->server->join_string();
        *length_out = join.size();
        if (!buffer && capacity == 0) return succeed();
        if (!buffer) return null_argument("pcclMasterGetJoinString", "buffer");
        if (capacity <= join.size())
            return fail(pcclInvalidUsage, "pcclMasterGetJoinString: the buffer has " + std::to_string(capacity) +
                                              " bytes. Pass one of " + std::to_string(join.size() + 1));
        std::memcpy(buffer, join.c_str(), join.size() + 1);
        return succeed();
    });
}

pcclResult_t pcclMasterGetStatus(const pcclMasterInstance_t *master_instance, pcclStatusPart_t part, uint64_t after,
                                 void (*receive)(const char *text, size_t length, void *context), void *context) {
    return guarded([&] {
        if (!master_instance) return null_argument("pcclMasterGetStatus", "master_instance");
        if (!receive) return null_argument("pcclMasterGetStatus", "receive");
        if (master_instance->forked()) return fail_forked("pcclMasterGetStatus");
        if (const auto status = check_status_part(part); !status)
            return fail(status.error().code, "pcclMasterGetStatus: " + status.error().what);
        const auto text = master_instance->server->status({static_cast<wire::StatusPart>(part), after});
        if (!text) return fail(text.error().code, "pcclMasterGetStatus: " + text.error().what);
        receive(text->data(), text->size(), context);
        return succeed();
    });
}

pcclResult_t pcclMasterCommandRun(pcclMasterInstance_t *master_instance, const char *token, pcclRunAction_t action,
                                  uint64_t value) {
    return guarded([&] {
        if (!master_instance) return null_argument("pcclMasterCommandRun", "master_instance");
        if (master_instance->forked()) return fail_forked("pcclMasterCommandRun");
        Status done = check_action(action);
        if (done) {
            const auto given = token ? std::optional<std::string>(token) : std::nullopt;
            done = master_instance->server->command(given, {static_cast<wire::RunAction>(action), value});
        }
        return done ? succeed() : fail(done.error());
    });
}

pcclResult_t pcclMasterReloadCertificates(pcclMasterInstance_t *master_instance) {
    return guarded([&] {
        if (!master_instance) return null_argument("pcclMasterReloadCertificates", "master_instance");
        if (master_instance->forked()) return fail_forked("pcclMasterReloadCertificates");
        master_instance->server->reload_certificates();
        return succeed();
    });
}

pcclResult_t pcclMasterGetPort(const pcclMasterInstance_t *master_instance, uint16_t *port_out) {
    return guarded([&] {
        if (!master_instance) return null_argument("pcclMasterGetPort", "master_instance");
        if (!port_out) return null_argument("pcclMasterGetPort", "port_out");
        *port_out = master_instance->server->address().port;
        return succeed();
    });
}

pcclResult_t pcclRunMaster(pcclMasterInstance_t *master_instance) {
    return guarded([&] {
        if (!master_instance) return null_argument("pcclRunMaster", "master_instance");
        if (master_instance->forked()) return fail_forked("pcclRunMaster");
        const std::lock_guard lock(master_instance->mutex);
        if (master_instance->phase == Phase::running)
            return fail(pcclInvalidUsage, "pcclRunMaster: the master is already running");
        if (master_instance->phase == Phase::ended)
            return fail(pcclInvalidUsage, "pcclRunMaster: the master has ended. Create another one");
        log_in_background();
        master_instance->thread = start_thread(*master_instance);
        master_instance->phase = Phase::running;
        master_instance->serving = true;
        return succeed();
    });
}

pcclResult_t pcclInterruptMaster(pcclMasterInstance_t *master_instance) {
    return guarded([&] {
        if (!master_instance) return null_argument("pcclInterruptMaster", "master_instance");
        if (master_instance->forked()) return fail_forked("pcclInterruptMaster");
        const std::lock_guard lock(master_instance->mutex);
        if (master_instance->phase != Phase::running)
            return fail(pcclInvalidUsage, "pcclInterruptMaster: the master is not running");
        master_instance->server->interrupt();
        return succeed();
    });
}

pcclResult_t pcclMasterAwaitTermination(pcclMasterInstance_t *master_instance) {
    return guarded([&] {
        if (!master_instance) return null_argument("pcclMasterAwaitTermination", "master_instance");
        if (master_instance->forked()) return fail_forked("pcclMasterAwaitTermination");
        std::unique_lock lock(master_instance->mutex);
        if (master_instance->phase == Phase::created)
            return fail(pcclInvalidUsage, "pcclMasterAwaitTermination: the master was never started. Call pcclRunMaster first");
        master_instance->served.wait(lock, [&] { return !master_instance->serving; });
        master_instance->phase = Phase::ended;
        return succeed();
    });
}

pcclResult_t pcclDestroyMaster(pcclMasterInstance_t *master_instance) {
    return guarded([&] {
        if (!master_instance) return null_argument("pcclDestroyMaster", "master_instance");
        if (master_instance->forked()) return succeed();  // the memory is kept, because the thread exists only in the parent
        if (master_instance->thread.joinable()) {
            master_instance->server->interrupt();
            master_instance->thread.join();
        }
        delete master_instance;
        return succeed();
    });
}

pcclResult_t pcclServeProcessGroups() {
    return guarded([] {
        sys::ignore_signals_of_job();
        pcclMasterInstance_t *master = nullptr;
        pcclResult_t result = create_master_of_job(&master);
        if (result != pcclSuccess || (result = pcclRunMaster(master)) != pcclSuccess) return result;
        const std::uint16_t port = master->server->address().port;
        std::printf("%c%u %s\n", '\0', unsigned{port}, master->server->join_string().c_str());
        std::fflush(stdout);
        while (std::getchar() != EOF) {
        }
        sys::release_standard_error();
        master->server->report(protocol::LifeEvent::starter_ended);
        std::optional<PortRequests> requests(port);
        std::unique_lock lock(master->mutex);
        while (!master->served.wait_for(lock, PortRequests::kInterval, [&] { return !master->serving; })) {
            if (!master->server->has_port()) requests.reset();  // the next master of this port needs the name
            if (requests && requests->take()) master->server->report(protocol::LifeEvent::port_wanted);
        }
        lock.unlock();
        return pcclDestroyMaster(master);
    });
}
