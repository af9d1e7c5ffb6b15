// See bottleneck.h. The fields are those of the kernel's scheduler/sched-stats and of tcp(7).
#include "common/bottleneck.h"

#include <linux/tcp.h>
#include <netinet/in.h>
#include <sched.h>
#include <sys/socket.h>

#include <algorithm>
#include <filesystem>
#include <fstream>

namespace pccl::tools {
namespace {

std::filesystem::directory_iterator entries_of(const char *folder) {
    std::error_code none;
    return {folder, none};
}

template <class Value> Value found_or_zero(const std::map<std::string, Value> &map, const std::string &key) {
    const auto found = map.find(key);
    return found == map.end() ? Value{} : found->second;
}

}  // namespace

const char *name_of(Limit limit) {
    return limit == Limit::processor ? "the processor" : limit == Limit::buffers ? "the socket buffers" : "the path";
}

const char *remedy_for(Limit limit) {
    switch (limit) {
    case Limit::processor: return "give each peer more cores; over TCP, PCCL_IO_THREADS sets the number of workers";
    case Limit::buffers: return "raise the last numbers of net.ipv4.tcp_rmem and tcp_wmem at both ends, or use more lanes";
    case Limit::path: break;
    }
    return "only fewer bytes are faster: quantize, or communicate less often";
}

Limit Load::limit() const {
    constexpr double kFull = 0.8, kMostly = 0.7, kNoticeable = 0.25;
    if (!has_connections) return Limit::processor;
    if (short_path && sending - held > kMostly) return Limit::path;
    if (waiting_thread > kFull || cores > kFull) return Limit::processor;
    return held > kNoticeable * sending ? Limit::buffers : Limit::path;
}

std::map<std::string, LoadMeter::Thread> LoadMeter::threads_now() {
    std::map<std::string, Thread> all;
    for (const auto &entry : entries_of("/proc/self/task")) {
        double ran_ns = 0, waited_ns = 0;
        std::ifstream(entry.path() / "schedstat") >> ran_ns >> waited_ns;
        all[entry.path().filename()] = {ran_ns / 1e9, waited_ns / 1e9};
    }
    return all;
}

std::map<std::string, LoadMeter::Socket> LoadMeter::sockets_now() {
    std::map<std::string, Socket> all;
    for (const auto &entry : entries_of("/proc/self/fd")) {
        tcp_info info{};
        socklen_t length = sizeof info;
        if (::getsockopt(std::stoi(entry.path().filename()), IPPROTO_TCP, TCP_INFO, &info, &length) != 0) continue;
        std::error_code closed;
        all[std::filesystem::read_symlink(entry.path(), closed)] = {
            static_cast<double>(info.tcpi_bytes_acked), static_cast<double>(info.tcpi_busy_time) / 1e6,
            static_cast<double>(info.tcpi_rwnd_limited + info.tcpi_sndbuf_limited) / 1e6, info.tcpi_min_rtt / 1e6};
    }
    return all;
}

Load LoadMeter::read() const {
    constexpr double kLeastBytes = 64 << 10, kShortPath_s = 1e-3;
    const double passed_s = std::chrono::duration<double>(std::chrono::steady_clock::now() - began_).count();
    cpu_set_t mask;
    const int cores = ::sched_getaffinity(0, sizeof mask, &mask) == 0 ? CPU_COUNT(&mask) : 1;
    Load load;
    for (const auto &[name, now] : threads_now()) {
        const Thread then = found_or_zero(threads_, name);
        const double ran = (now.ran_s - then.ran_s) / passed_s, wanted = ran + (now.waited_s - then.waited_s) / passed_s;
        load.busiest_thread = std::max(load.busiest_thread, ran);
        load.waiting_thread = std::max(load.waiting_thread, wanted);
        load.cores += wanted / cores;
    }
    double all_bytes = 0;
    for (const auto &[name, now] : sockets_now()) {
        const Socket then = found_or_zero(sockets_, name);
        const double bytes = now.bytes - then.bytes;
        if (bytes < kLeastBytes) continue;
        all_bytes += bytes;
        load.sending += bytes * (now.sending_s - then.sending_s) / passed_s;
        load.held += bytes * (now.held_s - then.held_s) / passed_s;
        load.short_path |= now.least_round_trip_s < kShortPath_s;
    }
    load.has_connections = all_bytes > 0;
    load.sending /= std::max(all_bytes, 1.0);
    load.held /= std::max(all_bytes, 1.0);
    return load;
}

}  // namespace pccl::tools
