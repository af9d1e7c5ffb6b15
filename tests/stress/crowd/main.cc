// pccl-crowd: hundreds of processes on this host join a run at once, reduce, and lose some of their number.
//
// Every member is a fork of this program, because a started program would spend its time in the loader. The members write what
// they have reached to memory that they share with this process.
#include "common/handles.h"

#include <CLI/CLI.hpp>

#include <algorithm>
#include <atomic>
#include <chrono>
#include <csignal>
#include <cstdio>
#include <cstdlib>
#include <new>
#include <string>
#include <sys/mman.h>
#include <sys/prctl.h>
#include <sys/wait.h>
#include <thread>
#include <unistd.h>
#include <vector>

namespace {

using namespace pccl;
using Clock = std::chrono::steady_clock;
using std::chrono::milliseconds;

struct Options {
    std::size_t peers = 256;
    std::size_t kills = 16;
    int operations = 50;
    std::size_t count = 1024;
    int limit_s = 240;
    bool exchange = false;
};

/// The progress of one member, in milliseconds since the start. 0: not reached.
struct Progress {
    std::atomic<long> joined, reduced, recovered;
    std::atomic<int> attempts;  ///< to connect
    std::atomic<bool> wrong;
};

struct alignas(Progress) Shared {
    std::atomic<std::uint16_t> port;
    std::atomic<bool> killed;  ///< the victims are dead
};

const Clock::time_point kBegan = Clock::now();
long now_ms() { return std::max<long>(1, std::chrono::duration_cast<milliseconds>(Clock::now() - kBegan).count()); }

tools::Comm create(const std::string &master) {
    pcclCommConfig_t config{};
    tools::require("pcclCommConfigInit", pcclCommConfigInit(&config));
    config.master_address = master.c_str();
    config.connect_timeout_ms = 60'000;  // hundreds of processes share the cores with the master
    pcclComm_t *comm = nullptr;
    tools::require("pcclCreateCommunicatorWithConfig", pcclCreateCommunicatorWithConfig(&config, &comm));
    return tools::Comm(comm);
}

/// One all-reduce, repeated after losses. Returns the number of members that took part.
std::size_t reduce(pcclComm_t *comm, std::vector<float> &data, Progress &progress) {
    for (;;) {
        std::ranges::fill(data, 1.0F);
        pcclReduceDescriptor_t descriptor{};
        descriptor.count = data.size();
        descriptor.tag = 1;
        descriptor.src_descriptor.datatype = pcclFloat;
        pcclReduceInfo_t info{};
        const pcclResult_t result = pcclAllReduce(data.data(), data.data(), &descriptor, comm, &info);
        if (result == pcclRankConnectionLost) continue;
        tools::require("pcclAllReduce", result);
        if (data.front() != static_cast<float>(info.local_world_size) || data.back() != data.front()) progress.wrong = true;
        return info.local_world_size;
    }
}

/// An all-to-all, for which members without a link make one.
void exchange(pcclComm_t *comm, std::size_t peers, Progress &progress) {
    std::vector<pcclPart_t> parts(peers);
    std::size_t count = 0;
    tools::require("pcclGetParts", pcclGetParts(comm, 1, parts.data(), parts.size(), &count));
    const std::vector<float> from(peers, 1.0F);
    std::vector<float> to(peers);
    pcclReduceDescriptor_t descriptor{};
    descriptor.count = peers;
    descriptor.tag = 2;
    descriptor.src_descriptor.datatype = pcclFloat;
    tools::require("pcclAllToAll",
                   pcclAllToAll(from.data(), to.data(), parts.data(), parts.data(), count, &descriptor, nullptr, comm, nullptr));
    if (to != from) progress.wrong = true;
}

void be_member(const Options &options, const Shared &shared, Progress &progress) {
    tools::require("pcclInit", pcclInit());
    const tools::Comm comm = create("127.0.0.1:" + std::to_string(shared.port));
    const auto world = [&] { return static_cast<std::size_t>(tools::attribute(comm.get(), PCCL_ATTRIBUTE_GLOBAL_WORLD_SIZE)); };
    for (;;) {
        ++progress.attempts;
        const pcclResult_t result = pcclConnect(comm.get());
        if (result == pcclSuccess) break;
        std::fprintf(stderr, "a member cannot connect: %s\n", pcclGetLastError());
        std::this_thread::sleep_for(milliseconds(100));
    }
    while (world() < options.peers) {
        std::this_thread::sleep_for(milliseconds(100));
        tools::require("pcclUpdateTopology", pcclUpdateTopology(comm.get()));
    }
    progress.joined = now_ms();
    if (options.exchange) exchange(comm.get(), options.peers, progress);
    std::vector<float> data(options.count);
    for (int i = 0; i < options.operations; ++i)
        (void)reduce(comm.get(), data, progress);
    progress.reduced = now_ms();
    for (;;) {
        const std::size_t members = reduce(comm.get(), data, progress);
        if (shared.killed && members == options.peers - options.kills && progress.recovered == 0) progress.recovered = now_ms();
    }
}

int serve(Shared &shared) {
    tools::require("pcclInit", pcclInit());
    pcclMasterConfig_t config{};
    tools::require("pcclMasterConfigInit", pcclMasterConfigInit(&config));
    config.listen_address = "127.0.0.1:0";
    const tools::Master master = tools::Master::start(config);
    shared.port = master.port;
    for (;;)
        ::pause();
}

template <class Body> pid_t start(Body &&body) {
    const pid_t child = ::fork();
    if (child != 0) return child;
    ::prctl(PR_SET_PDEATHSIG, SIGKILL);
    try {
        body();
    } catch (const std::exception &error) {
        std::fprintf(stderr, "%s\n", error.what());
    }
    std::_Exit(3);
}

class Crowd {
public:
    explicit Crowd(const Options &options) : options_(options) {
        const std::size_t bytes = sizeof(Shared) + options.peers * sizeof(Progress);
        void *memory = ::mmap(nullptr, bytes, PROT_READ | PROT_WRITE, MAP_SHARED | MAP_ANONYMOUS, -1, 0);
        if (memory == MAP_FAILED) throw std::bad_alloc();
        shared_ = new (memory) Shared{};
        members_ = reinterpret_cast<Progress *>(shared_ + 1);  // zeros are a valid Progress
    }
    ~Crowd() {
        for (const pid_t child : children_)
            ::kill(child, SIGKILL);
        for (const pid_t child : children_)
            ::waitpid(child, nullptr, 0);
    }

    bool run() {
        children_.push_back(start([&] { serve(*shared_); }));
        while (shared_->port == 0)
            std::this_thread::sleep_for(milliseconds(1));
        const long began = now_ms();
        for (std::size_t i = 0; i < options_.peers; ++i)
            children_.push_back(start([&, i] { be_member(options_, *shared_, members_[i]); }));
        const long joined = last(&Progress::joined, 0);
        if (joined == 0) return false;
        int attempts = 0;
        for (std::size_t i = 0; i < options_.peers; ++i)
            attempts += members_[i].attempts;
        std::printf("%zu peers: all joined after %.1f s, with %d attempts\n", options_.peers, seconds(joined - began), attempts);
        const long reduced = last(&Progress::reduced, 0);
        if (reduced == 0) return false;
        std::printf("%d operations took %.1f s\n", options_.operations, seconds(reduced - joined));
        for (std::size_t i = 0; i < options_.kills; ++i)
            ::kill(children_[1 + i * options_.peers / options_.kills], SIGKILL);
        const long killed = now_ms();
        shared_->killed = true;
        const long recovered = last(&Progress::recovered, options_.kills);
        if (recovered == 0) return false;
        std::printf("kill -9 of %zu: every other member had its next result after %.1f s\n", options_.kills,
                    seconds(recovered - killed));
        return std::none_of(members_, members_ + options_.peers, [](const Progress &member) { return member.wrong.load(); });
    }

private:
    static double seconds(long ms) { return static_cast<double>(ms) / 1000; }

    /// Waits until all members but `dead` have reached this. Returns the time of the last one; 0 if the limit is over.
    long last(std::atomic<long> Progress::*what, std::size_t dead) {
        for (;;) {
            std::size_t reached = 0;
            long latest = 0;
            for (std::size_t i = 0; i < options_.peers; ++i) {
                const long at = members_[i].*what;
                reached += at > 0;
                latest = std::max(latest, at);
            }
            std::fflush(stdout);
            if (reached + dead >= options_.peers) return latest;
            if (now_ms() > 1000L * options_.limit_s) {
                std::printf("%zu of %zu members got there within %d s\n", reached, options_.peers - dead, options_.limit_s);
                return 0;
            }
            std::this_thread::sleep_for(milliseconds(20));
        }
    }

    const Options options_;
    Shared *shared_;
    Progress *members_;
    std::vector<pid_t> children_;  ///< the master, then the members
};

}  // namespace

int main(int argc, char **argv) {
    Options options;
    CLI::App app("Hundreds of peers on this host join a run at once, reduce, and lose some of their number.");
    app.add_option("--peers", options.peers, "processes that join (default: 256)");
    app.add_option("--kill", options.kills, "processes that are killed at the same time (default: 16)")
        ->check(CLI::PositiveNumber);
    app.add_option("--operations", options.operations, "all-reduces before that (default: 50)");
    app.add_option("--count", options.count, "elements of each (default: 1024)")->check(CLI::PositiveNumber);
    app.add_flag("--exchange", options.exchange, "make an all-to-all first, which needs a link between every two members");
    app.add_option("--limit", options.limit_s, "seconds after which the run has failed (default: 240)");
    CLI11_PARSE(app, argc, argv);
    return Crowd(options).run() ? 0 : 1;
}
