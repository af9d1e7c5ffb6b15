// Creates communicators. Checks pcclCommConfig_t and converts it to peer::Options.
#include <pccl/pccl.h>

#include <algorithm>
#include <charconv>
#include <cstdlib>
#include <cstring>
#include <string_view>
#include <vector>

#include "api/arguments.h"
#include "api/comm.h"
#include "api/security.h"
#include "api/state.h"
#include "api/structures.h"
#include "base/clean_text.h"
#include "base/resources.h"
#include "base/variables.h"
#include "kernel/hash.h"
#include "net/interfaces.h"
#include "peer/trace/leave_signal.h"
#include "peer/trace/trace_signal.h"
#include "system/process.h"

namespace pccl::api {
namespace {

/// Whether peers on this host may be reached through shared memory.
Result<bool> local_links(const pcclCommConfig_t &config) {
    if (!within(config.local_links, pcclLocalLinksTcp + 1))
        return invalid("config->local_links is " + std::to_string(number(config.local_links)) +
                       ", which is unknown. Use a value of pcclLocalLinks_t");
    const std::string text = word_variable("PCCL_LOCAL_LINKS");
    if (!text.empty() && text != "auto" && text != "tcp") return invalid(unknown_value("PCCL_LOCAL_LINKS") + ". Set auto or tcp");
    return config.local_links == pcclLocalLinksAuto && text != "tcp";
}

/// The best records that links can use.
Result<tls::RecordKind> best_records() {
    const std::string text = word_variable("PCCL_RECORDS");
    if (text == "tls") return tls::RecordKind::tls;
    if (text.empty() || text == "auto") return tls::RecordKind::aegis;
    return invalid(unknown_value("PCCL_RECORDS") + ". Set auto or tls");
}

/// The number of I/O threads and workers that the user has set, or 0.
Result<std::size_t> io_threads(const pcclCommConfig_t &config) {
    if (config.io_threads > peer::WorkerLimit::kMost)
        return invalid("io_threads is " + std::to_string(config.io_threads) + ". Set at most " +
                       std::to_string(peer::WorkerLimit::kMost) + "; 0 lets the library choose");
    if (config.io_threads != 0) return static_cast<std::size_t>(config.io_threads);
    const std::string text = word_variable("PCCL_IO_THREADS");
    if (text.empty() || text == "auto") return std::size_t{0};
    std::size_t threads = 0;
    const char *const end = text.data() + text.size();
    const auto [stop, failed] = std::from_chars(text.data(), end, threads);
    if (failed == std::errc{} && stop == end && threads > 0 && threads <= peer::WorkerLimit::kMost) return threads;
    return invalid(unknown_value("PCCL_IO_THREADS") + ". Set auto, or a number from 1 to " +
                   std::to_string(peer::WorkerLimit::kMost));
}

Result<peer::Options> to_options(const pcclCommConfig_t &config) {
    peer::Options options;
    auto target = target_of(config);
    if (!target) return target.error();
    options.masters = std::move(target->masters);
    options.security = std::move(target->security);
    const auto records = best_records();
    if (!records) return records.error();
    options.security.records = *records;
    options.group = GroupId{config.peer_group};
    options.lanes = config.p2p_connection_pool_size;
    if (options.lanes > wire::kMaxLanes) {
        return invalid("p2p_connection_pool_size is " + std::to_string(options.lanes) + ". A link has at most " +
                       std::to_string(wire::kMaxLanes) + " lanes; 0 lets the library choose");
    }
    if (config.name) options.name = config.name;
    hide_secrets(options.name.data(), options.name.size());
    if (options.name.size() > wire::kMaxLabel) {
        return invalid("config->name has " + std::to_string(options.name.size()) + " bytes. Use at most " +
                       std::to_string(wire::kMaxLabel));
    }
    const char *const place = config.site ? config.site : sys::getenv("PCCL_SITE");
    if (const std::string_view site = place ? place : ""; !site.empty()) {
        if (site.size() > wire::kMaxLabel) {
            return invalid("the name of the site has " + std::to_string(site.size()) + " bytes. Use at most " +
                           std::to_string(wire::kMaxLabel) + " in config->site and PCCL_SITE");
        }
        options.site = std::max<std::uint64_t>(1, kernel::checksum(site.data(), site.size()));
    }
    options.version = version_text();
    const auto threads = io_threads(config);
    if (!threads) return threads.error();
    options.io_threads = std::max<std::size_t>(*threads, 1);
    options.workers = peer::WorkerLimit::of(*threads, usable_cores());
    const char *const traces = sys::getenv("PCCL_TRACE_DIR");
    options.trace_folder = traces ? traces : "";
    const char *const leave = sys::getenv("PCCL_LEAVE_FILE");
    options.leave_file = leave ? leave : "";
    if (!options.leave_file.empty()) peer::watch_leave_signal(options.leave_file);
    peer::watch_trace_signal();
    options.island = config.island;
    options.island_peers = config.island_peers;
    const bool wrong_size =
        config.island == 0 ? config.island_peers != 0 : config.island_peers == 0 || config.island_peers > wire::kMaxPeers;
    if (wrong_size) {
        return invalid("config->island_peers is " + std::to_string(config.island_peers) +
                       (config.island == 0 ? ", but config->island is 0. Set both or neither"
                                           : ". An island has 1 to " + std::to_string(wire::kMaxPeers) + " peers"));
    }
    if (config.listen_address) {
        if (const auto ip = parse_ip(config.listen_address); !ip) return invalid("config->listen_address: " + ip.error().what);
        options.listen_host = config.listen_address;
    } else if (!word_variable("PCCL_INTERFACE").empty()) {
        const auto ip = address_of_interface(sys::getenv("PCCL_INTERFACE"), InterfaceList::names);
        if (!ip) {
            return invalid(unknown_value("PCCL_INTERFACE") + ", but no such interface is up and has an address. Set one of " +
                           usable_interfaces());
        }
        options.listen_host = to_string(options.preferred = *ip);
    }
    if (config.listen_port_first != 0) options.port_first = config.listen_port_first;
    const std::uint32_t last = config.listen_port_last != 0 ? config.listen_port_last : options.port_first + 1023u;
    options.port_last = static_cast<std::uint16_t>(std::min<std::uint32_t>(last, 65535));
    if (options.port_last < options.port_first) {
        return invalid("config->listen_port_first " + std::to_string(options.port_first) + " is above config->listen_port_last " +
                       std::to_string(options.port_last) + ". Set a range that is not empty");
    }
    const char *const advertised = config.advertise_address ? config.advertise_address : sys::getenv("PCCL_ADVERTISE_ADDRESS");
    if (advertised && (config.advertise_address || *advertised)) {
        auto advertise = parse_host_port(advertised);
        if (!advertise)
            return config.advertise_address ? advertise.error() : invalid("PCCL_ADVERTISE_ADDRESS: " + advertise.error().what);
        options.advertise = *advertise;
    }
    const auto fixed = flag_variable("PCCL_FIXED_ORDER");
    if (!fixed) return fixed.error();
    options.fixed_order = config.fixed_order != 0 || *fixed;
    if (config.congestion_control) options.congestion_control = config.congestion_control;
    if (!within(config.compression, peer::kCompressions))
        return invalid("config->compression is " + std::to_string(number(config.compression)) +
                       ", which is unknown. Use a value of pcclCompression_t");
    options.compression = static_cast<peer::Compression>(config.compression);
    const auto local = local_links(config);
    if (!local) return local.error();
    options.local_links = *local;
    if (config.pinned_bytes != 0) options.pinned_bytes = config.pinned_bytes;
    if (options.pinned_bytes < peer::PinnedMemory::kLeastBytes) {
        return invalid("config->pinned_bytes is " + std::to_string(config.pinned_bytes) + ". Use at least " +
                       std::to_string(peer::PinnedMemory::kLeastBytes) + ", or 0 for " +
                       std::to_string(peer::PinnedMemory::kDefaultBytes));
    }
    if (config.connect_timeout_ms != 0) options.connect_timeout = std::chrono::milliseconds(config.connect_timeout_ms);
    if (config.master_limit_ms != 0) options.master_limit = std::chrono::milliseconds(config.master_limit_ms);
    return options;
}

}  // namespace
}  // namespace pccl::api

using namespace pccl;
using namespace pccl::api;

extern "C" {

pcclResult_t pcclCreateCommunicatorWithConfig(const pcclCommConfig_t *config, pcclComm_t **comm_out) {
    return guarded_initialized([&] {
        if (!config) return fail(invalid("config is NULL"));
        if (!comm_out) return fail(invalid("comm_out is NULL"));
        pcclCommConfig_t whole;
        if (const auto status = complete(*config, whole); !status) return fail(status.error());
        const auto options = to_options(whole);
        if (!options) return fail(options.error());
        *comm_out = new pcclComm_t(*options);
        return pcclSuccess;
    });
}

pcclResult_t pcclCreateCommunicator(const pcclCommCreateParams_t *params, pcclComm_t **comm_out) {
    return guarded_initialized([&] {
        if (!params) return fail(invalid("params is NULL"));
        const int protocol = number(params->master_address.inet.protocol);
        if (protocol != inetIPv4 && protocol != inetIPv6)
            return fail(invalid("params->master_address.inet.protocol is " + std::to_string(protocol) +
                                ", which is unknown. Use inetIPv4 or inetIPv6"));
        if (params->master_address.port == 0)
            return fail(invalid("params->master_address.port is 0. Set the port on which the master listens"));
        const std::string master = to_string(from_c(params->master_address));
        pcclCommConfig_t config;
        set_fresh(config);
        config.master_address = master.c_str();
        config.peer_group = params->peer_group;
        config.p2p_connection_pool_size = params->p2p_connection_pool_size;
        return pcclCreateCommunicatorWithConfig(&config, comm_out);
    });
}

}  // extern "C"
