// Several senders and one receiver, each with the library's own links, message transfer and post office.
//
// The simulation carries each frame by itself, so frames overtake each other as on the lanes of a link. It owns the clock, and
// runs on one thread, so a seed repeats a run exactly. A MessageChecker records the calls and their results.
#pragma once

#include <list>

#include "fuzz/link_scene.h"
#include "sim/checkers/messages.h"
#include "sim/rng.h"

namespace pccl::sim {

class MessageWorld {
public:
    static constexpr std::size_t kLargestMessage = 300'000;

    MessageWorld(std::size_t senders, peer::PostOffice::Limits mailbox) : most_held_(mailbox.messages), senders_(senders) {
        receiver_.office.set_limits(mailbox);
        std::vector<PeerId> members{fuzz::kSelf};
        for (std::size_t i = 0; i < senders; ++i) {
            members.push_back(id_of(i));
            senders_[i].scene.messages.set_members({fuzz::kSelf, kReceiver});
        }
        receiver_.messages.set_members(members);
        for (std::size_t i = 0; i < senders; ++i)
            connect(i);
    }

    // ---- The programs

    /// Returns the index of the message.
    std::size_t send(std::size_t sender, std::uint64_t tag, std::size_t bytes, std::optional<Duration> limit = {}) {
        const std::size_t index = posts_.size();
        const std::string &content = contents_.emplace_back(bytes, static_cast<char>(index * 37 + 1));
        const peer::PostPtr &post = posts_.emplace_back(std::make_shared<peer::Post>());
        post->to = kReceiver;
        post->tag = Tag{tag};
        post->data = reinterpret_cast<const std::byte *>(content.data());
        post->bytes = bytes;
        post->matched = true;
        if (limit) post->deadline = now_ + *limit;
        deadlines_.push_back(post->deadline);
        checker.sends.push_back({.sender = sender, .tag = tag, .started = ++step_});
        open_sends_.push_back(index);
        senders_[sender].scene.messages.post(post);
        settle();
        return index;
    }
    /// The sender's program asks for the outcome of a message, without waiting.
    void ask_for_outcome(std::size_t message) {
        MessageChecker::Send &send = checker.sends[message];
        if (!send.ended || send.told) return;
        send.told = ++step_;
        senders_[send.sender].scene.messages.reopen(*posts_[message]);
    }
    /// Starts a receive. `lends`: a large message can go straight into its buffer.
    void receive(std::optional<std::size_t> sender, std::uint64_t tag, bool lends = true) {
        const std::optional<PeerId> from = sender ? std::optional(id_of(*sender)) : std::nullopt;
        OpenReceive &open = open_receives_.emplace_back();
        open.index = checker.receives.size();
        open.receive = receiver_.office.receive(from, Tag{tag}, kLargestMessage);
        checker.receives.emplace_back();
        if (lends) {
            open.buffer = peer::Buffer(new std::byte[kLargestMessage]);
            receiver_.office.lend(*open.receive, open.buffer.get());
            receiver_.messages.receive_waits(Tag{tag});
        }
        settle();
    }

    // ---- The network and the clock

    std::size_t frames_in_flight() const { return frames_.size(); }
    /// Lets one frame arrive. The oldest has the index 0. `frees_buffer`: if the frame is a chunk for the buffer of a
    /// receive, that buffer turns out to be freed.
    void carry(std::size_t index, bool frees_buffer = false) {
        const auto position = frames_.begin() + static_cast<std::ptrdiff_t>(index);
        const Frame frame = std::move(*position);
        frames_.erase(position);
        Sender &sender = senders_[frame.sender];
        fuzz::Remote &end = frame.is_to_receiver ? *sender.at_receiver : *sender.at_sender;
        if (frees_buffer && frame.header.kind == wire::FrameKind::post_chunk)
            receiver_.messages.unwritable(*receiver_.links.up(id_of(frame.sender)), frame.header);
        fuzz::LinkScene::send(end, frame.header, frame.payload);
        while (!end.outbox.empty())
            (frame.is_to_receiver ? receiver_ : sender.scene).deliver(end, SIZE_MAX);
        settle();
    }
    void carry_all() {
        while (!frames_.empty())
            carry(0);
    }
    /// Carries the frames of one sender's link, and leaves the others in flight.
    void carry_all_of(std::size_t sender) {
        for (auto next = frames_.begin(); (next = std::ranges::find(frames_, sender, &Frame::sender)) != frames_.end();)
            carry(static_cast<std::size_t>(next - frames_.begin()));
    }
    void pass(Duration time) {
        now_ = now_ + time;
        receiver_.messages.tick(now_);
        for (Sender &sender : senders_)
            sender.scene.messages.tick(now_);
        settle();
    }
    /// Breaks the link of a sender. Its frames in flight are lost.
    void disconnect(std::size_t index) {
        Sender &sender = senders_[index];
        if (!sender.at_sender) return;
        std::erase_if(frames_, [&](const Frame &frame) { return frame.sender == index; });
        fuzz::LinkScene::close(*std::exchange(sender.at_sender, nullptr));
        fuzz::LinkScene::close(*std::exchange(sender.at_receiver, nullptr));
        ++sender.resets;
        settle();
    }
    /// Makes the link of a sender, unless it has one or is cut off for good.
    void connect(std::size_t index) {
        Sender &sender = senders_[index];
        if (sender.at_sender || sender.is_cut_off) return;
        sender.at_receiver = &greeted(receiver_, id_of(index));
        sender.at_sender = &greeted(sender.scene, kReceiver);
        settle();
    }
    /// The sender and the receiver each learn that the other is lost.
    void cut_off(std::size_t index) {
        disconnect(index);
        senders_[index].is_cut_off = true;
        senders_[index].scene.lose(kReceiver);
        receiver_.lose(id_of(index));
        settle();
    }

    /// Mends the links, receives everything with these tags, and returns the first violation of the rule, or "".
    std::string finish(std::uint64_t tags) {
        for (std::size_t sender = 0; sender < senders_.size(); ++sender)
            connect(sender);
        for (std::uint64_t tag = 0; tag < tags; ++tag) {
            for (auto left = std::ranges::count(checker.sends, tag, &MessageChecker::Send::tag); left > 0; --left)
                receive(std::nullopt, tag, false);
        }
        do {
            carry_all();
            pass(std::chrono::milliseconds(25));
        } while (!frames_.empty());
        for (std::size_t i = 0; i < senders_.size(); ++i) {
            for (const auto *reasons : {&senders_[i].scene.downs[kReceiver], &receiver_.downs[id_of(i)]}) {
                if (reasons->size() > senders_[i].resets) fault_ = "a peer has closed a link: " + reasons->back();
            }
        }
        return fault_.empty() ? checker.violation() : fault_;
    }

    peer::MessageTransfer &transfer_of_receiver() { return receiver_.messages; }

    MessageChecker checker;
    /// Counts the messages that went straight into the buffer of their receive.
    std::size_t received_in_place = 0;

private:
    /// Each scene calls its own peer kSelf, so a sender knows the receiver by another id.
    static constexpr PeerId kReceiver{2};
    static PeerId id_of(std::size_t sender) { return PeerId{2 + sender}; }

    struct Sender {
        fuzz::LinkScene scene;
        /// The simulation's ends of the two sockets of its link. They are null while the link is down.
        fuzz::Remote *at_sender = nullptr;
        fuzz::Remote *at_receiver = nullptr;
        std::size_t resets = 0;
        bool is_cut_off = false;
    };
    struct Frame {
        std::size_t sender = 0;
        bool is_to_receiver = false;
        wire::FrameHeader header{};
        std::string payload{};
    };
    struct OpenReceive {
        std::size_t index = 0;
        peer::ReceivePtr receive;
        peer::Buffer buffer;
    };

    static fuzz::Remote &greeted(fuzz::LinkScene &scene, PeerId other) {
        scene.options.compression = peer::Compression::off;
        scene.expect_link(other);
        fuzz::Remote &remote = scene.connect(other);
        scene.greet(remote, scene.attempts[other], other);
        scene.deliver(remote, SIZE_MAX);
        return remote;
    }

    /// Lets all peers do what they can without a further frame, and records the outcomes.
    void settle() {
        ++step_;
        receiver_.turn();
        open_receives_.remove_if([this](const OpenReceive &open) { return has_ended(open); });
        for (std::size_t i = 0; i < senders_.size(); ++i) {
            senders_[i].scene.turn();
            if (!senders_[i].at_sender) continue;
            collect(senders_[i].scene, *senders_[i].at_sender, {.sender = i, .is_to_receiver = true});
            collect(receiver_, *senders_[i].at_receiver, {.sender = i, .is_to_receiver = false});
        }
        std::erase_if(open_sends_, [this](std::size_t message) { return has_ended(message); });
        if (successes_ > checker.receives.size() + most_held_) fault_ = "the mailbox holds too many messages";
    }
    void collect(fuzz::LinkScene &scene, fuzz::Remote &end, Frame frame) {
        scene.receive(end);
        while (scene.next_frame(end, frame.header, frame.payload)) {
            if (fuzz::LinkScene::receives(scene.messages, frame.header.kind)) frames_.push_back(frame);
        }
    }
    bool has_ended(std::size_t message) {
        MessageChecker::Send &send = checker.sends[message];
        Sender &sender = senders_[send.sender];
        if (!sender.scene.office.completed(*posts_[message])) return false;
        send.ended = step_;
        send.has_succeeded = static_cast<bool>(sender.scene.office.await(*posts_[message], Time{}));
        send.was_overdue = deadlines_[message] && now_ >= *deadlines_[message];
        send.was_cut_off = sender.is_cut_off;
        successes_ += send.has_succeeded ? 1 : 0;
        return true;
    }
    bool has_ended(const OpenReceive &open) {
        peer::Message message;
        const Status outcome = receiver_.office.await(open.receive, Time{}, message);
        if (!outcome) return outcome.code() != pcclTimeout;
        const std::string_view content(reinterpret_cast<const char *>((message.data ? message.data : open.buffer).get()),
                                       message.bytes);
        std::size_t index = 0;
        while (index < posts_.size() &&
               (posts_[index]->number != message.number || id_of(checker.sends[index].sender) != message.from))
            ++index;
        const bool is_right = index < posts_.size() && content == contents_[index] && open.receive->tag == posts_[index]->tag &&
                              open.receive->from.value_or(message.from) == message.from;
        received_in_place += message.data ? 0 : 1;
        if (is_right)
            checker.receives[open.index] = index;
        else
            fault_ = "receive " + std::to_string(open.index) + " has a message that was not sent to it";
        receiver_.messages.room_made();
        return true;
    }

    // The scenes use the contents and the buffers until they end, so they come last.
    std::deque<std::string> contents_;
    std::list<OpenReceive> open_receives_;
    std::vector<peer::PostPtr> posts_;
    std::vector<std::optional<Time>> deadlines_;
    std::vector<std::size_t> open_sends_;
    std::deque<Frame> frames_;
    Time now_;
    MessageChecker::Step step_ = 0;
    std::string fault_;
    std::size_t successes_ = 0;
    const std::size_t most_held_;
    fuzz::LinkScene receiver_;
    std::deque<Sender> senders_;
};

}  // namespace pccl::sim
