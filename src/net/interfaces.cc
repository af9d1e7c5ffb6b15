// See net/interfaces.h.
#include "net/interfaces.h"

#include <algorithm>
#include <bit>
#include <cstring>
#include <memory>
#include <set>

#include "system/process.h"
#include "system/sockets.h"

namespace pccl {

std::uint32_t interface_of(const IpAddress &ip) {
    for (const sys::Interface &entry : sys::interfaces()) {
        if (entry.ip.v6 == ip.v6 && std::memcmp(entry.ip.octets.data(), ip.octets.data(), ip.v6 ? 16 : 4) == 0)
            return entry.index;
    }
    return 0;
}

bool is_of_this_host(const IpAddress &ip) {
    if (!ip.v6 && ip.octets[0] == 127) return true;
    return interface_of(ip) != 0;
}

std::vector<OwnNetwork> own_networks() {
    std::vector<OwnNetwork> found;
    for (const sys::Interface &entry : sys::interfaces()) {
        if (!entry.is_up || entry.ip.loopback() || entry.ip.link_local()) continue;
        OwnNetwork network{entry.ip, 0, entry.is_tunnel};
        for (const std::uint8_t octet : entry.mask.octets)
            network.bits = static_cast<std::uint8_t>(network.bits + std::popcount(octet));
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

namespace {

/// Those of IPv4 first.
std::vector<std::pair<std::string, IpAddress>> addresses_by_name() {
    std::vector<std::pair<std::string, IpAddress>> found;
    for (const sys::Interface &entry : sys::interfaces()) {
        if (entry.is_up && !entry.ip.link_local()) found.emplace_back(sys::interface_name(entry.index), entry.ip);
    }
    // Clang 14 does not compile std::ranges::stable_partition of GCC 12.
    std::stable_partition(found.begin(), found.end(), [](const auto &entry) { return !entry.second.v6; });
    return found;
}

}  // namespace

std::optional<IpAddress> address_of_interface(std::string_view list, InterfaceList syntax) {
    if (list.empty() || list.starts_with('^')) return std::nullopt;
    const bool by_prefix = syntax == InterfaceList::as_in_nccl && !list.starts_with('=');
    const auto addresses = addresses_by_name();
    constexpr std::string_view kBetween = "=, \t\r\n\"'";
    for (std::size_t at = 0; (at = list.find_first_not_of(kBetween, at)) != std::string_view::npos;) {
        const std::string_view wanted = list.substr(at, list.find_first_of(",\t\r\n\"'", at) - at);
        const std::string_view trimmed = wanted.substr(0, wanted.find_last_not_of(' ') + 1);
        for (const auto &[name, ip] : addresses) {
            if (by_prefix ? name.starts_with(trimmed) : name == trimmed) return ip;
        }
        at += wanted.size();
    }
    return std::nullopt;
}

std::string usable_interfaces() {
    std::set<std::string> seen;
    std::string names;
    for (const auto &[name, ip] : addresses_by_name()) {
        if (seen.insert(name).second) names += (names.empty() ? "" : ", ") + name;
    }
    return names;
}

/// Machines that were restored from one snapshot have the same boot id, so the addresses count as well.
std::uint64_t host_number() {
    std::string facts = sys::network_identity();
    // Journals hold these numbers, so "net:[4026531840]" must count as its digits alone.
    if (const auto at = facts.find("net:["); at != std::string::npos) facts.erase(at, 5).pop_back();
    if (const auto addresses = own_addresses(); !addresses.empty()) facts += to_string(addresses.front());
    std::uint64_t hash = 0xcbf29ce484222325U;  // FNV-1a
    for (const char c : facts)
        hash = (hash ^ static_cast<unsigned char>(c)) * 0x100000001b3U;
    return hash | 1U;
}

IpAddress all_addresses() {
    bool v4 = false, v6 = false;
    for (const sys::Interface &entry : sys::interfaces()) {
        if (entry.is_up && !entry.is_loopback) (entry.ip.v6 ? v6 : v4) = true;
    }
    IpAddress address;
    address.v6 = v6 && !v4;
    return address;
}

std::uint32_t zone_of_interface(std::uint32_t index) {
    for (const sys::Interface &entry : sys::interfaces()) {
        if (entry.is_loopback && entry.index == index) return 0;
    }
    return index;
}

}  // namespace pccl
