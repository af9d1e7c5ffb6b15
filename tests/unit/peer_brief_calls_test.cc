// Counts what a brief call pays on a link whose large calls have used workers: the jobs, and the lanes that its frames take.
#include <set>
#include <vector>

#include <gtest/gtest.h>

#include "kernel/hash.h"
#include "peer/link/link_table.h"

namespace pccl::peer {
namespace {

constexpr std::size_t kWorkersOfSixteenCores = 15;

/// A peer with one link over loopback. A call sends chunks to the other peer, and receives as many.
class CallingPeer final : public LinkOwner, public FrameConsumer {
public:
    CallingPeer(asio::io_context &io, PeerId self) : links(io, *this, options_) {
        links.add_consumer(*this);
        links.set_identity(Secret{1}, self, std::chrono::seconds(60));
        EXPECT_TRUE(links.listen());
    }

    void make_link(const CallingPeer &other, bool dials) {
        wire::OpenLink how;
        how.other = other.links.self();
        how.attempt = ++attempts_;
        how.dial = dials;
        how.address = {*parse_ip("127.0.0.1"), other.links.port()};
        how.token = Secret{2};
        link = nullptr;
        links.make(how);
    }

    /// Replaces the previous call.
    void begin_call(bool is_brief) {
        link->remove_producer(&call_);
        call_.is_brief = is_brief;
        ++call_.tag;
        link->add_producer(&call_);
    }
    void send(int chunks) {
        call_.chunks_due += chunks;
        link->kick();
    }

    /// Returns the numbers of the lanes over which the current call has sent.
    std::set<int> lanes_of_call() {
        std::set<int> lanes;
        for (const TraceEvent &event : links.recorder().trace().events) {
            if (event.kind == TraceEvent::Kind::sent && event.tag == call_.tag) lanes.insert(event.lane);
        }
        return lanes;
    }

    void on_link_up(Link &up) override { link = &up; }
    void on_link_down(Link &, const std::string &why) override { ADD_FAILURE() << why; }
    std::vector<wire::FrameKind> kinds() const override { return {wire::FrameKind::reduce_chunk}; }
    Intake prepare_receive(Link &, const wire::FrameHeader &header) override {
        Intake intake = Intake::take(Buffer(new std::byte[header.bytes]));
        intake.brief = call_.is_brief;
        return intake;
    }
    bool receive(Link &, const wire::FrameHeader &, std::byte *, const Buffer &) override {
        ++received;
        return true;
    }
    void clear(const Error &) override {}

private:
    struct Call final : Producer {
        bool produce(Link &, OutFrame &frame) override {
            if (chunks_due == 0) return false;
            --chunks_due;
            frame.header.kind = wire::FrameKind::reduce_chunk;
            frame.header.tag = tag;
            frame.header.bytes = static_cast<std::uint32_t>(chunk.size());
            frame.header.checksum = checksum;
            frame.payload = chunk.data();
            frame.owner = this;
            return true;
        }
        bool brief() const override { return is_brief; }

        const std::vector<std::byte> chunk{std::size_t{64} << 10};
        const std::uint64_t checksum = kernel::checksum(chunk.data(), chunk.size());
        bool is_brief = false;
        std::uint64_t tag = 0;
        int chunks_due = 0;
    };

    static Options options_with_workers() {
        Options options;
        options.security.insecure = true;
        options.local_links = false;
        options.compression = Compression::off;
        options.listen_host = "127.0.0.1";
        options.port_first = 0;
        options.port_last = 0;
        options.workers = WorkerLimit::of(kWorkersOfSixteenCores, 16);
        return options;
    }

    const Options options_ = options_with_workers();
    Call call_;
    std::uint32_t attempts_ = 0;

public:
    LinkTable links;
    Link *link = nullptr;
    int received = 0;
};

/// Makes two peers whose link has a lane for each worker, and whose last frame on every lane was moved by a worker.
class BriefCall : public testing::Test {
protected:
    void SetUp() override {
        // A busy machine can delay the handshake so much that loopback looks like a long path.
        do {
            there.make_link(here, false);
            here.make_link(there, true);
            run_until([&] { return here.link && there.link; });
            if (HasFailure()) return;
        } while (std::max(here.link->round_trip(), there.link->round_trip()) >= kLongPath);
        begin_calls(false);
        exchange(1);
        here.links.tick(monotonic_now(), std::nullopt);
        there.links.tick(monotonic_now(), std::nullopt);
        run_until([&] { return std::min(here.link->sending_lanes(), there.link->sending_lanes()) == kWorkersOfSixteenCores; });
        exchange(60);
        run_until([&] { return !workers.active(); });
        ASSERT_EQ(here.lanes_of_call().size(), kWorkersOfSixteenCores);
        ASSERT_GE(workers.jobs_since_rest(), 4U * 60) << "each chunk is written and read by a job";
        workers.rest();
    }
    void TearDown() override {
        here.links.shut();
        there.links.shut();
    }

    template <class Condition> void run_until(Condition holds) {
        const Time end = monotonic_now() + std::chrono::seconds(60);
        while (!holds() && !HasFailure()) {
            ASSERT_LT(monotonic_now(), end);
            io.run_one_for(std::chrono::milliseconds(5));
        }
    }
    void begin_calls(bool are_brief) {
        here.begin_call(are_brief);
        there.begin_call(are_brief);
    }
    /// Sends this many chunks in each direction, and waits for them.
    void exchange(int chunks) {
        const int expected = here.received + chunks;
        here.send(chunks);
        there.send(chunks);
        run_until([&] { return here.received == expected && there.received == expected; });
    }

    asio::io_context io{1};
    Workers &workers = Workers::of(io);
    CallingPeer here{io, PeerId{1}};
    CallingPeer there{io, PeerId{2}};
};

TEST_F(BriefCall, TakesNoJobAndOneLaneAfterALargeCall) {
    begin_calls(true);
    for (int chunk = 0; chunk < 16; ++chunk)
        exchange(1);
    EXPECT_EQ(workers.jobs_since_rest(), 0U);
    EXPECT_EQ(here.lanes_of_call(), std::set{0});
    EXPECT_EQ(there.lanes_of_call(), std::set{0});
}

TEST_F(BriefCall, TakesFurtherLanesWhenTheFirstIsFull) {
    begin_calls(true);
    exchange(400);
    EXPECT_EQ(workers.jobs_since_rest(), 0U);
    EXPECT_GT(here.lanes_of_call().size(), 1U);
}

}  // namespace
}  // namespace pccl::peer
