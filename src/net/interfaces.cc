// See net/interfaces.h.
#include "net/interfaces.h"

#include <bit>
#include <cstring>
#include <memory>

#include <ifaddrs.h>
#include <net/if.h>
#include <netinet/in.h>
#include <sys/stat.h>
#include <unistd.h>

#include "base/read_file.h"

namespace pccl {
namespace {

struct Free {
    void operator()(ifaddrs *list) const { ::freeifaddrs(list); }
};
using Interfaces = std::unique_ptr<ifaddrs, Free>;

Interfaces interfaces() {
    ifaddrs *list = nullptr;
    return Interfaces(::getifaddrs(&list) == 0 ? list : nullptr);
}

bool has(const ifaddrs &entry, const IpAddress &ip) {
    if (!entry.ifa_addr || entry.ifa_addr->sa_family != (ip.v6 ? AF_INET6 : AF_INET)) return false;
    if (ip.v6) {
        sockaddr_in6 v6;
        std::memcpy(&v6, entry.ifa_addr, sizeof v6);
        return std::memcmp(&v6.sin6_addr, ip.octets.data(), 16) == 0;
    }
    sockaddr_in v4;
    std::memcpy(&v4, entry.ifa_addr, sizeof v4);
    return std::memcmp(&v4.sin_addr, ip.octets.data(), 4) == 0;
}

/// The kernel sets IFF_RUNNING up to a second after the carrier, and a program can start sooner.
bool has_carrier(const ifaddrs &entry) {
    constexpr unsigned kLowerUp = 1U << 16U;  // IFF_LOWER_UP of <linux/if.h>, which clashes with <net/if.h>
    return (entry.ifa_flags & (IFF_RUNNING | kLowerUp)) != 0;
}

}  // namespace

std::uint32_t interface_of(const IpAddress &ip) {
    const Interfaces all = interfaces();
    for (const ifaddrs *entry = all.get(); entry; entry = entry->ifa_next) {
        if (has(*entry, ip)) return ::if_nametoindex(entry->ifa_name);
    }
    return 0;
}

bool is_of_this_host(const IpAddress &ip) {
    if (!ip.v6 && ip.octets[0] == 127) return true;
    return interface_of(ip) != 0;
}

std::vector<OwnNetwork> own_networks() {
    std::vector<OwnNetwork> found;
    const Interfaces all = interfaces();
    for (const ifaddrs *entry = all.get(); entry; entry = entry->ifa_next) {
        if (!entry->ifa_addr || !has_carrier(*entry)) continue;
        const bool v6 = entry->ifa_addr->sa_family == AF_INET6;
        if (!v6 && entry->ifa_addr->sa_family != AF_INET) continue;
        const auto read = [v6](const sockaddr *address) {
            IpAddress ip{.v6 = v6};
            const std::size_t at = v6 ? offsetof(sockaddr_in6, sin6_addr) : offsetof(sockaddr_in, sin_addr);
            if (address) std::memcpy(ip.octets.data(), reinterpret_cast<const char *>(address) + at, v6 ? 16 : 4);
            return ip;
        };
        OwnNetwork network{read(entry->ifa_addr)};
        if (network.ip.loopback() || network.ip.link_local()) continue;
        for (const std::uint8_t octet : read(entry->ifa_netmask).octets)
            network.bits = static_cast<std::uint8_t>(network.bits + std::popcount(octet));
        // A TAP device, as ZeroTier has, looks like Ethernet except for that file.
        network.tunnel = (entry->ifa_flags & IFF_POINTOPOINT) != 0 ||
                         ::access((std::string("/sys/class/net/") + entry->ifa_name + "/tun_flags").c_str(), F_OK) == 0;
        found.push_back(network);
    }
    return found;
}

std::vector<IpAddress> own_addresses() {
    std::vector<IpAddress> found;
    for (const OwnNetwork &network : own_networks())
        found.push_back(network.ip);
    return found;
}

/// Machines that were restored from one snapshot have the same boot id, so the addresses count as well.
std::uint64_t host_number() {
    struct stat network {};
    (void)::stat("/proc/thread-self/ns/net", &network);
    std::string facts = read_file("/proc/sys/kernel/random/boot_id") + std::to_string(network.st_ino);
    if (const auto addresses = own_addresses(); !addresses.empty()) facts += to_string(addresses.front());
    std::uint64_t hash = 0xcbf29ce484222325U;  // FNV-1a
    for (const char c : facts)
        hash = (hash ^ static_cast<unsigned char>(c)) * 0x100000001b3U;
    return hash | 1U;
}

IpAddress all_addresses() {
    bool v4 = false, v6 = false;
    const Interfaces all = interfaces();
    for (const ifaddrs *entry = all.get(); entry; entry = entry->ifa_next) {
        const bool usable = (entry->ifa_flags & IFF_LOOPBACK) == 0 && has_carrier(*entry);
        if (!entry->ifa_addr || !usable) continue;
        v4 |= entry->ifa_addr->sa_family == AF_INET;
        v6 |= entry->ifa_addr->sa_family == AF_INET6;
    }
    IpAddress address;
    address.v6 = v6 && !v4;
    return address;
}

std::uint32_t zone_of_interface(std::uint32_t index) {
    const Interfaces all = interfaces();
    for (const ifaddrs *entry = all.get(); entry; entry = entry->ifa_next) {
        if ((entry->ifa_flags & IFF_LOOPBACK) != 0 && ::if_nametoindex(entry->ifa_name) == index) return 0;
    }
    return index;
}

}  // namespace pccl
