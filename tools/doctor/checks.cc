// See checks.h.
#include "doctor/checks.h"

#include <algorithm>
#include <chrono>
#include <cmath>
#include <cstdio>
#include <filesystem>
#include <fstream>
#include <sstream>

#include <netdb.h>
#include <sys/resource.h>
#include <sys/socket.h>
#include <sys/statvfs.h>
#include <unistd.h>

#include <openssl/crypto.h>
#include <pccl/master.h>

#include "common/json_format.h"
#include "common/names.h"
#include "common/port.h"
#include "status/keep_text.h"

namespace pccl::doctor {
namespace {

constexpr std::uint16_t kFirstPort = 48149;  ///< of a peer, by default
constexpr double kMostClockError_s = 60;     ///< certificates are valid from a few minutes before they were made
constexpr rlim_t kLeastFiles = 4096;         ///< a peer has up to 16 connections to each other peer
constexpr std::uint64_t kMiB = 1 << 20;
constexpr std::uint64_t kLeastBuffer = 4 * kMiB, kLeastSharedMemory = 512 * kMiB;

std::string text_of(const char *path) {
    std::ifstream file(path);
    std::ostringstream text;
    text << file.rdbuf();
    return text.str();
}

std::string size(std::uint64_t bytes) {
    return bytes >= kMiB ? std::to_string(bytes / kMiB) + " MiB" : std::to_string(bytes / 1024) + " KiB";
}

Finding host_name() {
    const std::string name = tools::host_name();
    addrinfo hints{}, *found = nullptr;
    hints.ai_socktype = SOCK_STREAM;
    const std::string about = "host name", shown = "'" + name + "'";
    if (const int error = ::getaddrinfo(name.c_str(), nullptr, &hints, &found); error != 0)
        return {Grade::warning, about, shown + " has no address (" + ::gai_strerror(error) + ")",
                "PCCL does not need it, but torchrun does: add the name to /etc/hosts with this machine's address"};
    char text[NI_MAXHOST] = "";
    ::getnameinfo(found->ai_addr, found->ai_addrlen, text, sizeof text, nullptr, 0, NI_NUMERICHOST);
    ::freeaddrinfo(found);
    const std::string address = text;
    if (address.starts_with("127.") || address == "::1")
        return {Grade::warning, about, shown + " is " + address + ", which other machines cannot reach",
                "PCCL does not use it. For torchrun over several machines, set this machine's own address in /etc/hosts"};
    return {Grade::good, about, shown + " is " + address, ""};
}

Finding port(const pcclCommConfig_t &config) {
    const std::uint16_t first = config.listen_port_first != 0 ? config.listen_port_first : kFirstPort;
    if (tools::can_listen(first))
        return {Grade::good, "port", "a peer here will listen on TCP port " + std::to_string(first), ""};
    return {Grade::warning, "port", "TCP port " + std::to_string(first) + " is taken, so a peer here will use a later one",
            "open the ports above it in the firewall as well, or set listen_port_first"};
}

Finding congestion_control() {
    const std::string offered = text_of("/proc/sys/net/ipv4/tcp_available_congestion_control");
    if ((" " + offered + " ").find("bbr") != std::string::npos)
        return {Grade::good, "congestion", "bbr is available for long paths", ""};
    return {Grade::warning, "congestion",
            "this machine does not offer bbr, which is several times as fast on long paths with losses",
            "run `modprobe tcp_bbr`, and write tcp_bbr to /etc/modules-load.d/bbr.conf"};
}

/// A connection carries at most its buffer in each round trip.
Finding socket_buffers() {
    std::uint64_t least = UINT64_MAX;
    for (const char *path : {"/proc/sys/net/ipv4/tcp_wmem", "/proc/sys/net/ipv4/tcp_rmem"}) {
        std::istringstream numbers(text_of(path));
        std::uint64_t smallest = 0, usual = 0, largest = 0;
        if (numbers >> smallest >> usual >> largest) least = std::min(least, largest);
    }
    if (least == UINT64_MAX) return {Grade::warning, "buffers", "the limits of socket buffers cannot be read", "mount /proc"};
    const auto mbit = static_cast<int>(static_cast<double>(least) * 8 / 0.1 / 1e6);
    const std::string found = "a connection buffers up to " + size(least) + ", so it carries at most " + std::to_string(mbit) +
                              " Mbit/s over a path of 100 ms";
    if (least >= kLeastBuffer) return {Grade::good, "buffers", found, ""};
    return {Grade::warning, "buffers", found,
            "run `sysctl -w net.ipv4.tcp_wmem='4096 65536 67108864' net.ipv4.tcp_rmem='4096 131072 67108864'`"};
}

Finding file_limit() {
    rlimit limit{};
    ::getrlimit(RLIMIT_NOFILE, &limit);
    const std::string found = "a process may open " + std::to_string(limit.rlim_cur) + " files and connections";
    if (limit.rlim_cur >= kLeastFiles) return {Grade::good, "file limit", found, ""};
    return {limit.rlim_cur < 256 ? Grade::bad : Grade::warning, "file limit",
            found + ", and a peer needs up to 16 for each other peer",
            "run `ulimit -n " + std::to_string(std::max<rlim_t>(kLeastFiles, std::min<rlim_t>(limit.rlim_max, 65536))) +
                "` before the program"};
}

Finding shared_memory() {
    struct statvfs state {};
    if (::statvfs("/dev/shm", &state) != 0)
        return {Grade::warning, "/dev/shm", "it does not exist", "PyTorch's data loaders need it: mount a tmpfs there"};
    const std::uint64_t free = std::uint64_t{state.f_bavail} * state.f_frsize;
    if (free >= kLeastSharedMemory) return {Grade::good, "/dev/shm", size(free) + " are free", ""};
    return {Grade::warning, "/dev/shm", "only " + size(free) + " are free",
            "PCCL needs none, but PyTorch's data loaders do: start the container with --shm-size=8g"};
}

Finding records(const std::string &why_no_aegis) {
    if (why_no_aegis.empty()) return {Grade::good, "records", "links can use AEGIS-128L of libsodium", ""};
    return {Grade::warning, "records", "links will use TLS records, which are about half as fast on a fast network",
            why_no_aegis};
}

}  // namespace

Finding check_version(const std::string &master, const std::string &own) {
    if (master == own) return {Grade::good, "release", "the master and this machine have PCCL " + own, ""};
    return {Grade::bad, "release", "the master has PCCL " + master + ", and this machine " + own,
            "install the same release everywhere; a peer of another one may be refused"};
}

Finding check_clock(double difference) {
    char found[96];
    std::snprintf(found, sizeof found, "this machine's clock is %.1f s %s the master's", std::fabs(difference),
                  difference > 0 ? "ahead of" : "behind");
    if (std::fabs(difference) <= kMostClockError_s) return {Grade::good, "clock", found, ""};
    return {Grade::bad, "clock", found,
            "install an NTP client, for example systemd-timesyncd; logs and certificates of your own need correct clocks"};
}

/// OpenSSL 3.1 has added AES-GCM for vectors of 512 bits.
Finding check_cipher(std::pair<unsigned, unsigned> openssl, const std::string &cpu_flags) {
    const std::string name = "OpenSSL " + std::to_string(openssl.first) + "." + std::to_string(openssl.second);
    const auto has = [&](const std::string &flag) { return (cpu_flags + " ").find(" " + flag + " ") != std::string::npos; };
    if (openssl >= std::pair(3U, 1U) || !has("vaes") || !has("vpclmulqdq") || !has("avx512bw"))
        return {Grade::good, "cipher", "AES-128-GCM of " + name, ""};
    return {Grade::good, "cipher",
            name + " does not use this processor's VAES with AVX-512. If TLS records limit a fast network, install the wheel "
                   "that `make wheel` builds with micromamba, or build with OpenSSL 3.1 or newer",
            ""};
}

std::vector<Finding> check_machine(const pcclCommConfig_t &config, const std::string &why_no_aegis) {
    std::ifstream cpus("/proc/cpuinfo");
    std::string flags;
    while (std::getline(cpus, flags) && !flags.starts_with("flags")) {
    }
    return {host_name(),           port(config),
            congestion_control(),  socket_buffers(),
            file_limit(),          shared_memory(),
            records(why_no_aegis), check_cipher({OPENSSL_version_major(), OPENSSL_version_minor()}, flags)};
}

std::vector<Finding> check_master(const pcclCommConfig_t &config, nlohmann::json &status) {
    using Clock = std::chrono::system_clock;
    const auto seconds = [](Clock::time_point time) { return std::chrono::duration<double>(time.time_since_epoch()).count(); };
    std::string text;
    const double begin = seconds(Clock::now());
    if (pcclReadStatus(&config, pcclStatusRun, 0, &tools::keep_text, &text) != pcclSuccess)
        return {{Grade::bad, "master", pcclGetLastError(),
                 "start pccl-master, open its port, and pass the join string that it prints"}};
    const double end = seconds(Clock::now());
    try {
        status = tools::parse_status(text);
    } catch (const std::runtime_error &newer) {
        return {{Grade::bad, "master", newer.what(), "use one release everywhere"}};
    }
    char words[160];
    std::snprintf(words, sizeof words, "it answers after %.0f ms; the run has %zu members", 1000 * (end - begin),
                  status.at("world_size").get<std::size_t>());
    return {{Grade::good, "master", words, ""},
            check_version(status.at("version"), tools::library_version()),
            check_clock((begin + end) / 2 - status.at("time").get<double>())};
}

}  // namespace pccl::doctor
