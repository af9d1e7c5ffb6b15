// A seeded simulation of the real sender and receiver of messages. The frames that the peer sends to one remote come back from
// another one, in any order. Links break, senders withdraw, receives lose their buffers, and the mailbox is small.
#include "../suite/brief.h"
#include "fuzz/link_scene.h"

#include <random>

#include <gtest/gtest.h>

#include "base/log.h"

namespace pccl::fuzz {
namespace {

class LoopedPeer {
public:
    static constexpr PeerId kReceiver{2};
    static constexpr PeerId kSender{3};
    static constexpr std::size_t kLargest = 300'000;

    struct Sent {
        std::string content;
        PostPtr post;
    };
    struct Awaited {
        std::string buffer;
        ReceivePtr receive;
        /// The result, once the receive has ended.
        std::optional<pcclResult_t> code;
        std::uint64_t number = 0;
    };

    explicit LoopedPeer(std::uint64_t seed) : random_(seed) {
        set_log_level(LogLevel::off);
        connect();
        scene.messages.set_members({kSelf, kReceiver, kSender});
    }

    std::size_t below(std::size_t bound) { return random_() % bound; }

    /// Replaces both links. The frames in flight are lost.
    void connect() {
        for (const PeerId other : {kReceiver, kSender}) {
            if (remotes_.contains(other)) LinkScene::close(*remotes_[other]);
            scene.turn();
        }
        wire_.clear();
        for (const PeerId other : {kReceiver, kSender}) {
            scene.expect_link(other);
            Remote &remote = scene.connect(other);
            scene.greet(remote, scene.attempts[other], other);
            scene.deliver(remote, SIZE_MAX);
            remotes_[other] = &remote;
        }
        scene.downs.clear();
    }

    void send(Tag tag, std::size_t bytes) {
        Sent &one = sent[tag].emplace_back(Sent{std::string(bytes, static_cast<char>(random_())), std::make_shared<Post>()});
        one.post->to = kReceiver;
        one.post->tag = tag;
        one.post->matched = true;
        one.post->data = reinterpret_cast<const std::byte *>(one.content.data());
        one.post->bytes = bytes;
        scene.messages.post(one.post);
    }

    void withdraw(Tag tag) {
        if (sent[tag].empty()) return;
        sent[tag][below(sent[tag].size())].post->deadline = Time{};
        scene.messages.tick(Time{});
    }

    void receive(Tag tag, bool lends) {
        Awaited &one = awaited[tag].emplace_back();
        one.receive = scene.office.receive(kSender, tag, kLargest);
        if (lends) {
            one.buffer.resize(kLargest);
            scene.office.lend(*one.receive, reinterpret_cast<std::byte *>(one.buffer.data()));
        }
        scene.messages.receive_waits(tag);
    }

    /// Ends the receives that have a result, and compares their content with what was sent.
    void collect() {
        for (auto &[tag, receives] : awaited) {
            for (Awaited &one : receives) {
                Message message;
                if (one.code) continue;
                const pcclResult_t code = scene.office.await(one.receive, Time{}, message).code();
                if (code == pcclTimeout) continue;
                one.code = code;
                if (code != pcclSuccess) continue;
                one.number = message.number;
                const auto source = std::ranges::find(sent[tag], one.number, [](const Sent &each) { return each.post->number; });
                ASSERT_NE(source, sent[tag].end());
                const char *const content = message.data ? reinterpret_cast<const char *>(message.data.get()) : one.buffer.data();
                EXPECT_TRUE(std::string_view(content, message.bytes) == source->content) << "message " << one.number;
                into_buffers += message.data ? 0 : 1;
            }
        }
        scene.messages.room_made();
    }

    /// Takes the frames that the peer has sent. Returns the number of frames in flight.
    std::size_t fetch() {
        scene.turn();
        for (const auto &[other, remote] : remotes_) {
            scene.receive(*remote);
            for (Frame frame{other == kReceiver ? kSender : kReceiver, {}, {}};
                 scene.next_frame(*remote, frame.header, frame.payload);) {
                if (LinkScene::receives(scene.messages, frame.header.kind)) wire_.push_back(frame);
            }
        }
        return wire_.size();
    }

    /// Delivers one of the `choices` oldest frames. `spoils`: the buffer of its receive turns out to be freed first.
    bool move(std::size_t choices, bool spoils = false) {
        if (fetch() == 0) return false;
        const auto chosen = wire_.begin() + static_cast<std::ptrdiff_t>(below(std::min(choices, wire_.size())));
        const Frame frame = std::move(*chosen);
        wire_.erase(chosen);
        if (spoils && frame.header.kind == FrameKind::post_chunk)
            scene.messages.unwritable(*scene.links.up(kSender), frame.header);
        Remote &remote = *remotes_.at(frame.from);
        LinkScene::send(remote, frame.header, frame.payload);
        while (!remote.outbox.empty())
            scene.deliver(remote, SIZE_MAX);
        return true;
    }

    std::vector<std::uint64_t> delivered(Tag tag) {
        std::vector<std::uint64_t> numbers;
        for (const Sent &one : sent[tag]) {
            if (scene.office.await(*one.post, Time{})) numbers.push_back(one.post->number);
        }
        return numbers;
    }

    /// The numbers of the messages, in the order in which their receives were made.
    std::vector<std::uint64_t> received(Tag tag) {
        std::vector<std::uint64_t> numbers;
        for (const Awaited &one : awaited[tag]) {
            if (one.code == pcclSuccess) numbers.push_back(one.number);
        }
        return numbers;
    }

    std::map<Tag, std::deque<Sent>> sent;
    std::map<Tag, std::deque<Awaited>> awaited;
    std::size_t into_buffers = 0;
    /// It follows the memory of posts and receives, because it uses that memory until it is destroyed.
    LinkScene scene;

private:
    struct Frame {
        PeerId from;
        FrameHeader header;
        std::string payload;
    };

    std::mt19937_64 random_;
    std::map<PeerId, Remote *> remotes_;
    std::deque<Frame> wire_;
};

constexpr Tag kTags[] = {Tag{0}, Tag{7}};

void act_at_random(LoopedPeer &peer, std::size_t overtaking, std::size_t faults) {
    constexpr std::size_t kSizes[] = {0, 100, 20'000, 20'000, LoopedPeer::kLargest};
    const Tag tag = kTags[peer.below(4) / 3];
    const std::size_t dice = peer.below(100);
    if (dice < 15)
        peer.send(tag, kSizes[peer.below(std::size(kSizes))]);
    else if (dice < 30)
        peer.receive(tag, peer.below(4) != 0);
    else if (dice < 35)
        peer.collect();
    else if (dice < 35 + 2 * faults)
        peer.withdraw(tag);
    else if (dice < 35 + 2 * faults + faults / 2)
        peer.connect();
    else
        peer.move(overtaking, peer.below(20) < faults);
}

TEST(MessageWindow, DeliversEachMessageOnceAndInOrder) {
    std::size_t messages = 0;
    std::size_t into_buffers = 0;
    for (const std::uint64_t seed : thinned_seeds(1400)) {
        SCOPED_TRACE("seed " + std::to_string(seed));
        LoopedPeer peer(seed);
        const auto most_held = static_cast<std::uint32_t>(std::array{1, 3, 4096}[peer.below(3)]);
        peer.scene.office.set_limits({std::array<std::uint64_t, 3>{1, 400'000, 1 << 30}[peer.below(3)], most_held});
        const std::size_t overtaking = std::array{1, 3, 100}[peer.below(3)];
        const std::size_t faults = peer.below(3);
        for (int action = 0; action < 250; ++action) {
            act_at_random(peer, overtaking, faults);
            ASSERT_TRUE(peer.scene.downs.empty()) << peer.scene.downs.begin()->second.front();
            for (const Tag tag : kTags)
                ASSERT_LE(peer.delivered(tag).size(), peer.awaited[tag].size() + most_held) << "the mailbox has too many";
        }
        for (const Tag tag : kTags) {
            for (std::size_t more = peer.sent[tag].size(); more > 0; --more)
                peer.receive(tag, false);
        }
        do {
            peer.collect();
        } while (peer.move(overtaking));
        ASSERT_TRUE(peer.scene.downs.empty()) << peer.scene.downs.begin()->second.front();
        for (const Tag tag : kTags) {
            for (const LoopedPeer::Sent &one : peer.sent[tag])
                ASSERT_TRUE(peer.scene.office.completed(*one.post)) << "message " << one.post->number << " has no outcome";
            ASSERT_EQ(peer.received(tag), peer.delivered(tag));
            messages += peer.received(tag).size();
        }
        into_buffers += peer.into_buffers;
    }
    EXPECT_GT(messages, 3000U);
    EXPECT_GT(into_buffers, 300U);
}

TEST(MessageWindow, SendsAllSmallMessagesBeforeAnyAnswer) {
    LoopedPeer peer(1);
    for (int message = 0; message < 200; ++message)
        peer.send(kTags[0], 1024);
    EXPECT_EQ(peer.fetch(), 200U);
}

TEST(MessageWindow, MessagesBeyondItFollowInOrder) {
    LoopedPeer peer(1);
    constexpr std::size_t kMessages = 3 * wire::kMessageWindow;
    for (std::size_t message = 0; message < kMessages; ++message)
        peer.send(kTags[0], 8);
    EXPECT_EQ(peer.fetch(), wire::kMessageWindow);
    while (peer.move(50)) {
    }
    for (std::size_t message = 0; message < kMessages; ++message)
        peer.receive(kTags[0], false);
    peer.collect();
    EXPECT_EQ(peer.received(kTags[0]).size(), kMessages);
    EXPECT_EQ(peer.received(kTags[0]), peer.delivered(kTags[0]));
}

TEST(MessageWindow, MessageBehindAnIncompleteOneDoesNotCountAsDelivered) {
    LoopedPeer peer(1);
    for (const std::size_t bytes : {8U, 8U, 20'000U, 8U})
        peer.send(kTags[0], bytes);
    peer.scene.lose(LoopedPeer::kReceiver);
    EXPECT_EQ(peer.delivered(kTags[0]), (std::vector<std::uint64_t>{1, 2}));
}

}  // namespace
}  // namespace pccl::fuzz
