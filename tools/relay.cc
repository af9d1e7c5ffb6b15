// pccl-relay: forwards the connections of peers that have no direct path. It runs until a signal ends it.
#include <pccl/relay.h>

#include <CLI/CLI.hpp>

#include <csignal>
#include <cstdio>
#include <string>

#include "common/command_line.h"
#include "common/names.h"
#include "common/say.h"

namespace {

constexpr int kCannotServe = 1;

constexpr const char *kRelayHelp = R"(
Example, on a machine that all peers can reach:
  PCCL_MASTER='pccl://...' pccl-relay

`pccl-master --relay` runs the same relay on the master's machine and port. A run can have several relays.
Peers use one only if they find no direct path. It cannot read or change their data.
Exit status: 0 after SIGINT or SIGTERM, 1 if it cannot serve, 64 for an error in the command line.
)";

int serve(int argc, char **argv) {
    std::string master, listen = ":" + std::to_string(PCCL_RELAY_PORT), advertise, certificate, key, authority;
    std::uint32_t mbit_per_s = 0;
    CLI::App app{"Forwards the connections of PCCL peers that cannot reach each other.", "pccl-relay"};
    app.footer(kRelayHelp);
    app.set_version_flag("--version", "pccl-relay " + pccl::tools::library_version());
    app.add_option("--master", master, "address of the master; default: that in PCCL_MASTER or PCCL_MASTER_FILE")
        ->type_name("ADDRESS");
    app.add_option("--listen", listen, "HOST:PORT, [IPv6]:PORT, or :PORT for IPv4 and IPv6; port 0 chooses a free port")
        ->type_name("ADDRESS")
        ->capture_default_str();
    app.add_option("--advertise", advertise, "host or host:port at which peers reach it; default: as the master sees it")
        ->type_name("HOST");
    app.add_option("--rate", mbit_per_s, "forward at most this many Mbit/s; default: no limit")->type_name("MBIT");
    app.add_option("--cert", certificate, "with your own PKI: PEM file with a peer's certificate")->type_name("FILE");
    app.add_option("--key", key, "PEM file with the private key of --cert")->type_name("FILE");
    app.add_option("--ca", authority, "PEM file with the authority that signs the master's certificate")->type_name("FILE");
    if (const auto status = pccl::tools::CommandLine(argc, argv).parse(app)) return *status;
    const auto text = [](const std::string &value) { return value.empty() ? nullptr : value.c_str(); };
    pcclCommConfig_t config;
    static_cast<void>(pcclCommConfigInit(&config));
    config.master_address = text(master);
    config.advertise_address = text(advertise);
    config.certificate_file = text(certificate);
    config.key_file = text(key);
    config.authority_file = text(authority);
    pcclRelay_t *relay = nullptr;
    std::uint16_t port = 0;
    if (pcclStartRelay(&config, listen.c_str(), mbit_per_s, &relay, &port) != pcclSuccess) {
        pccl::tools::say("pccl-relay", pcclGetLastError());
        return kCannotServe;
    }
    sigset_t ending;
    sigemptyset(&ending);
    sigaddset(&ending, SIGINT);
    sigaddset(&ending, SIGTERM);
    pthread_sigmask(SIG_BLOCK, &ending, nullptr);
    std::printf("pccl-relay: the master has accepted this relay, which listens on port %u\n", static_cast<unsigned>(port));
    std::fflush(stdout);
    int signal = 0;
    sigwait(&ending, &signal);
    return pcclDestroyRelay(relay) == pcclSuccess ? 0 : kCannotServe;
}

}  // namespace

int main(int argc, char **argv) {
    try {
        return serve(argc, argv);
    } catch (const std::exception &error) {
        pccl::tools::say("pccl-relay", error.what());
        return kCannotServe;
    }
}
