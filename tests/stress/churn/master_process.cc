// See master_process.h.
#include "churn/master_process.h"

#include "common/handles.h"

#include <csignal>
#include <cstdio>
#include <stdexcept>
#include <unistd.h>

namespace pccl::churn {

MasterProcess::MasterProcess(const Options &options) : heartbeat_timeout_ms_(options.heartbeat_timeout_ms) {
    if (options.endurance) {
        std::string folder = std::filesystem::temp_directory_path() / "pccl-churn-XXXXXX";
        if (::mkdtemp(folder.data()) == nullptr) throw std::runtime_error("cannot create the folder " + folder);
        folder_ = folder;
    }
    start();
}

MasterProcess::~MasterProcess() {
    child_ = {};
    std::error_code ignored;
    if (!folder_.empty()) std::filesystem::remove_all(folder_, ignored);
}

void MasterProcess::restart() {
    child_.signal(SIGKILL);
    child_.wait();
    start();
}

void MasterProcess::start() {
    std::vector<std::string> command{tools::self_path(), "--serve-master", "--heartbeat-timeout-ms",
                                     std::to_string(heartbeat_timeout_ms_)};
    if (!folder_.empty()) command.insert(command.end(), {"--journal", folder_ / "journal", "--port", std::to_string(port_)});
    child_ = tools::Child::spawn(command, {.capture_stdout = true, .pipe_stdin = false, .stderr_file = {}});
    std::string line;
    for (char digit = 0; ::read(child_.output(), &digit, 1) == 1 && digit != '\n';)
        line += digit;
    if (line.empty()) throw std::runtime_error("the master process did not start");
    port_ = static_cast<std::uint16_t>(std::stoul(line));
}

int serve_master(const Options &options) {
    sigset_t signals;
    sigemptyset(&signals);
    sigaddset(&signals, SIGTERM);
    ::pthread_sigmask(SIG_BLOCK, &signals, nullptr);
    tools::require("pcclInit", pcclInit());
    pcclMasterConfig_t config{};
    tools::require("pcclMasterConfigInit", pcclMasterConfigInit(&config));
    const std::string address = "127.0.0.1:" + std::to_string(options.port);
    config.listen_address = address.c_str();
    config.heartbeat_timeout_ms = options.heartbeat_timeout_ms;
    if (!options.journal.empty()) {
        config.journal = options.journal.c_str();
        config.recovery_window_ms = 2 * options.heartbeat_timeout_ms;
    }
    const tools::Master master = tools::Master::start(config);
    std::printf("%u\n", master.port);
    std::fflush(stdout);
    int received = 0;
    ::sigwait(&signals, &received);
    return 0;
}

}  // namespace pccl::churn
