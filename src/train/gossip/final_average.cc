// See train/gossip/final_average.h.
#include "train/gossip/final_average.h"

#include <algorithm>
#include <cmath>
#include <cstring>

#include "base/arguments.h"
#include "base/trainer_tags.h"
#include "train/compute/vector.h"
#include "train/gossip/variance.h"
#include "train/run/run_membership.h"

namespace pccl::train {
namespace {

constexpr std::uint64_t kNoticeTag = trainer_tags::kFinalNotice, kModelTag = trainer_tags::kFinalModel;
constexpr std::uint32_t kLookMs = 20;  // between two looks at the members while a peer waits
constexpr std::chrono::milliseconds kShortPause{2};
constexpr unsigned kPausesPerAnswer = 50;

}  // namespace

FinalAverage::Word FinalAverage::word_of(Kind kind) const {
    static_assert(sizeof(Word) == kHeaderFloats * sizeof(float));
    return {.kind = kind, .generation = generation_, .step = state_.counters.inner_steps};
}

/// A model and a mean are sent from the outgoing buffer.
bool FinalAverage::start(Post &post) {
    const Kind kind = post.word.kind;
    const bool has_model = kind == Kind::model || kind == Kind::mean;
    const void *data = has_model ? static_cast<const void *>(state_.outgoing) : &post.word;
    const std::uint64_t tag = kind == Kind::finishes || kind == Kind::continues ? kNoticeTag : kModelTag;
    const Status outcome =
        collectives_.point_to_point()->post(post.to, tag, data, has_model ? model_bytes() : sizeof(Word), wait_ms_, post.number);
    return outcome.code() == pcclSuccess;
}

void FinalAverage::send(const pcclPeerId_t &to, const Word &word) {
    if (!start(posts_.emplace_back(Post{to, word}))) posts_.pop_back();  // the receiver or this peer has left
}

/// A message that was not delivered is sent again while its receiver is a member, because the receiver waits for it.
void FinalAverage::follow_posts() {
    for (auto post = posts_.begin(); post != posts_.end();) {
        const pcclResult_t code = collectives_.point_to_point()->await_post(post->number, 0).code();
        const bool failed = code == pcclRankConnectionFailed || code == pcclRankConnectionLost;
        post = code == pcclTimeout || (failed && start(*post)) ? std::next(post) : posts_.erase(post);
    }
}

void FinalAverage::await_posts() {
    for (; !posts_.empty(); posts_.pop_front()) {
        while (collectives_.point_to_point()->await_post(posts_.front().number, PCCL_FOREVER).code() == pcclTimeout) {
        }
    }
}

void FinalAverage::read_notices(std::uint32_t timeout_ms) {
    Word word;
    pcclMessageInfo_t info{};
    for (; collectives_.point_to_point()->receive(kNoticeTag, &word, sizeof word, timeout_ms, info); timeout_ms = 0) {
        if (info.bytes != sizeof word) continue;
        if (word.kind == Kind::finishes) notices_[number_of(info.from)] = {info.from, word};
        if (word.kind == Kind::continues && word.generation == generation_ && word.step == state_.counters.inner_steps)
            continuing_.insert(number_of(info.from));
    }
}

void FinalAverage::answer(std::uint64_t step) {
    follow_posts();
    read_notices(0);
    std::erase_if(notices_, [&](const auto &entry) {
        Word word = entry.second.word;
        if (word.generation != generation_ || word.step >= step) return false;
        word.kind = Kind::continues;
        send(entry.second.from, word);
        return true;
    });
}

Status FinalAverage::answer_during(const std::function<Status()> &call) {
    std::atomic<bool> over{false};
    const std::unique_ptr<Worker> worker = collectives_.worker();
    worker->begin([&] {
        for (unsigned pauses = 1; !over; ++pauses) {
            if (pauses % kPausesPerAnswer == 0) answer(UINT64_MAX);
            collectives_.clock().pause(kShortPause);
        }
    });
    const auto stop = [&](Worker *running) {
        over = true;
        running->wait();
    };
    const std::unique_ptr<Worker, decltype(stop)> stopping(worker.get(), stop);
    return call();
}

Status FinalAverage::look_around() {
    if (interrupted_) return interruption();
    std::vector<pcclPeerId_t> members;
    PCCL_TRY(collectives_.point_to_point()->members(members));
    members_.clear();
    for (const pcclPeerId_t &member : members)
        members_[number_of(member)] = member;
    follow_posts();
    drain_();
    return {};
}

bool FinalAverage::has_notice_of(std::uint64_t peer) const {
    const auto notice = notices_.find(peer);
    return notice != notices_.end() && notice->second.word.generation == generation_;
}

/// The members that finish at this step, with this peer, in order of their numbers.
std::vector<std::uint64_t> FinalAverage::finishing() const {
    std::vector<std::uint64_t> out;
    for (const auto &[peer, id] : members_) {
        if (peer == collectives_.self() || (has_notice_of(peer) && notices_.at(peer).word.step == state_.counters.inner_steps))
            out.push_back(peer);
    }
    return out;
}

Status FinalAverage::call_roll() {
    continuing_.clear();
    PCCL_TRY(look_around());
    const std::uint64_t self = collectives_.self();
    for (const auto &[peer, id] : members_)
        if (peer != self) send(id, word_of(Kind::finishes));
    const auto is_known = [&](const auto &member) {
        return member.first == self || continuing_.contains(member.first) || has_notice_of(member.first);
    };
    while (!std::ranges::all_of(members_, is_known)) {
        read_notices(kLookMs);
        PCCL_TRY(look_around());
    }
    return {};
}

/// Waits briefly for a message of this average. A model is then in the incoming buffer. An invalid message has no kind.
bool FinalAverage::receive(Word &word, std::uint64_t &from) {
    pcclMessageInfo_t info{};
    if (!collectives_.point_to_point()->receive(kModelTag, state_.incoming, model_bytes(), kLookMs, info)) return false;
    from = number_of(info.from);
    std::memcpy(static_cast<void *>(&word), state_.incoming, sizeof word);
    const bool is_whole = info.bytes == (word.kind == Kind::request ? sizeof word : model_bytes());
    if (!is_whole || word.generation != generation_ || word.step != state_.counters.inner_steps) word = {};
    return true;
}

Status FinalAverage::average(double weight, Mean &out) {
    Word own = word_of(Kind::model);
    own.weight = weight;
    std::memcpy(state_.outgoing, &own, sizeof own);
    std::copy_n(state_.parameters, state_.size, state_.outgoing + kHeaderFloats);
    const std::uint64_t self = collectives_.self();
    for (;;) {
        PCCL_TRY(look_around());
        Word word;
        std::uint64_t from = 0;
        // The mailbox is read first, because a peer leaves as soon as it has delivered the mean.
        if (!receive(word, from)) {
            const auto peers = finishing();
            if (peers.empty() || peers.front() == self) return collect(weight, out);
        } else if (word.kind == Kind::request && members_.contains(from)) {
            send(members_[from], own);
        } else if (word.kind == Kind::mean) {
            const float *mean = state_.incoming + kHeaderFloats;
            if (first_not_finite(mean, state_.size) != state_.size)
                return invalid("the final average of peer " + std::to_string(from) + " is not finite. Use this peer's own model");
            out = {{mean, mean + state_.size}, static_cast<std::uint32_t>(word.contributors), word.outer_steps, word.age};
            return deliver_posts();
        }
    }
}

/// The models are added in order of the peers' numbers, so that the bits do not depend on the time of their arrival.
Status FinalAverage::collect(double weight, Mean &out) {
    std::vector<double> sum(state_.size, 0.0);
    add(sum.data(), state_.parameters, weight, state_.size);
    out = {{}, 1, state_.counters.outer_steps, state_.counters.age};
    std::vector<std::uint64_t> peers = finishing();
    std::erase(peers, collectives_.self());
    for (const std::uint64_t peer : peers) {
        if (members_.contains(peer)) send(members_[peer], word_of(Kind::request));
        Word word;
        std::uint64_t from = 0;
        while (members_.contains(peer) && !(receive(word, from) && from == peer && word.kind == Kind::model))
            PCCL_TRY(look_around());
        const float *model = state_.incoming + kHeaderFloats;
        if (!members_.contains(peer) || !std::isfinite(word.weight) || word.weight <= 0.0) continue;
        if (first_not_finite(model, state_.size) != state_.size) continue;
        add(sum.data(), model, word.weight, state_.size);
        weight += word.weight;
        ++out.contributors;
    }
    out.mean.resize(state_.size);
    quotient(sum.data(), weight, out.mean.data(), state_.size);
    PCCL_TRY(deliver_posts());  // a model for a lost collector can still be read from the outgoing buffer
    Word mean = word_of(Kind::mean);
    mean.contributors = out.contributors;
    mean.outer_steps = out.outer_steps;
    mean.age = out.age;
    std::memcpy(state_.outgoing, &mean, sizeof mean);
    std::ranges::copy(out.mean, state_.outgoing + kHeaderFloats);
    for (const std::uint64_t peer : peers)
        if (members_.contains(peer)) send(members_[peer], mean);
    return deliver_posts();
}

Status FinalAverage::deliver_posts() {
    while (!posts_.empty()) {
        collectives_.clock().pause(kShortPause);
        PCCL_TRY(look_around());
    }
    return {};
}

}  // namespace pccl::train
