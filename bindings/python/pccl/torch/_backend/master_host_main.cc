// A program that serves masters: for each line on standard input it starts one, and prints its join string. The line has the
// address for the join string, or is empty. Each master ends when its last peer has left. The program ends when its input has
// ended and no master is left.
#include <pccl/pccl.h>

#include <cstdio>
#include <cstdlib>
#include <string>
#include <thread>
#include <utility>
#include <vector>

#include <csignal>

namespace {

/// "": it could not be started.
std::string start(const std::string &address, pcclMasterInstance_t *&master) {
    pcclMasterConfig_t config;
    (void)pcclMasterConfigInit(&config);
    config.listen_address = "0.0.0.0:0";
    config.end_when_empty = true;
    if (!address.empty()) config.advertise_address = address.c_str();
    std::size_t length = 0;
    if (pcclCreateMasterWithConfig(&config, &master) != pcclSuccess || pcclRunMaster(master) != pcclSuccess ||
        pcclMasterGetJoinString(master, nullptr, 0, &length) != pcclSuccess) {
        std::fprintf(stderr, "pccl: cannot start a master: %s\n", pcclGetLastError());
        return "";
    }
    std::string join_string(length + 1, '\0');
    (void)pcclMasterGetJoinString(master, join_string.data(), join_string.size(), &length);
    join_string.resize(length);
    if (!join_string.empty()) return join_string;
    std::uint16_t port = 0;  // PCCL_INSECURE=1: plain TCP, without a key
    (void)pcclMasterGetPort(master, &port);
    return (address.empty() ? "127.0.0.1" : address) + ":" + std::to_string(port);
}

}  // namespace

int main() {
    (void)std::signal(SIGPIPE, SIG_IGN);
    std::vector<std::thread> masters;
    std::string address;
    for (int c = 0; (c = std::getchar()) != EOF;) {
        if (c != '\n') {
            address += static_cast<char>(c);
            continue;
        }
        pcclMasterInstance_t *master = nullptr;
        std::printf("%s\n", start(std::exchange(address, ""), master).c_str());
        std::fflush(stdout);
        if (!master) continue;
        masters.emplace_back([master] {
            (void)pcclMasterAwaitTermination(master);
            (void)pcclDestroyMaster(master);
        });
    }
    for (std::thread &master : masters)
        master.join();
}
