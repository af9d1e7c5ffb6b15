// pccl-master: the membership service of one run. It runs until a signal ends it.
//
// When it is ready it prints its address and the join string on standard output, so that scripts can wait for it. The log goes to
// standard error. Under the name ccoip_master, the name of version 1's program, it keeps no journal unless --journal names one.
#include <pccl/pccl.h>

#include "api/listen_address.h"
#include "base/state_folder.h"
#include "base/time.h"
#include "common/command_line.h"
#include "common/names.h"
#include "common/say.h"
#include "common/secret_output.h"
#include "ha/lead.h"
#include "master_options.h"
#include "master_tokens.h"
#include "status/service.h"
#include "tls/join_file.h"
#include "tls/private_file.h"
#include "tls/secrets.h"

#include <CLI/CLI.hpp>

#include <cstdio>
#include <cstdlib>
#include <filesystem>
#include <limits>
#include <memory>
#include <optional>
#include <string>

#include <strings.h>

namespace {

using namespace pccl::tools;
namespace sys = pccl::sys;

constexpr const char *kExamples = R"(
Examples:
  pccl-master                                  all IPv4 addresses, port 48148
  pccl-master --listen 127.0.0.1:0             any free port of this machine; read it from standard output
  pccl-master --listen '[::]:48148'            IPv6 and IPv4
  pccl-master --listen '[fe80::1%eth0]:48148'  a link-local address with its interface
  pccl-master --heartbeat-timeout 3s --log-level debug
  pccl-master --journal /var/lib/pccl/run7     keep the journal of the run in this file
  pccl-master --journal new                    begin a new run; an existing journal is renamed, not deleted
  pccl-master --no-journal                     the run ends with this process
  pccl-master --http 127.0.0.1:8080            show the run at this address
  pccl-master --advertise train.example.org    peers reach this machine by that name
  pccl-master --relay                          peers behind any router can train together
  pccl-master token new --expires 7d           another join string for the same run (see pccl-master token --help)

When it is ready it prints a line that ends with its address, and then the join string, with which peers join the run:
  pccl-master: listening on 0.0.0.0:48148
    PCCL_MASTER=pccl://203.0.113.7:48148/K1.<hash>.<secret>
Set that variable for the peers. Peers of this user on this machine need nothing: they find the string by themselves.
The string is a secret: whoever has it can join and read the weights. --token-file FILE writes it to a file instead.
If the output is no terminal, the string goes to a file of mode 0600, whose path is printed; PCCL_PRINT_JOIN_STRING=1 prints it.
With a journal, the keys of the run are next to it in FILE.keys, and the string stays the same after a restart.

It ends on SIGINT (Ctrl-C) or SIGTERM. If it is started again with the same journal, even after a crash, it continues the run.
Peers wait for it (ten minutes by default), and their operations continue meanwhile. Without a journal the run ends with the
process.
The default journal is master-48148.journal (with the port in its name) in the first of these directories: $STATE_DIRECTORY,
$XDG_STATE_HOME/pccl, ~/.local/state/pccl. There is no default journal if the port is 0 or the program is started as
ccoip_master.
If the default journal cannot be written, the master prints a warning and keeps none. If FILE cannot be written, it exits.
Durations are written 500ms, 10s, 2m.
Exit status: 0 after SIGINT or SIGTERM, 1 if it cannot serve, 64 for an error in the command line.
)";

constexpr const char *kVersion1Name = "ccoip_master";

struct Options {
    std::string advertise;
    std::string token_file;
    bool insecure = false;
    std::string certificate, key, client_authority;
    std::string certificate_lifetime = "1h";
    std::string listen = ":48148";
    std::string log_level = "INFO";
    std::string heartbeat_timeout = "10s";
    std::string misuse_grace = "10s";
    std::string recovery_window = "10s";
    std::string journal;
    bool no_journal = false;
    std::string straggler_after = "10s";
    std::string remove_stragglers_after;  ///< empty: never
    bool refuse_slow_newcomers = false;
    std::uint32_t max_connections = 8192;
    std::string http;  ///< empty: a port of this machine that is free
    bool no_http = false;
    std::string http_token_file;
    std::string ha, ha_key;
    StoreAccess ha_access;
    bool relay = false;
    std::uint32_t relay_rate = 0;
};

constexpr std::uint16_t kHttpPort = 48180, kLastHttpPort = 48189;
constexpr pccl::Duration kHttpEnd = std::chrono::seconds(1);
constexpr std::size_t kLeastTokenBytes = 16, kMostTokenBytes = 1024;

void tell(const std::string &text, const char *level = "error") { say("pccl-master", text, level); }

/// Returns the journal setting of the library: "", PATH or new:PATH. Nullopt: "new" was requested and there is no default path.
std::optional<std::string> journal_of(const Options &options, std::uint16_t port) {
    if (options.no_journal) return "";
    if (!options.journal.empty() && options.journal != "new") return options.journal;
    const std::string place = default_journal(port);
    if (options.journal.empty()) return place;
    return place.empty() ? std::nullopt : std::optional("new:" + place);
}

std::string check_duration(const std::string &text) {
    return check_duration_up_to(text, std::chrono::milliseconds(std::numeric_limits<std::uint32_t>::max()));
}

std::uint32_t milliseconds_of(const std::string &text) {
    return static_cast<std::uint32_t>(pccl::parse_duration(text).value_or(pccl::Duration{}).count() / 1000);
}

/// Returns whether the log level includes warnings: DEBUG, INFO or WARN.
bool shows_warnings(const Options &options) {
    for (const char *level : {"DEBUG", "INFO", "WARN"}) {
        if (strcasecmp(options.log_level.c_str(), level) == 0) return true;
    }
    return false;
}

void warn_of_no_journal(const Options &options, const std::string &why) {
    if (!shows_warnings(options)) return;
    tell("warning: no journal is kept: " + why +
             ". The run will end with this process. Pass --journal FILE or set "
             "XDG_STATE_HOME to a directory that this user can write, or pass --no-journal",
         "warn");
}

/// Creates the master. If this user cannot write the default journal, as in a container, the run has no journal. Every other
/// problem with a journal is an error: damaged, in use, or a FILE that cannot be written.
pcclResult_t create(const Options &options, const std::string &journal, pcclMasterConfig_t &config, pcclMasterInstance_t **out) {
    const bool is_default = options.journal.empty() && !options.no_journal;
    if (!journal.empty()) config.journal = journal.c_str();
    const pcclResult_t result = pcclCreateMasterWithConfig(&config, out);
    if (result != pcclInternalError || !is_default || journal.empty()) return result;
    const std::string why = pcclGetLastError();
    config.journal = nullptr;
    const pcclResult_t without = pcclCreateMasterWithConfig(&config, out);
    if (without == pcclSuccess) warn_of_no_journal(options, why);
    return without;
}

/// Prints the text of the library's last failure.
int failed() {
    tell(pcclGetLastError());
    return kExitFailure;
}

struct Destroy {
    void operator()(pcclMasterInstance_t *master) const { static_cast<void>(pcclDestroyMaster(master)); }
};

/// Prints the address, the join string and the page's URL, if there is one. False: the join string cannot be written to the
/// requested file. `join_file` is set if the string goes to a file of this program's choice.
bool announce(const pcclMasterInstance_t *master, const pccl::SocketAddress &listen, const std::string &url,
              const Options &options, std::unique_ptr<pccl::tls::JoinFile> &join_file) {
    const std::string address = to_string(listen);
    std::size_t length = 0;
    static_cast<void>(pcclMasterGetJoinString(master, nullptr, 0, &length));
    std::string join(length + 1, '\0');
    static_cast<void>(pcclMasterGetJoinString(master, join.data(), join.size(), &length));
    join.resize(length);
    std::string lines = "pccl-master: listening on " + address + "\n";
    std::string access;
    if (join.empty()) {
        access = "plain TCP: everybody who reaches this port can join";
    } else if (!options.token_file.empty()) {
        if (const pccl::Status written = pccl::tls::write_private_file(options.token_file, join + "\n"); !written) {
            tell("--token-file: " + written.error().what);
            return false;
        }
        access = "connections use TLS; peers join with PCCL_MASTER_FILE=" + options.token_file;
    } else if (!may_print_join_string()) {
        const auto create_in = [&](const std::string &folder) {
            return pccl::tls::JoinFile::create(folder.empty() ? "" : folder + "/announced", listen.port, join, listen.ip);
        };
        auto made = create_in(pccl::state_folder());
        if (!made) made = create_in(pccl::temporary_state_folder());
        if (!made) {
            tell(made.error().what + ". Pass --token-file, or set PCCL_PRINT_JOIN_STRING=1 to print the string");
            return false;
        }
        join_file = std::move(*made);
        access = "connections use TLS; peers join with PCCL_MASTER_FILE=" + join_file->path();
    } else {
        lines += "  PCCL_MASTER=" + join + "\n";
        access = "connections use TLS; peers on other machines join with the variable above";
    }
    if (!url.empty()) lines += "pccl-master: the run is shown at " + url + "\n";
    if (join.starts_with("pccl://127.") && !address.starts_with("127."))
        access += "\npccl-master: that address works only on this machine: give --advertise one that the others reach";
    std::printf("%spccl-master: %s\n", lines.c_str(), access.c_str());
    std::fflush(stdout);
    return true;
}

/// The token in --http-token-file, which is made if it does not exist.
pccl::Result<std::string> http_token(const std::string &path) {
    if (path.empty()) return std::string();
    auto text = pccl::tls::read_private_file(path, kMostTokenBytes);
    if (!text) return text.error();
    if (*text) {
        while (!(*text)->empty() && std::isspace(static_cast<unsigned char>((*text)->back())))
            (*text)->pop_back();
        if ((*text)->size() < kLeastTokenBytes) {
            return pccl::Error{pcclInvalidArgument, "the token in " + path + " has fewer than " +
                                                        std::to_string(kLeastTokenBytes) +
                                                        " characters. Delete the file, and a new token is made"};
        }
        return std::move(**text);
    }
    const auto token = pccl::tls::new_token_secret();
    if (!token) return token.error();
    if (const pccl::Status written = pccl::tls::write_private_file(path, *token + "\n"); !written) return written.error();
    return *token;
}

/// Starts the status page. Null without an error: it was not requested, and no port is free.
pccl::Result<std::unique_ptr<StatusService>> start_status(pcclMasterInstance_t *master, const Options &options) {
    if (options.no_http) return std::unique_ptr<StatusService>();
    StatusOptions status;
    if (options.http.empty()) {
        for (std::uint16_t port = kHttpPort; port <= kLastHttpPort; ++port) {
            status.listen = {*pccl::parse_ip("127.0.0.1"), port};
            if (auto service = StatusService::start(master, status)) return service;
        }
        return std::unique_ptr<StatusService>();
    }
    const auto listen = pccl::api::parse_listen_address(options.http);
    if (!listen) return listen.error();
    const auto token = http_token(options.http_token_file);
    if (!token) return token.error();
    status = {*listen, options.certificate, options.key, *token};
    if (!status.local() && !options.insecure && (options.certificate.empty() || options.http_token_file.empty())) {
        return pccl::Error{pcclInvalidArgument,
                           "everybody on the network could read the status at " + options.http +
                               ". Add --http-token-file, --cert and --key; or keep the page on this machine and forward it with "
                               "ssh -L 48180:localhost:48180"};
    }
    return StatusService::start(master, status);
}

/// The lead of a run whose master can run on several machines. Error: a setting is invalid.
pccl::Result<std::unique_ptr<Lead>> lead_of(const Options &options, const std::string &journal) {
    const auto store = store_at(options.ha, options.ha_access);
    if (!store) return store.error();
    const auto key = read_shared_keys(options.ha_key);
    if (!key) return key.error();
    if (journal.empty() || journal.starts_with("new:"))
        return pccl::Error{pcclInvalidArgument, "it needs a journal on this machine. Pass --journal FILE"};
    // Peers wait for half of the timeout, from a heartbeat that can be one interval old.
    const std::uint32_t timeout_ms = milliseconds_of(options.heartbeat_timeout);
    const std::uint32_t silence_ms = std::max(timeout_ms / 2 - std::min(timeout_ms / 5, 1000U), 500U);
    return std::make_unique<Lead>(*store, *key, journal, std::chrono::milliseconds(silence_ms));
}

int serve(const Options &options) {
    // SIGHUP ends it, unless there are certificate files to read again.
    sys::take_requests(!options.certificate.empty());
    sys::setenv("PCCL_LOG_LEVEL", options.log_level.c_str());

    // A name server may not answer for a long time. A signal ends the program meanwhile.
    sys::Request signal = sys::Request::none;
    auto listen = pccl::api::parse_listen_address(options.listen, [&] {
        signal = sys::next_request(false);
        return signal != sys::Request::none;
    });
    if (signal != sys::Request::none) return 0;
    if (!listen) {
        tell("--listen " + listen.error().what);
        return kExitFailure;
    }
    const std::string address =
        pccl::api::names_no_host(options.listen) ? ":" + std::to_string(listen->port) : to_string(*listen);
    pcclMasterConfig_t config;
    static_cast<void>(pcclMasterConfigInit(&config));
    config.listen_address = address.c_str();
    config.heartbeat_timeout_ms = milliseconds_of(options.heartbeat_timeout);
    config.misuse_grace_ms = milliseconds_of(options.misuse_grace);
    config.straggler_after_ms = milliseconds_of(options.straggler_after);
    if (!options.remove_stragglers_after.empty())
        config.remove_stragglers_after_ms = milliseconds_of(options.remove_stragglers_after);
    config.refuse_slow_newcomers = options.refuse_slow_newcomers ? 1 : 0;
    config.max_connections = options.max_connections;
    config.recovery_window_ms = milliseconds_of(options.recovery_window);
    config.relay = options.relay ? 1 : 0;
    config.relay_mbit_per_s = options.relay_rate;
    config.insecure = options.insecure ? 1 : 0;
    const auto set = [](const char *&field, const std::string &value) { field = value.empty() ? nullptr : value.c_str(); };
    set(config.advertise_address, options.advertise);
    set(config.certificate_file, options.certificate);
    set(config.key_file, options.key);
    set(config.client_authority_file, options.client_authority);
    config.certificate_lifetime_ms = milliseconds_of(options.certificate_lifetime);
    const auto journal = journal_of(options, listen->port);
    if (!journal) {
        tell("--journal new: there is no default journal, because the port is 0 or HOME is not set. Write --journal new:FILE");
        return kExitUsage;
    }
    std::shared_ptr<Lead> lead;
    if (sys::kIsLinux && !options.ha.empty()) {
        auto made = lead_of(options, *journal);
        if (!made) {
            tell("--ha: " + made.error().what);
            return kExitUsage;
        }
        lead = std::move(*made);
        const auto is_ended = [&] {
            const sys::Request received = sys::next_request(false);
            return received != sys::Request::none && received != sys::Request::reload;
        };
        if (!lead->take(is_ended)) return 0;
        config.journal_changed = [](const void *content, std::size_t size, void *context) {
            static_cast<Lead *>(context)->store_journal(content, size);
        };
        config.journal_context = lead.get();
    }
    pcclMasterInstance_t *handle = nullptr;
    if (create(options, *journal, config, &handle) != pcclSuccess) return failed();
    if (journal->empty() && !options.no_journal && listen->port != 0)
        warn_of_no_journal(options, "there is no default path, because HOME is not set");
    const std::unique_ptr<pcclMasterInstance_t, Destroy> master(handle);
    sys::kIsLinux &&lead ? lead->store_keys() : LeadMark(journal->substr(journal->starts_with("new:") ? 4 : 0)).remove();
    if (pcclMasterGetPort(handle, &listen->port) != pcclSuccess) return failed();
    if (pcclRunMaster(handle) != pcclSuccess) return failed();
    auto status = start_status(handle, options);
    if (!status) {
        tell("--http: " + status.error().what);
        return kExitFailure;
    }
    std::unique_ptr<pccl::tls::JoinFile> join_file;
    if (!announce(handle, *listen, *status ? (*status)->url() : "", options, join_file)) return kExitFailure;

    while ((signal = sys::next_request(true)) == sys::Request::reload) {
        if (pcclMasterReloadCertificates(handle) != pcclSuccess) failed();
        if (const auto renewed = *status ? (*status)->reload_certificate() : pccl::Status(); !renewed)
            tell("--http keeps its certificate: " + renewed.error().what);
    }
    if (strcasecmp(options.log_level.c_str(), "INFO") == 0 || strcasecmp(options.log_level.c_str(), "DEBUG") == 0)
        tell(signal == sys::Request::interrupt ? "stopping (SIGINT)" : "stopping (SIGTERM)", "info");
    if (pcclInterruptMaster(handle) != pcclSuccess) return failed();
    if (pcclMasterAwaitTermination(handle) != pcclSuccess) return failed();
    if (*status && !(*status)->stop(kHttpEnd)) std::_Exit(0);  // a client sends or reads slowly, and this process need not wait
    return 0;
}

}  // namespace

int main(int argc, char **argv) {
    const CommandLine command_line(argc, argv);
    // A broken invariant ends the master, which continues the run from its journal when it is started again.
    if (!sys::getenv("PCCL_ASSERTIONS")) sys::setenv("PCCL_ASSERTIONS", "abort");
    if (pcclInit() != pcclSuccess) return failed();  // first: it opens the standard descriptors that are closed
    Options options;
    if (const std::string level = pccl::log_level_variable(); !level.empty()) options.log_level = level;
    const std::string invoked = argc > 0 ? std::filesystem::path(argv[0]).stem().string() : "";
    CLI::App app{"Keeps the membership of one run of PCCL peers. It cannot read their data.", "pccl-master"};
    app.footer(kExamples);
    app.set_version_flag("--version", "pccl-master " + library_version());
    app.add_option("--listen", options.listen, "HOST:PORT, [IPv6]:PORT, or :PORT for IPv4 and IPv6; port 0 chooses a free port")
        ->type_name("ADDRESS")
        ->capture_default_str();
    app.add_option("--log-level", options.log_level, "lowest level that is logged; default: PCCL_LOG_LEVEL, otherwise INFO")
        ->type_name("LEVEL")
        ->transform(CLI::IsMember({"DEBUG", "INFO", "WARN", "ERROR", "FATAL", "OFF"}, CLI::ignore_case))
        ->capture_default_str();
    app.add_option("--heartbeat-timeout", options.heartbeat_timeout, "remove a peer that is silent for longer")
        ->type_name("DURATION")
        ->check(check_duration)
        ->capture_default_str();
    app.add_option("--misuse-grace", options.misuse_grace, "fail calls that can never meet after this time")
        ->type_name("DURATION")
        ->check(check_duration)
        ->capture_default_str();
    auto *journal = app.add_option("--journal", options.journal,
                                   "file from which a restarted master continues the run; new or new:FILE begins a new run")
                        ->type_name("FILE");
    app.add_flag("--no-journal", options.no_journal, "keep no journal: the run ends with this process")->excludes(journal);
    app.add_option("--recovery-window", options.recovery_window,
                   "members that have not returned after this time are lost (after a restart)")
        ->type_name("DURATION")
        ->check(check_duration)
        ->capture_default_str();
    app.add_option("--straggler-after", options.straggler_after,
                   "name a peer in the log if half of the others wait for it longer than this")
        ->type_name("DURATION")
        ->check(check_duration)
        ->capture_default_str();
    app.add_option("--remove-stragglers-after", options.remove_stragglers_after, "and remove it after this time; default: never")
        ->type_name("DURATION")
        ->check(check_duration);
    app.add_flag("--refuse-slow-newcomers", options.refuse_slow_newcomers,
                 "refuse a newcomer that cannot catch up, or whose state transfer holds the members for --straggler-after");
    app.add_option("--max-connections", options.max_connections,
                   "limit of open connections, from peers and unauthenticated clients together")
        ->type_name("COUNT")
        ->check(CLI::Range(1, 1000000))
        ->capture_default_str();
    app.add_option("--advertise", options.advertise,
                   "host or host:port in the join string; default: the address of the interface with the default route")
        ->type_name("HOST");
    auto *relay =
        app.add_flag("--relay", options.relay, "also forward the encrypted data of peers that find no direct path to each other");
    app.add_option("--relay-rate", options.relay_rate, "forward at most this many Mbit/s; default: no limit")
        ->type_name("MBIT")
        ->needs(relay);
    auto *http = app.add_option("--http", options.http,
                                "where a browser shows the run; default: the first free port of this machine from 48180 on")
                     ->type_name("ADDRESS");
    app.add_flag("--no-http", options.no_http, "do not show the run")->excludes(http);
    app.add_option("--http-token-file", options.http_token_file,
                   "file with the token that --http requires; made if it does not exist (mode 0600)")
        ->type_name("FILE")
        ->needs(http);
    app.add_option("--token-file", options.token_file, "write the join string to this file (mode 0600) and do not print it")
        ->type_name("FILE");
    auto *insecure = app.add_flag("--insecure", options.insecure, "plain TCP without any protection; peers need PCCL_INSECURE=1");
    auto *certificate = app.add_option("--cert", options.certificate,
                                       "use your own PKI: PEM file with this master's certificate; SIGHUP reads the files again")
                            ->type_name("FILE")
                            ->excludes(insecure);
    auto *key = app.add_option("--key", options.key, "PEM file with the private key of --cert")->type_name("FILE");
    auto *authority = app.add_option("--client-ca", options.client_authority,
                                     "PEM file with the authority that signs the certificates of peers")
                          ->type_name("FILE");
    certificate->needs(key)->needs(authority);
    key->needs(certificate);
    authority->needs(certificate);
    app.add_option("--certificate-lifetime", options.certificate_lifetime,
                   "validity of the certificates that peers get for their links; they renew them in time")
        ->type_name("DURATION")
        ->check(check_duration)
        ->capture_default_str();
    auto *ha_key =
        app.add_option("--ha-key", options.ha_key, "file with a secret that all these machines share")->type_name("FILE");
    auto *ha =
        app.add_option(
               "--ha", options.ha,
               "start this program on several machines: one leads the run, and another continues it if that machine is lost. "
               "etcd://host:2379,host:2379/RUN stores the run")
            ->type_name("ETCD")
            ->needs(ha_key);
    const auto for_etcd = [&](const char *name, std::string &file, const char *help) {
        return app.add_option(name, file, help)->type_name("FILE")->needs(ha);
    };
    for_etcd("--ha-password-file", options.ha_access.password_file, "file with the password of the user in etcd://USER@host/RUN");
    for_etcd("--ha-ca", options.ha_access.authority, "PEM file with the authority that signs etcd's certificate, for etcds://");
    auto *ha_certificate = for_etcd("--ha-cert", options.ha_access.certificate, "PEM file with a client certificate for etcd");
    auto *ha_certificate_key = for_etcd("--ha-cert-key", options.ha_access.key, "PEM file with the private key of --ha-cert");
    app.add_flag("--ha-dedicated", options.ha_access.is_dedicated,
                 "only PCCL uses this etcd: compact it even if the user may not look for other keys")
        ->needs(ha);
    ha_certificate->needs(ha_certificate_key);
    ha_certificate_key->needs(ha_certificate);
    TokenCommand tokens(app);
    if (const auto status = command_line.parse(app)) return *status;
    if (tokens.given()) return tokens.run();
    // A script written for version 1 may use the same port for several runs in sequence. It expects each run to begin empty.
    if (invoked == kVersion1Name && options.journal.empty()) options.no_journal = true;
    try {
        if (!sys::kIsLinux && !options.ha.empty()) {
            tell("--ha works only on Linux. Leave it out: a master that is started again continues the run from its journal");
            return kExitUsage;
        }
        if (sys::kIsLinux && !options.ha.empty() && !is_supervised()) return supervise(command_line.words());
        return serve(options);
    } catch (const std::exception &error) {
        tell(error.what());
        return kExitFailure;
    }
}
