// The master's work with many peers: its status (the snapshot, which its thread takes, and the text, which other threads make),
// and all peers joining at once.
#include <map>
#include <set>
#include <vector>

#include <benchmark/benchmark.h>

#include "master/status_text.h"
#include "protocol/master.h"

namespace {

using namespace pccl;
using namespace pccl::protocol;

/// A run whose members have all joined at once, and have reported.
class Run {
public:
    explicit Run(std::uint64_t peers) : master_({}, [n = std::uint8_t{0}]() mutable { return Secret{++n}; }) {
        for (std::uint64_t i = 1; i <= peers; ++i) {
            step(Connected{ConnId{i}, {}});
            send(ConnId{i}, wire::Hello{wire::kMagic, wire::kVersion, {}, {}, 0});
        }
        // The first peer asks now and then whether others are ready.
        std::uint64_t asked = 0;
        for (std::size_t next = 0; next < links_.size(); ++next) {  // each link that is up lets the master order more
            const auto [conn, link] = links_[next];
            now_ = now_ + Duration(std::max<Duration::rep>(1, 5'000'000 / static_cast<Duration::rep>(peers * peers)));
            send(conn, wire::LinkReport{link.other, link.attempt, true, 100, ""});
            if (master_.next_timeout() <= now_) step(MasterTick{});
            if (link.other == PeerId{2}) send(ConnId{1}, wire::AskPending{2, asked++});
        }
        send(ConnId{1}, wire::VoteUpdate{1});
        for (std::uint64_t i = 1; i <= peers; ++i) {
            wire::PeerReport report;
            report.name = "worker-" + std::to_string(i);
            report.host = "host";
            report.version = "2.0.0";
            report.durations = {10};
            report.published = {{"loss", 1.5}, {"step", 10}};
            send(ConnId{i}, report);
        }
    }
    RunStatus status() const { return master_.status(now_); }

private:
    void send(ConnId conn, wire::ToMaster message) { step(Received{conn, std::move(message)}); }
    void step(const MasterInput &input) {
        MasterEffects effects;
        master_.step(now_, input, effects);
        for (const auto &effect : effects) {
            const auto *sent = std::get_if<SendToPeer>(&effect);
            const auto *link = sent ? std::get_if<wire::OpenLink>(&sent->message) : nullptr;
            if (link) links_.push_back({sent->conn, *link});
        }
    }

    Time now_{std::chrono::hours(1)};
    Master master_;
    std::vector<std::pair<ConnId, wire::OpenLink>> links_;
};

const Run &run_of(std::uint64_t members) {
    static std::map<std::uint64_t, std::unique_ptr<Run>> runs;
    auto &run = runs[members];
    if (!run) run = std::make_unique<Run>(members);
    return *run;
}

void join_at_once(benchmark::State &state) {
    const auto peers = static_cast<std::uint64_t>(state.range(0));
    for (auto _ : state) {
        if (Run(peers).status().members.size() != peers) state.SkipWithError("not all peers were admitted");
    }
}
void snapshot(benchmark::State &state) {
    const Run &run = run_of(static_cast<std::uint64_t>(state.range(0)));
    for (auto _ : state)
        benchmark::DoNotOptimize(run.status());
}
void json(benchmark::State &state) {
    const RunStatus status = run_of(static_cast<std::uint64_t>(state.range(0))).status();
    for (auto _ : state)
        benchmark::DoNotOptimize(master::status_json(status, {}));
    state.counters["bytes"] = static_cast<double>(master::status_json(status, {}).size());
}
void metrics(benchmark::State &state) {
    const RunStatus status = run_of(static_cast<std::uint64_t>(state.range(0))).status();
    for (auto _ : state)
        benchmark::DoNotOptimize(master::metrics_text(status, {}));
}

BENCHMARK(join_at_once)->Arg(24)->Arg(28)->Arg(32)->Arg(100)->Arg(200)->Arg(500)->Iterations(1)->Unit(benchmark::kMillisecond);
BENCHMARK(snapshot)->Arg(10)->Arg(100)->Arg(1000)->Unit(benchmark::kMicrosecond);
BENCHMARK(json)->Arg(10)->Arg(100)->Arg(1000)->Unit(benchmark::kMicrosecond);
BENCHMARK(metrics)->Arg(10)->Arg(100)->Arg(1000)->Unit(benchmark::kMicrosecond);

}  // namespace

BENCHMARK_MAIN();
