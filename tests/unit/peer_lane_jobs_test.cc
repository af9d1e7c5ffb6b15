// Two lanes whose frames workers move in both directions at once, over plain TCP and over both kinds of records. The thread
// sanitizer runs these tests with all other unit tests.
#include "peer/link/lane_job.h"

#include <algorithm>
#include <cstring>
#include <future>
#include <random>
#include <vector>

#include <asio/executor_work_guard.hpp>
#include <gtest/gtest.h>

#include "kernel/hash.h"
#include "peer/link/lane.h"
#include "tls/sodium.h"
#include "unit/tls_fixture.h"

namespace pccl::peer {
namespace {

constexpr std::chrono::seconds kLongestWait{60};

/// Names what is between the frames and the socket.
enum class Carrier { plain_tcp, tls_records, aegis_records };

/// Makes two connections to each other over loopback. Each of their four directions can have a worker of its own.
class LaneJobs : public testing::TestWithParam<Carrier> {
protected:
    void SetUp() override {
        if (GetParam() == Carrier::aegis_records && !tls::sodium()) GTEST_SKIP() << tls::why_no_sodium();
        asio::ip::tcp::acceptor acceptor(io, {asio::ip::address_v4::loopback(), 0});
        asio::ip::tcp::socket dialled(io);
        dialled.connect(acceptor.local_endpoint());
        const bool is_plain = GetParam() == Carrier::plain_tcp;
        add(std::move(dialled), is_plain ? nullptr : tls::Session::connect(context_of(1), {run_.name_of(2), ""}));
        add(acceptor.accept(), is_plain ? nullptr : tls::Session::accept(context_of(2)));
        for (bool is_done = false; !std::exchange(is_done, true);) {
            for (Connection &connection : connections_) {
                const StreamResult result = connection.stream.handshake();
                ASSERT_NE(result.state, StreamResult::State::failed) << connection.stream.reason(result);
                is_done = is_done && result.done();
            }
        }
        for (const tls::Session *session : sessions_)
            ASSERT_EQ(session->record_kind(), record_kind());
    }

    /// Starts a lane on the connection with the index `end`.
    std::shared_ptr<Lane> start_lane(std::size_t end, LaneHandler &handler) {
        auto lane = lanes_.emplace_back(std::make_shared<Lane>(std::move(connections_.at(end)), handler));
        lane->use_workers(workers, choice_);
        lane->start();
        return lane;
    }

    /// Runs the event loop until `holds` returns true, and then closes the lanes.
    template <class Condition> void run_and_close(Condition holds) {
        while (!holds() && !HasFailure())
            EXPECT_EQ(io.run_one_for(kLongestWait), 1U);
        for (const auto &lane : lanes_)
            lane->close();
    }

    asio::io_context io{1};
    Workers &workers = Workers::of(io);

private:
    tls::RecordKind record_kind() const {
        return GetParam() == Carrier::aegis_records ? tls::RecordKind::aegis : tls::RecordKind::tls;
    }
    std::shared_ptr<const tls::Context> context_of(std::uint64_t peer) const {
        const tls::Identity identity = run_.peer(peer);
        const tls::Trust trust{{run_.authority.certificate()}, std::nullopt};
        return tls::must(tls::Context::create(tls::Kind::lane, &identity, trust, record_kind()));
    }
    void add(asio::ip::tcp::socket socket, std::unique_ptr<tls::Session> session) {
        socket.non_blocking(true);
        if (session) sessions_.push_back(session.get());
        Stream stream(static_cast<int>(socket.native_handle()), std::move(session));
        connections_.push_back(Connection::over_tcp(std::move(socket), std::move(stream), {}));
    }

    asio::executor_work_guard<asio::io_context::executor_type> guard_{io.get_executor()};
    WorkerChoice choice_{WorkerLimit::of(4, 1)};
    tls::TestRun run_;
    std::vector<const tls::Session *> sessions_;
    std::vector<Connection> connections_;
    std::vector<std::shared_ptr<Lane>> lanes_;
};

INSTANTIATE_TEST_SUITE_P(Over, LaneJobs, testing::Values(Carrier::plain_tcp, Carrier::tls_records, Carrier::aegis_records),
                         [](const testing::TestParamInfo<Carrier> &carrier) {
                             if (carrier.param == Carrier::plain_tcp) return "PlainTcp";
                             return carrier.param == Carrier::tls_records ? "TlsRecords" : "AegisRecords";
                         });

/// Sends bulk frames with a known pattern, and checks the frames that it receives.
class Streamer : public LaneHandler {
public:
    static constexpr int kFrames = 100;

    Intake on_header(Lane &, const wire::FrameHeader &header) override {
        return Intake::take(Buffer(new std::byte[header.bytes]));
    }
    bool on_frame(Lane &, const wire::FrameHeader &header, std::byte *payload, const Buffer &) override {
        EXPECT_TRUE(header.bytes == payload_.size() && std::memcmp(payload, payload_.data(), header.bytes) == 0);
        ++received;
        after_receiving();
        return true;
    }
    bool next_frame(Lane &, OutFrame &frame) override {
        if (taken_ == kFrames) return false;
        ++taken_;
        frame.header.kind = wire::FrameKind::op_open;
        frame.header.bytes = static_cast<std::uint32_t>(payload_.size());
        frame.payload = payload_.data();
        frame.owner = this;
        frame.make = [this] {
            before_writing();
            return kernel::checksum(payload_.data(), payload_.size());
        };
        return true;
    }
    void on_lane_down(Lane &, const std::string &why) override { ADD_FAILURE() << why; }

    int received = 0;
    /// This function runs on the event loop for each frame that arrives.
    std::function<void()> after_receiving = [] {};
    /// This function runs on the thread that writes a frame.
    std::function<void()> before_writing = [] {};

private:
    const std::vector<std::byte> payload_ = tls::pattern(200'003);
    int taken_ = 0;
};

TEST_P(LaneJobs, OneLaneReadsAndWritesOnTwoThreadsAtOnce) {
    Streamer here;
    Streamer there;
    // The first write does not end before workers have read some frames of the same lane. Both directions then run freely.
    constexpr int kReadMeanwhile = 10;
    std::promise<void> were_read;
    const std::future<void> may_write = were_read.get_future();
    here.before_writing = [&, loop = std::this_thread::get_id()] {
        EXPECT_NE(std::this_thread::get_id(), loop);
        EXPECT_EQ(may_write.wait_for(kLongestWait), std::future_status::ready) << "the write keeps the lane from reading";
    };
    here.after_receiving = [&] {
        EXPECT_NE(workers.delivering(), Workers::kNone) << "the event loop has read a bulk frame itself";
        if (here.received == kReadMeanwhile) were_read.set_value();
    };
    start_lane(0, here)->kick();
    start_lane(1, there)->kick();
    run_and_close([&] { return here.received == Streamer::kFrames && there.received == Streamer::kFrames; });
}

/// Sends and receives frames of all sizes. It gives up the memory of some at random moments, and overwrites it.
class Juggler : public LaneHandler {
public:
    static constexpr std::uint32_t kFrames = 300;

    void give_up_memory(Lane &lane) {
        std::vector<std::byte> &memory = random_() % 2 == 0 ? sent_ : received_;
        lane.detach(&memory);
        std::memset(memory.data(), static_cast<unsigned char>(random_()), memory.size());
    }

    Intake on_header(Lane &, const wire::FrameHeader &header) override {
        EXPECT_GE(header.index, next_in_);
        next_in_ = header.index + 1;
        if (header.index % 2 == 0) return Intake::take(Buffer(new std::byte[header.bytes]));
        return {Intake::Action::take, received_.data(), nullptr, &received_, {}};
    }
    bool on_frame(Lane &, const wire::FrameHeader &header, std::byte *payload, const Buffer &) override {
        EXPECT_EQ(kernel::checksum(payload, header.bytes), header.checksum);
        ++complete;
        has_ended = header.index == kFrames;
        return true;
    }
    bool next_frame(Lane &, OutFrame &frame) override {
        if (next_out_ > kFrames) return false;
        frame.header.kind = wire::FrameKind::op_open;
        frame.header.index = next_out_++;
        frame.header.bytes = static_cast<std::uint32_t>(1 + random_() % (random_() % 2 == 0 ? sent_.size() : 100));
        if (frame.header.index == kFrames) {
            frame.keep = Buffer(new std::byte[frame.header.bytes]());
            frame.payload = frame.keep.get();
        } else {
            frame.payload = sent_.data();
            frame.owner = &sent_;
        }
        frame.make = [payload = frame.payload, bytes = frame.header.bytes] { return kernel::checksum(payload, bytes); };
        return true;
    }
    void on_lane_down(Lane &, const std::string &why) override { ADD_FAILURE() << why; }

    /// Counts the frames that have arrived and were not drained.
    std::uint32_t complete = 0;
    bool has_ended = false;

private:
    std::minstd_rand random_{7};  // NOLINT(cert-msc*)
    std::vector<std::byte> sent_{600'000};
    std::vector<std::byte> received_{600'000};
    std::uint32_t next_in_ = 0;
    std::uint32_t next_out_ = 0;
};

TEST_P(LaneJobs, LanesTouchNoMemoryThatWasDetached) {
    Juggler here;
    Juggler there;
    const std::shared_ptr<Lane> lane_here = start_lane(0, here);
    const std::shared_ptr<Lane> lane_there = start_lane(1, there);
    lane_here->kick();
    lane_there->kick();
    unsigned turn = 0;
    run_and_close([&] {
        ++turn;
        if (turn % 14 == 0) here.give_up_memory(*lane_here);
        if (turn % 14 == 7) there.give_up_memory(*lane_there);
        return here.has_ended && there.has_ended;
    });
    EXPECT_TRUE(lane_here->has_worker() && lane_there->has_worker());
    EXPECT_GT(std::min(here.complete, there.complete), Juggler::kFrames / 4);
}

}  // namespace
}  // namespace pccl::peer
