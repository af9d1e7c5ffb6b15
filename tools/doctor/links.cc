// See links.h.
#include "doctor/links.h"

#include <algorithm>
#include <array>
#include <atomic>
#include <cmath>
#include <cstdio>
#include <future>
#include <map>
#include <span>
#include <thread>

#include <unistd.h>

#include <pccl/master.h>

#include "common/bottleneck.h"
#include "common/handles.h"
#include "common/names.h"
#include "net/interfaces.h"
#include "status/keep_text.h"

namespace pccl::doctor {
namespace {

using nlohmann::json;

constexpr const char *kName = "pccl-doctor ";
constexpr std::uint64_t kTag = 1;
constexpr int kTriesForNames = 30;
constexpr std::size_t kFew = 2, kMany = 1 << 20;  ///< floats; a packet holds a few hundred

/// Short enough for the name of a peer.
std::string own_name() { return kName + tools::host_name().substr(0, 63) + " " + std::to_string(::getpid()); }

/// Null if the master does not answer.
json status_of(const pcclCommConfig_t &config) {
    std::string text;
    const pcclResult_t result = pcclReadStatus(&config, pcclStatusRun, 0, &tools::keep_text, &text);
    return result == pcclSuccess ? json::parse(text) : json();
}

bool has_unnamed_member(const json &status) {
    return std::ranges::any_of(status.at("members"), [](const json &member) { return member.at("name") == ""; });
}

/// "host at 10.0.0.2" for a member of the status.
std::string label(const json &member) {
    const std::string address = member.at("address");
    return member.at("host").get<std::string>() + " at " + address.substr(0, address.rfind(':'));
}

std::size_t machines_in(const json &status) {
    return status.is_null() ? 0 : status.at("world_size").get<std::size_t>() + status.at("newcomers").size();
}

/// Why machines are missing, as the master sees it.
std::vector<Finding> missing(const json &status, int machines, std::chrono::seconds limit) {
    if (status.is_null()) return {{Grade::bad, "master", "it no longer answers", "look at its log"}};
    const std::size_t come = machines_in(status);
    std::vector<Finding> all;
    if (come < static_cast<std::size_t>(machines))
        all.push_back(
            {Grade::bad, "machines",
             std::to_string(come) + " of " + std::to_string(machines) + " came within " + std::to_string(limit.count()) + " s",
             "start pccl-doctor with the same --machines on each of them at about the same time"});
    for (const json &newcomer : status.at("newcomers"))
        all.push_back({Grade::bad, "path", label(newcomer) + " cannot join: " + newcomer.at("waits").get<std::string>(),
                       "start the master with --relay, or open TCP port 48149 and the next ones at one end of each path"});
    return all;
}

Status reduce_to_largest(const pcclComm_t *comm, std::span<float> values) {
    pcclReduceDescriptor_t descriptor{};
    descriptor.count = values.size();
    descriptor.op = pcclMax;
    descriptor.tag = kTag;
    descriptor.src_descriptor.datatype = pcclFloat;
    const pcclResult_t result = pcclAllReduce(values.data(), values.data(), &descriptor, comm, nullptr);
    return result == pcclSuccess ? Status() : Error{result, pcclGetLastError()};
}

Status reduce(const pcclComm_t *comm, std::size_t count) {
    std::vector<float> values(count, 1.0F);
    return reduce_to_largest(comm, values);
}

/// Repeats an all-reduce, twice as large each time, until one takes long enough to show what limits it.
Finding speed_limit(const pcclComm_t *comm, int machines) {
    constexpr std::size_t kMost = 32 * kMany;
    constexpr float kLongEnough_s = 0.5F;
    for (std::size_t count = kMany;; count *= 2) {
        std::vector<float> values(count, 1.0F);
        std::uint32_t bits = 1;
        for (float &value : values)  // hard to compress
            value = static_cast<float>(bits = bits * 1664525U + 1013904223U);
        std::array<float, 2> found{};
        Status outcome = reduce_to_largest(comm, found);  // all begin together
        const tools::LoadMeter meter;
        const auto began = std::chrono::steady_clock::now();
        if (outcome) outcome = reduce_to_largest(comm, values);
        found = {std::chrono::duration<float>(std::chrono::steady_clock::now() - began).count(),
                 static_cast<float>(meter.read().limit())};
        if (outcome) outcome = reduce_to_largest(comm, found);
        if (!outcome) return {Grade::bad, "speed", outcome.what(), "see the page 'A run hangs'"};
        if (found[0] < kLongEnough_s && count < kMost) continue;
        const auto limit = static_cast<tools::Limit>(found[1]);
        const double mbit = 64.0 * static_cast<double>(count) * (machines - 1) / machines / static_cast<double>(found[0]) / 1e6;
        const bool mendable = limit == tools::Limit::buffers;
        return {mendable ? Grade::warning : Grade::good, "speed",
                "an all-reduce sends " + std::to_string(std::lround(mbit)) + " Mbit/s, limited by " + tools::name_of(limit),
                mendable ? tools::remedy_for(limit) : ""};
    }
}

/// Joins the run and waits until all machines have. Nullptr: not all came within the limit; `then` is the last status with
/// the most machines, because those that started earlier have left by then. It is null if the master no longer answers.
tools::Comm join(const pcclCommConfig_t &config, int machines, std::chrono::seconds limit, json &then) {
    pcclComm_t *handle = nullptr;
    tools::require("pcclCreateCommunicatorWithConfig", pcclCreateCommunicatorWithConfig(&config, &handle));
    tools::Comm comm(handle);
    std::promise<void> joined;
    std::atomic<bool> late = false;
    std::thread watch([&, in_time = joined.get_future()] {
        const auto end = std::chrono::steady_clock::now() + limit;
        while (!late) {
            const auto next = std::min(end, std::chrono::steady_clock::now() + std::chrono::seconds(1));
            if (in_time.wait_until(next) == std::future_status::ready) return;
            late = next == end;
            json status = status_of(config);
            if (machines_in(status) >= machines_in(then) || (late && status.is_null())) then = std::move(status);
        }
        static_cast<void>(pcclAbort(handle));
    });
    pcclResult_t result = pcclConnect(handle);
    while (result == pcclSuccess && !late && tools::attribute(handle, PCCL_ATTRIBUTE_GLOBAL_WORLD_SIZE) < machines) {
        std::this_thread::sleep_for(std::chrono::milliseconds(20));
        result = pcclUpdateTopology(handle);
    }
    const std::string why = result == pcclSuccess ? "" : pcclGetLastError();
    joined.set_value();
    watch.join();
    if (late) return nullptr;
    if (result != pcclSuccess) throw std::runtime_error(why);
    return comm;
}

/// This machine's address and its paths to the others, as the master and the machines have measured them.
std::vector<Finding> measured(const json &status, const std::string &name) {
    if (status.is_null()) return missing(status, 0, {});
    std::map<std::uint64_t, json> members;
    std::uint64_t self = 0;
    for (const json &member : status.at("members")) {
        members[member.at("peer")] = member;
        if (member.at("name") == name) self = member.at("peer");
    }
    std::vector<Finding> all;
    const std::string address = members[self].at("address"), host = address.substr(0, address.rfind(':'));
    const auto ip = parse_ip(host.starts_with('[') ? host.substr(1, host.size() - 2) : host);
    if (ip && !is_of_this_host(*ip))
        all.push_back({Grade::good, "address", "this machine is behind a router (NAT) with the address " + host, ""});
    for (const json &link : status.at("links")) {
        const std::uint64_t first = link.at("first"), second = link.at("second");
        if (first != self && second != self) continue;
        const std::string to = "to " + label(members[first == self ? second : first]);
        if (!link.at("up").get<bool>()) {
            all.push_back(
                {Grade::warning, "path", to + " there is none: " + link.at("why").get<std::string>(),
                 "traffic takes another way around the ring; open a port at one end, or start the master with --relay"});
            continue;
        }
        char words[96];
        std::snprintf(words, sizeof words, ": round trip %.1f ms, %.0f Mbit/s out, %.0f Mbit/s in",
                      1000 * link.at("round_trip_s").get<double>(),
                      link.at(first == self ? "mbit_forth" : "mbit_back").get<double>(),
                      link.at(first == self ? "mbit_back" : "mbit_forth").get<double>());
        const std::string way = link.value("way", "direct");
        if (way == "relayed") {
            all.push_back(
                {Grade::warning, "path", to + words + ", relayed", "forward a port to one of the two for a direct path"});
            continue;
        }
        const char *const how = way == "punched" ? ", through routers" : way == "memory" ? ", shared memory" : ", direct";
        all.push_back({Grade::good, "path", to + words + how, ""});
    }
    return all;
}

}  // namespace

std::vector<Finding> check_links(pcclCommConfig_t config, json status, int machines, std::chrono::seconds limit) {
    // The master learns the name of a new member a moment after it has joined.
    for (int tries = 0; tries < kTriesForNames && has_unnamed_member(status); ++tries) {
        std::this_thread::sleep_for(std::chrono::milliseconds(100));
        if (json next = status_of(config); !next.is_null()) status = std::move(next);
    }
    for (const json &member : status.at("members")) {
        if (!member.at("name").get<std::string>().starts_with(kName))
            return {{Grade::warning, "paths", "the run has members already, so the paths were not measured",
                     "start pccl-doctor --machines before the trainers, or look at the paths on the status page"}};
    }
    const std::string name = own_name();
    config.name = name.c_str();
    json then;
    const tools::Comm comm = join(config, machines, limit, then);
    if (!comm) return missing(then, machines, limit);
    if (const Status few = reduce(comm.get(), kFew); !few)
        return {{Grade::bad, "path", few.what(), "see the page 'A run hangs'"}};
    if (const Status many = reduce(comm.get(), kMany); !many)
        return {{Grade::bad, "packet size", "small messages arrive, and large ones do not: " + many.what(),
                 "a router drops large packets silently: run `sysctl -w net.ipv4.tcp_mtu_probing=1` on each machine, or lower "
                 "the MTU "
                 "with `ip link set dev INTERFACE mtu 1280`"}};
    tools::require("pcclOptimizeTopology", pcclOptimizeTopology(comm.get()));
    std::vector<Finding> all = measured(status_of(config), name);
    all.push_back(speed_limit(comm.get(), machines));  // so nobody leaves before all have read the status
    return all;
}

}  // namespace pccl::doctor
