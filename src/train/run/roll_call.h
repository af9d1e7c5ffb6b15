// Finds the members that finish together with this peer, and carries their messages.
//
// Members that continue make no collective call for a peer that finishes, so this uses messages. A peer that finishes sends all
// members a notice with its step. A member that passes this step answers that it continues. The roll call ends when each member
// has sent a notice, has answered or has left. Runs on the trainer's thread.
#pragma once

#include <atomic>
#include <cstdint>
#include <functional>
#include <list>
#include <map>
#include <set>
#include <span>
#include <vector>

#include "base/result.h"
#include "train/run/collectives.h"

namespace pccl::train {

/// Finds out with point-to-point messages which members finish training together with this peer.
class RollCall {
public:
    enum class Kind : std::uint64_t { finishes = 1, continues, request, model, mean, piece, done };
    /// A message of the roll call, or the header of a longer message.
    struct Word {
        Kind kind{};
        std::uint64_t generation = 0;
        std::uint64_t step = 0;
        /// Identifies the data that the peer will exchange. Only peers with equal shapes finish together.
        std::uint64_t shape = 0;
        double weight = 0.0;
        /// Depending on `kind`, this is the variant of a notice, the elements of a request, the contributors to a mean, or the
        /// offset of a piece.
        std::uint64_t number = 0;
        std::uint64_t outer_steps = 0;
        std::uint64_t age = 0;
    };
    struct Options {
        std::uint64_t notice_tag = 0;
        std::uint64_t data_tag = 0;
        /// The time limit for one attempt to deliver a message.
        std::uint32_t wait_ms = 0;
        /// Receives other messages while the roll call waits, so that the mailbox does not become full.
        std::function<void()> drain = [] {};
    };
    /// The time between two checks of the list of members while a peer waits.
    static constexpr std::uint32_t kLookMs = 20;

    /// The arguments must outlive this object.
    RollCall(Collectives &collectives, const std::atomic<bool> &interrupted, Options options)
        : collectives_(collectives), interrupted_(interrupted), options_(std::move(options)) {}

    /// Starts a new generation of messages, after the members have admitted newcomers. `generation` must be equal at all members.
    void begin(std::uint64_t generation) { own_.generation = generation; }
    /// Tells the peers that finish before inner step `step` that this one continues. Does not block.
    void answer(std::uint64_t step);
    /// Runs `call`, which waits for all members. Meanwhile a worker answers the peers that finish, because they will not make
    /// that call.
    Status answer_during(const std::function<Status()> &call);

    /// Blocks until it is known which members finish with this `shape`. A member counts as continuing if it passes inner step
    /// `step`, or is silent until `deadline`.
    Status call(std::uint64_t step, std::uint64_t shape, Clock::Time deadline = Clock::Time::max());
    /// Refreshes the list of members, and repeats the messages that were not delivered.
    Status look_around();
    /// Returns the members that finish together with this peer, including itself, sorted by peer id.
    std::vector<std::uint64_t> finishing() const;
    /// Sets a number in which peers that finish together can differ, which has_other_variants() detects. Call it before call().
    void set_variant(std::uint64_t variant) { own_.number = variant; }
    bool has_other_variants() const;
    bool others_continue() const { return finishing().size() != members_.size(); }
    bool is_member(std::uint64_t peer) const { return members_.contains(peer); }

    Word word_of(Kind kind) const;
    /// Returns whether the sender of this message finishes together with this peer.
    bool is_ours(const Word &word) const;
    /// Sends a member `word`, or `message` if that is not empty. `message` must not change until it is delivered.
    void send(std::uint64_t peer, const Word &word, std::span<const std::byte> message = {});
    /// Blocks until each message is delivered or its receiver has left. Fails with pcclTimeout at `deadline`.
    Status deliver_posts(Clock::Time deadline = Clock::Time::max());
    /// Blocks until libpccl no longer reads any outgoing message, so that their buffers can be freed.
    void await_posts();

private:
    struct Post {
        pcclPeerId_t to{};
        Word word;
        std::span<const std::byte> message;
        std::uint64_t number = 0;
    };
    struct Notice {
        pcclPeerId_t from{};
        Word word;
    };

    void add(const Post &post);
    bool start(Post &post);
    void follow_posts();
    void read_notices(std::uint32_t timeout_ms);
    bool has_notice_of(std::uint64_t peer) const;

    Collectives &collectives_;
    const std::atomic<bool> &interrupted_;
    const Options options_;
    /// The notice with which this peer announces that it finishes.
    Word own_;
    /// The members by peer id, as of the last look_around().
    std::map<std::uint64_t, pcclPeerId_t> members_;
    /// The notices of the peers that finish, and that this peer has not answered.
    std::map<std::uint64_t, Notice> notices_;
    /// The peers that have answered this peer's notice, and so continue to train.
    std::set<std::uint64_t> continuing_;
    /// The outgoing messages that have no outcome yet. libpccl still reads their words.
    std::list<Post> posts_;
};

}  // namespace pccl::train
