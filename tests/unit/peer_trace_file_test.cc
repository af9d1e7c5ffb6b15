// The flight recorder and the file that it becomes.
#include <csignal>
#include <cstdlib>
#include <filesystem>
#include <fstream>

#include <gtest/gtest.h>
#include <nlohmann/json.hpp>

#include "peer/trace/trace_file.h"
#include "peer/trace/tracer.h"

namespace pccl::peer {
namespace {

using namespace std::chrono_literals;
using nlohmann::json;

TraceEvent call(std::uint64_t tag) {
    TraceEvent event;
    event.end = monotonic_now();
    event.name = "all-reduce";
    event.tag = tag;
    event.bytes = 8;
    event.duration_us = 50;
    event.kind = TraceEvent::Kind::call;
    return event;
}

json events_of(const FlightRecorder &recorder, PeerId self = PeerId{1}) {
    TraceOrigin origin;
    origin.peer = self;
    origin.name = "a \"name\"\xff";
    return json::parse(trace_text(recorder.trace(), origin)).at("traceEvents");
}

TEST(FlightRecorder, KeepsTheLastEventsInOrder) {
    FlightRecorder recorder;
    for (std::uint64_t tag = 0; tag < FlightRecorder::kEvents + 5; ++tag)
        recorder.add(call(tag));
    const Trace trace = recorder.trace();
    ASSERT_EQ(trace.events.size(), FlightRecorder::kEvents);
    EXPECT_EQ(trace.events.front().tag, 5u);
    EXPECT_EQ(trace.events.back().tag, FlightRecorder::kEvents + 4);
}

TEST(FlightRecorder, NotesWhoseTextIsGoneAreEmpty) {
    FlightRecorder recorder;
    for (std::size_t i = 0; i < FlightRecorder::kTexts + 1; ++i)
        recorder.note(std::to_string(i) + std::string(2 * FlightRecorder::kLongestText, 'x'));
    const Trace trace = recorder.trace();
    EXPECT_EQ(trace.text(trace.events.front()), "");
    EXPECT_EQ(trace.text(trace.events[1]).size(), FlightRecorder::kLongestText);
    EXPECT_TRUE(trace.text(trace.events.back()).starts_with(std::to_string(FlightRecorder::kTexts)));
}

TEST(TraceFile, FrameHasTheSameNameAtBothEnds) {
    wire::FrameHeader header;
    header.kind = wire::FrameKind::reduce_chunk;
    header.tag = 7;
    header.aux = 3;
    header.bytes = 100;
    FlightRecorder sender, receiver;
    sender.frame(TraceEvent::Kind::sent, header, PeerId{2}, 1, Time{monotonic_now().since_origin - 2ms});
    receiver.frame(TraceEvent::Kind::received, header, PeerId{1}, 0, {});
    const json sent = events_of(sender, PeerId{1}).back(), received = events_of(receiver, PeerId{2}).back();
    EXPECT_EQ(sent["args"]["frame"], received["args"]["frame"]);
    EXPECT_EQ(sent["args"]["frame"], "1>2 reduce_chunk:0:7:0:0:3:0");
    EXPECT_GE(sent["dur"], 2000);
}

TEST(TraceFile, FramesOfOneLaneDoNotOverlap) {
    FlightRecorder recorder;
    for (int i = 0; i < 5; ++i)
        recorder.frame(TraceEvent::Kind::sent, {}, PeerId{2}, 0, Time{monotonic_now().since_origin - 5ms});
    std::int64_t last = 0;
    for (const json &event : events_of(recorder)) {
        if (event["ph"] != "X") continue;
        EXPECT_GE(event["ts"].get<std::int64_t>(), last);
        EXPECT_GT(event["dur"].get<std::int64_t>(), 0);
        last = event["ts"].get<std::int64_t>() + event["dur"].get<std::int64_t>();
    }
    EXPECT_GT(last, 0);
}

TEST(TraceFile, TimesAreThoseOfTheMaster) {
    FlightRecorder recorder;
    recorder.add(call(1));
    TraceOrigin origin;
    const json own = json::parse(trace_text(recorder.trace(), origin));
    origin.clock = protocol::ClockOffset::Estimate{1h, 5ms};
    const json masters = json::parse(trace_text(recorder.trace(), origin));
    EXPECT_EQ(masters["traceEvents"].back()["ts"].get<std::int64_t>() - own["traceEvents"].back()["ts"].get<std::int64_t>(),
              Duration(1h).count());
    EXPECT_EQ(masters["metadata"]["pccl"]["clock_error_us"], 5000);
    EXPECT_FALSE(own["metadata"]["pccl"]["master_clock"]);
}

TEST(Tracer, CountsTheSignalOnlyIfTheEnvironmentAsksForIt) {
    ::setenv("PCCL_TRACE_SIGNAL", "1", 1);
    watch_trace_signal();
    Tracer tracer("", [](const std::string &) {});
    EXPECT_FALSE(tracer.signalled());
    ::raise(SIGUSR1);
    EXPECT_TRUE(tracer.signalled());
    EXPECT_FALSE(tracer.signalled());
}

TEST(Tracer, WritesForFailuresOnlyIfAFolderIsNamed) {
    const auto nothing = [](const std::string &) {};
    const Tracer none("", nothing), some("/tmp", nothing);
    EXPECT_FALSE(none.wants(pcclRankConnectionLost, monotonic_now()));
    EXPECT_TRUE(some.wants(pcclRankConnectionLost, monotonic_now()));
    EXPECT_FALSE(some.wants(pcclTooFewPeers, monotonic_now()));
}

TEST(Tracer, WritesOneFileInTenSecondsAndKeepsTen) {
    const std::string folder = testing::TempDir() + "/pccl-traces-" + std::to_string(::getpid());
    std::atomic<int> written{0};
    {
        Tracer tracer(folder, [&](const std::string &) { ++written; });
        Time now = monotonic_now();
        for (int i = 0; i < 12; ++i) {
            while (written < i)
                std::this_thread::yield();
            while (!tracer.may_write(now))
                std::this_thread::yield();
            tracer.write(now, Trace{}, TraceOrigin{});
            EXPECT_FALSE(tracer.may_write(now + 9s));
            now = now + 10s;
        }
    }
    EXPECT_EQ(written, 12);
    EXPECT_EQ(std::distance(std::filesystem::directory_iterator(folder), {}), 10);
    std::filesystem::remove_all(folder);
}

}  // namespace
}  // namespace pccl::peer
