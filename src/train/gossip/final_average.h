// The final average of gossip and push-sum: the peers that finish at the same step get the mean of their models.
//
// Members that continue make no collective calls, so this uses messages. A peer that finishes sends all members a notice with its
// step. A member that passes this step answers that it continues. When each member has sent a notice, has answered or has left,
// the finishing peer with the lowest number fetches the models one by one and sends all others the mean. If it is lost, the next
// one does that.
//
// Guarantee: unless the collecting peer is lost while it sends the mean, all these peers get the same bits. Runs on the trainer's
// thread.
#pragma once

#include <atomic>
#include <cstdint>
#include <functional>
#include <list>
#include <map>
#include <set>
#include <vector>

#include "base/result.h"
#include "train/run/collectives.h"
#include "train/state/outer_state.h"

namespace pccl::train {

class FinalAverage {
public:
    struct Mean {
        std::vector<float> mean;
        std::uint32_t contributors = 1;
        std::uint64_t outer_steps = 0, age = 0;  ///< counters of the collecting peer
    };

    /// The arguments must outlive it. It uses the message buffers of `state`. `drain` receives the models that neighbours push,
    /// so that the mailbox does not become full.
    FinalAverage(Collectives &collectives, OuterState &state, const std::atomic<bool> &interrupted, std::uint32_t wait_ms,
                 std::function<void()> drain)
        : collectives_(collectives), state_(state), interrupted_(interrupted), wait_ms_(wait_ms), drain_(std::move(drain)) {}

    /// The members have admitted newcomers. `generation` is equal at all of them.
    void begin(std::uint64_t generation) { generation_ = generation; }
    /// Answers the peers that finish before inner step `step`. Does not block.
    void answer(std::uint64_t step);
    /// Makes a call that waits for all members. Meanwhile a worker answers the peers that finish, which will not make this call.
    Status answer_during(const std::function<Status()> &call);

    /// Blocks until it is known which members finish at the present step.
    Status call_roll();
    /// After call_roll(): whether a member does not finish at this step.
    bool others_continue() const { return finishing().size() != members_.size(); }
    /// After call_roll(): blocks until the weighted mean of the outer parameters of the finishing peers is known.
    Status average(double weight, Mean &out);
    /// Returns when no message is being read from this object or from the state.
    void await_posts();

private:
    enum class Kind : std::uint64_t { finishes = 1, continues, request, model, mean };
    /// A whole message, or the header of a model.
    struct Word {
        Kind kind{};
        std::uint64_t generation = 0, step = 0;
        double weight = 0.0;
        std::uint64_t contributors = 0, outer_steps = 0, age = 0, reserved = 0;
    };
    struct Post {
        pcclPeerId_t to{};
        Word word;
        std::uint64_t number = 0;
    };
    struct Notice {
        pcclPeerId_t from{};
        Word word;
    };

    Word word_of(Kind kind) const;
    std::size_t model_bytes() const { return (kHeaderFloats + state_.size) * sizeof(float); }
    void send(const pcclPeerId_t &to, const Word &word);
    bool start(Post &post);
    void follow_posts();
    void read_notices(std::uint32_t timeout_ms);
    bool receive(Word &word, std::uint64_t &from);
    Status look_around();
    bool has_notice_of(std::uint64_t peer) const;
    std::vector<std::uint64_t> finishing() const;
    Status collect(double weight, Mean &out);
    Status deliver_posts();

    Collectives &collectives_;
    OuterState &state_;
    const std::atomic<bool> &interrupted_;
    const std::uint32_t wait_ms_;
    const std::function<void()> drain_;
    std::uint64_t generation_ = 0;
    std::map<std::uint64_t, pcclPeerId_t> members_;  ///< by number, at the last look
    std::map<std::uint64_t, Notice> notices_;        ///< of peers that finish and have no answer
    std::set<std::uint64_t> continuing_;             ///< peers that have answered this peer's notice
    std::list<Post> posts_;                          ///< without an outcome; the library reads their words
};

}  // namespace pccl::train
