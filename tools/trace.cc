// pccl-trace: joins the traces of several peers into one file for https://ui.perfetto.dev, with an arrow from the peer that sent
// each frame to the peer that received it.
#include <algorithm>
#include <cstdint>
#include <cstdio>
#include <fstream>
#include <map>
#include <sstream>
#include <stdexcept>
#include <string>
#include <vector>

#include <CLI/CLI.hpp>
#include <nlohmann/json.hpp>

#include "common/command_line.h"
#include "common/json_format.h"
#include "common/say.h"

namespace {

using nlohmann::json;

constexpr int kFailure = 1;
constexpr int kNewestFormat = 1;

constexpr const char *kHelp = R"(
Every peer writes its last 16384 events: after `pccl-ctl traces`, after a failed call if PCCL_TRACE_DIR is set, on SIGUSR1 if
PCCL_TRACE_SIGNAL=1 is set, or with pcclWriteTrace. Copy the files to one machine, and join them:

  pccl-trace merge peer1.json peer2.json peer3.json --output run.json

Open the result at https://ui.perfetto.dev. Exit status: 0, 1 if a file cannot be used, 64 for an error in the command line.
)";

struct Trace {
    std::string file;
    json about, events;

    bool on_master_clock() const { return about.at("master_clock"); }
    double to_wall() const { return about.at("wall_minus_trace_us"); }
};

Trace read(const std::string &file) {
    std::ifstream in(file);
    if (!in) throw std::runtime_error("cannot read " + file);
    try {
        json all = json::parse(in);
        pccl::tools::require_format(all.at("metadata").at("pccl"), "format", kNewestFormat, "the trace " + file);
        Trace trace{file, all.at("metadata").at("pccl"), std::move(all.at("traceEvents"))};
        (void)trace.on_master_clock();
        (void)trace.to_wall();
        return trace;
    } catch (const json::exception &) {
        throw std::runtime_error(file + " is not a trace of a PCCL peer");
    }
}

/// Moves all events of a trace in time.
void shift(Trace &trace, double us) {
    for (json &event : trace.events) {
        if (event.contains("ts")) event["ts"] = event["ts"].get<double>() + us;
    }
}

/// Brings all traces to one clock: that of the master if each knows it, otherwise the clocks of the hosts.
void align(std::vector<Trace> &traces) {
    const auto without = std::ranges::find_if(traces, [](const Trace &trace) { return !trace.on_master_clock(); });
    if (without != traces.end()) {
        std::fprintf(stderr,
                     "pccl-trace: warning: %s has no time of the master, so the clocks of the hosts are used. They can differ\n",
                     without->file.c_str());
        for (Trace &trace : traces)
            shift(trace, trace.to_wall());
    }
    double first = 1e300;
    for (const Trace &trace : traces) {
        for (const json &event : trace.events)
            first = std::min(first, event.value("ts", first));
    }
    for (Trace &trace : traces)
        shift(trace, -first);
}

/// A frame at one of its ends. The arrow begins and ends inside these slices.
struct End {
    json place;  ///< pid, tid and ts
    bool known = false;
};

/// Returns the number of frames whose two ends are known.
std::size_t add_arrows(json &events) {
    std::map<std::string, std::pair<End, End>> frames;
    for (const json &event : events) {
        if (event.value("cat", "") != "frame") continue;
        const std::string id = event.at("args").at("frame");
        const bool sent = std::stoull(id) == event.at("pid").get<std::uint64_t>();  // it begins with the sender's number
        const json place = {{"pid", event.at("pid")},
                            {"tid", event.at("tid")},
                            {"ts", event.at("ts").get<double>() + event.at("dur").get<double>() / 2}};
        auto &[from, to] = frames[id];
        (sent ? from : to) = {place, true};
    }
    std::size_t arrows = 0;
    for (const auto &[id, ends] : frames) {
        if (!ends.first.known || !ends.second.known) continue;
        ++arrows;
        for (const char *phase : {"s", "f"}) {
            json arrow = *phase == 's' ? ends.first.place : ends.second.place;
            arrow.update({{"ph", phase}, {"id", arrows}, {"cat", "frame"}, {"name", "frame"}, {"bp", "e"}});
            events.push_back(std::move(arrow));
        }
    }
    return arrows;
}

void merge(const std::vector<std::string> &files, const std::string &output) {
    std::vector<Trace> traces;
    for (const std::string &file : files)
        traces.push_back(read(file));
    for (const Trace &trace : traces) {
        if (trace.about.at("run") != traces.front().about.at("run"))
            throw std::runtime_error(trace.file + " and " + traces.front().file + " are from different runs");
    }
    align(traces);
    json events = json::array(), about = json::array();
    double error = 0;
    for (Trace &trace : traces) {
        error = std::max(error, trace.about.value("clock_error_us", 0.0));
        about.push_back(trace.about);
        for (json &event : trace.events)
            events.push_back(std::move(event));
    }
    const std::size_t arrows = add_arrows(events);
    std::ofstream out(output);
    out << json{{"displayTimeUnit", "ms"}, {"metadata", {{"pccl", about}}}, {"traceEvents", events}};
    if (!out.flush()) throw std::runtime_error("cannot write " + output);
    std::printf("%s: %zu peers, %zu events, %zu frames seen at both ends; clocks agree within %.1f ms. Open it at "
                "https://ui.perfetto.dev\n",
                output.c_str(), traces.size(), events.size(), arrows, 2 * error / 1000);
}

}  // namespace

int main(int argc, char **argv) {
    std::vector<std::string> files;
    std::string output = "run-trace.json";
    CLI::App app{"Joins traces of the peers of a run.", "pccl-trace"};
    app.footer(kHelp);
    app.require_subcommand(1);
    auto *join = app.add_subcommand("merge", "join the traces of several peers into one file");
    join->add_option("files", files, "files that peers have written")->required()->type_name("FILE");
    join->add_option("--output,-o", output, "the file to write")->type_name("FILE")->capture_default_str();
    if (const auto status = pccl::tools::CommandLine(argc, argv).parse(app)) return *status;
    try {
        merge(files, output);
    } catch (const std::exception &error) {
        pccl::tools::say("pccl-trace", error.what());
        return kFailure;
    }
    return 0;
}
