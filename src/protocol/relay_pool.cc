// See relay_pool.h.
#include "protocol/relay_pool.h"

#include <algorithm>
#include <set>
#include <tuple>

namespace pccl::protocol {
namespace {

/// After this many relays have failed, a pair takes the master's own, which every peer reaches.
constexpr std::size_t kBeforeOwnRelay = 2;

}  // namespace

void RelayPool::add(Time now, ConnId conn, const wire::OfferRelay &offer, const IpAddress &seen) {
    SocketAddress address = offer.advertised;
    if (address.ip.unspecified() && !seen.loopback()) address.ip = seen;
    relays_[conn] = {address, now, offer, seen};
    const auto interval_ms = static_cast<std::uint32_t>(options_.heartbeat_interval.count() / 1000);
    outbox_.send(conn, wire::RelayAccepted{interval_ms});
    outbox_.log(LogLevel::info, name_of(conn) + " is ready", conn == kOwnRelay ? Event::none : Event::remark);
}

void RelayPool::hear(Time now, ConnId conn) {
    if (const auto relay = relays_.find(conn); relay != relays_.end()) relay->second.last_heard = now;
}

void RelayPool::lose(ConnId conn, const std::string &why) {
    outbox_.log(LogLevel::warn, name_of(conn) + " was lost: " + why, Event::remark);
    relays_.erase(conn);
}

void RelayPool::watch(Time now) {
    for (const auto &[conn, relay] : std::map(relays_)) {
        if (conn == kOwnRelay) continue;
        if (now - relay.last_heard < options_.heartbeat_timeout) {
            outbox_.send(conn, wire::Heartbeat{});
            continue;
        }
        outbox_.close(conn, "it is silent");
        lose(conn, "silent for " + pccl::to_string(now - relay.last_heard));
    }
}

void RelayPool::close_links_of(PeerId id) {
    for (const auto &[conn, relay] : relays_)
        outbox_.send(conn, wire::CloseLink{id});
}

PathMemory::Relays RelayPool::numbers() const {
    PathMemory::Relays numbers;
    for (const auto &[conn, relay] : relays_)
        numbers.push_back(conn.value);
    return numbers;
}

std::vector<std::string> RelayPool::addresses() const {
    std::vector<std::string> texts;
    texts.reserve(relays_.size());
    for (const auto &[conn, relay] : relays_)
        texts.push_back(conn == kOwnRelay ? "master" : pccl::to_string(relay.address));
    return texts;
}

ConnId RelayPool::choose(const LinkBook &links, const LinkBook::Pair &pair) const {
    std::map<std::uint64_t, std::size_t> load;
    std::map<std::uint64_t, std::size_t> doubts;
    for (const auto &[ends, link] : links.all())
        ++load[link.search.relay];
    for (const PeerId id : {pair.first, pair.second}) {
        std::set<std::uint64_t> doubted;
        for (const auto &[other, link] : links.of(id))
            doubted.insert(link->paths.failed_relays().begin(), link->paths.failed_relays().end());
        for (const auto &[other, link] : links.of(id)) {
            if (link->relayed()) doubted.erase(link->search.relay);
        }
        for (const std::uint64_t relay : doubted)
            ++doubts[relay];
    }
    const PathMemory::Relays &failed = links.find(pair.first, pair.second)->paths.failed_relays();
    const auto rank = [&](const auto &entry) {
        const std::uint64_t relay = entry.first.value;
        const auto found = std::ranges::find(failed, relay);
        return std::tuple(found == failed.end() ? 0 : 1 + (found - failed.begin()),
                          failed.size() >= kBeforeOwnRelay && entry.first != kOwnRelay, doubts[relay], load[relay]);
    };
    return std::ranges::min_element(relays_, {}, rank)->first;
}

void RelayPool::describe(ConnId conn, const Location &from, wire::UseRelay &use) const {
    const Relay &relay = relays_.at(conn);
    describe_relay(from, relay.offer, relay.seen, use);
}

std::string RelayPool::name_of(ConnId conn) const {
    return conn == kOwnRelay ? "the master's relay" : "the relay at " + pccl::to_string(relays_.at(conn).address);
}

}  // namespace pccl::protocol
