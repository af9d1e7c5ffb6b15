// See post_office.h.
#include "peer/transfer/post_office.h"

#include <algorithm>
#include <utility>

#include "peer/transfer/wait_hook.h"
#include "wire/limits.h"

namespace pccl::peer {
namespace {

Error sender_left() { return {pcclRankConnectionLost, "cannot receive the message: its sender has left the run"}; }
Error wait_aborted() { return {pcclRankConnectionLost, "pcclAbort was called"}; }

Message without_data(const Message &message) {
    return {message.from, message.tag, message.number, nullptr, message.bytes, message.matched};
}

Error too_large_for(std::size_t capacity, const Message &message) {
    return {pcclInvalidArgument,
            "the message has " + std::to_string(message.bytes) + " bytes, but the buffer has " + std::to_string(capacity)};
}

}  // namespace

void PostOffice::open() {
    const std::lock_guard lock(mutex_);
    over_ = false;
}

PostOffice::Room PostOffice::admit(const Message &offer, bool is_in_turn, Admission &admission, bool may_claim_receive) {
    const std::lock_guard lock(mutex_);
    if (over_) return Room::later;
    if (!offer.matched && offer.bytes > limits_.bytes) return Room::never;
    const ReceivePtr receive = offer.matched && may_claim_receive ? receive_for(offer) : nullptr;
    // An older receive that is promised to another message could still take a later message of this sender.
    if (receive && receive->from && receive->lent && offer.bytes > wire::kMaxInlineMessage &&
        open_.oldest_for(offer) == receive) {
        set_stage(receive, Stage::filling);
        admission = {receive, receive->lent};
        return Room::yes;
    }
    const bool fits = is_in_turn && bytes_ + offer.bytes <= limits_.bytes && messages_ < limits_.messages;
    if (!fits && !(offer.matched ? receive != nullptr : is_awaited_post(offer.tag))) return Room::later;
    if (receive) set_stage(receive, Stage::promised);
    if (!offer.matched) arriving_.insert(offer.tag);
    bytes_ += offer.bytes;
    ++messages_;
    admission = {receive, nullptr};
    return Room::yes;
}

/// The oldest receive that waits for such a message and is large enough. Smaller ones before it fail, so that their callers learn
/// the size.
ReceivePtr PostOffice::receive_for(const Message &offer) {
    for (;;) {
        const ReceivePtr receive = unpromised_.oldest_for(offer);
        if (!receive || offer.bytes <= receive->capacity) return receive;
        refuse_too_large(receive, offer);
    }
}

bool PostOffice::is_awaited_post(Tag tag) const {
    return takers_.contains(tag) && !held_.contains(tag) && !arriving_.contains(tag);
}

void PostOffice::end_admission(const Message &message, const Admission &admission) {
    if (!message.matched) arriving_.erase(arriving_.find(message.tag));
    if (admission.receive && admission.receive->stage == Stage::promised) set_stage(admission.receive, Stage::waiting);
}

void PostOffice::release(const Message &offer, const Admission &admission, const Status &failure) {
    const std::lock_guard lock(mutex_);
    end_admission(offer, admission);
    if (!admission.into) {
        bytes_ -= offer.bytes;
        --messages_;
        return;
    }
    const ReceivePtr &receive = admission.receive;
    if (!failure || receive->stage == Stage::recalled)
        end_receive(receive, {}, failure ? wait_aborted() : failure.error());
    else if (has_lost_sender(*receive))
        end_receive(receive, {}, sender_left());
    else
        match(receive);
}

void PostOffice::deliver(Message message, const Admission &admission) {
    const std::lock_guard lock(mutex_);
    end_admission(message, admission);
    if (admission.into) return end_receive(admission.receive, std::move(message));
    if (message.matched) return match(std::move(message));
    held_[message.tag].push_back(std::move(message));
    changed_.notify_all();
}

bool PostOffice::is_recalled(const Receive &receive) const {
    const std::lock_guard lock(mutex_);
    return receive.stage == Stage::recalled;
}

bool PostOffice::has_recalled() const {
    const std::lock_guard lock(mutex_);
    return recalled_ != 0;
}

std::vector<Tag> PostOffice::take_awaited_tags() {
    const std::lock_guard lock(mutex_);
    return std::exchange(awaited_tags_, {});
}

/// Every change of a stage comes through here, so that the tables agree with it.
void PostOffice::set_stage(const ReceivePtr &receive, Stage stage) {
    if (stage <= Stage::promised)
        open_.insert(receive);
    else
        open_.erase(*receive);
    if (stage == Stage::waiting) {
        unpromised_.insert(receive);
        if (awaited_tags_.empty() || awaited_tags_.back() != receive->tag) awaited_tags_.push_back(receive->tag);
    } else {
        unpromised_.erase(*receive);
    }
    recalled_ += stage == Stage::recalled ? 1 : 0;
    recalled_ -= receive->stage == Stage::recalled ? 1 : 0;
    receive->stage = stage;
}

void PostOffice::end_receive(const ReceivePtr &receive, Message message, const Status &outcome) {
    receive->failure = outcome;
    receive->message = std::move(message);
    set_stage(receive, Stage::completed);
    changed_.notify_all();
    if (!receive->on_end) return;
    watched_.erase(*receive);
    std::exchange(receive->on_end, nullptr)();
}

void PostOffice::refuse_too_large(const ReceivePtr &receive, const Message &message) {
    end_receive(receive, without_data(message), too_large_for(receive->capacity, message));
}

/// A receive whose buffer is being written ends only with release() or deliver().
void PostOffice::abort_receive(const ReceivePtr &receive) {
    if (receive->stage <= Stage::promised)
        end_receive(receive, {}, wait_aborted());
    else
        set_stage(receive, Stage::recalled);
}

/// Gives a complete message to the oldest receive that accepts it, or holds it.
void PostOffice::match(Message message) {
    while (const ReceivePtr receive = open_.oldest_for(message)) {
        if (message.bytes <= receive->capacity) return end_receive(receive, std::move(message));
        refuse_too_large(receive, message);
    }
    unmatched_.insert(std::move(message));
}

/// Gives a receive the oldest message that it accepts, or lets it wait.
void PostOffice::match(const ReceivePtr &receive) {
    const Message *const message = unmatched_.oldest_for(*receive);
    if (!message)
        set_stage(receive, Stage::waiting);
    else if (message->bytes > receive->capacity)
        refuse_too_large(receive, *message);
    else
        end_receive(receive, unmatched_.take_for(*receive));
}

bool PostOffice::has_lost_sender(const Receive &receive) const { return receive.from && !members_.contains(*receive.from); }

void PostOffice::set_members(const std::vector<PeerId> &members) {
    const std::lock_guard lock(mutex_);
    members_ = {members.begin(), members.end()};
    for (const ReceivePtr &receive : open_.all()) {
        if (has_lost_sender(*receive)) end_receive(receive, {}, sender_left());
    }
}

void PostOffice::complete(Post &post, pcclResult_t code, const std::string &why) {
    const std::lock_guard lock(mutex_);
    if (code != pcclSuccess) post.outcome = Error{code, why};
    post.completed = true;
    changed_.notify_all();
    if (post.on_end) std::exchange(post.on_end, nullptr)();
}

void PostOffice::end(pcclResult_t code, const std::string &why) {
    const std::lock_guard lock(mutex_);
    end_ = {code == pcclSuccess ? pcclRankConnectionLost : code, why};
    for (const auto &[tag, messages] : held_) {
        for (const auto &message : messages)
            bytes_ -= message.bytes;
        messages_ -= messages.size();
    }
    bytes_ -= unmatched_.count_bytes();
    messages_ -= unmatched_.size();
    held_.clear();
    unmatched_ = {};
    members_.clear();
    for (const ReceivePtr &receive : open_.all())
        end_receive(receive, {}, end_);
    ++ends_;
    over_ = true;
    changed_.notify_all();
}

void PostOffice::set_limits(const Limits &limits) {
    const std::lock_guard lock(mutex_);
    limits_ = limits;
}

void PostOffice::abort() {
    const std::lock_guard lock(mutex_);
    ++aborts_;
    changed_.notify_all();
    for (const ReceivePtr &receive : watched_.all())
        abort_receive(receive);
}

/// False: the deadline has passed.
bool PostOffice::wait(std::unique_lock<std::mutex> &lock, std::optional<Time> deadline) {
    const WaitHook hook = wait_hook();
    if (!deadline && !hook.function) {
        changed_.wait(lock);
        return true;
    }
    const Time now = monotonic_now();
    if (deadline && now >= *deadline) return false;
    Duration limit = hook.function ? Duration(kWaitHookInterval) : *deadline - now;
    if (deadline) limit = std::min<Duration>(limit, *deadline - now);
    if (changed_.wait_for(lock, limit) == std::cv_status::no_timeout || !hook.function) return true;
    lock.unlock();
    hook.function(hook.context);
    lock.lock();
    return true;
}

bool PostOffice::completed(const Post &post) const {
    const std::lock_guard lock(mutex_);
    return post.completed;
}

Status PostOffice::await(Post &post, std::optional<Time> deadline) {
    std::unique_lock lock(mutex_);
    const std::uint64_t aborts = aborts_;
    while (!post.completed) {
        if (aborts_ != aborts)
            return Error{pcclTimeout,
                         "the wait for a message's outcome ended: pcclAbort was called. The message may still be delivered"};
        if (!wait(lock, deadline))
            return Error{pcclTimeout, "timed out: the outcome of the message to " + to_string(post.to) + " is not known yet"};
    }
    return post.outcome;
}

Status PostOffice::take(Tag tag, std::size_t capacity, std::optional<Time> deadline, Message &out) {
    std::unique_lock lock(mutex_);
    const std::uint64_t aborts = aborts_, ends = ends_;
    for (;;) {
        if (const auto found = held_.find(tag); found != held_.end()) {
            const Message &first = found->second.front();
            if (first.bytes > capacity) {
                out = without_data(first);
                return too_large_for(capacity, first);
            }
            out = std::move(found->second.front());
            found->second.pop_front();
            if (found->second.empty()) held_.erase(found);
            bytes_ -= out.bytes;
            --messages_;
            return {};
        }
        if (over_ || ends_ != ends) return end_;
        if (aborts_ != aborts) return wait_aborted();
        const auto taker = takers_.insert(tag);
        const bool is_in_time = wait(lock, deadline);
        takers_.erase(taker);
        if (!is_in_time)
            return Error{pcclTimeout, "timed out: no message with tag " + std::to_string(tag.value) + " has arrived yet"};
    }
}

ReceivePtr PostOffice::receive(std::optional<PeerId> from, Tag tag, std::size_t capacity) {
    const std::lock_guard lock(mutex_);
    auto receive = std::make_shared<Receive>();
    receive->from = from;
    receive->tag = tag;
    receive->capacity = capacity;
    receive->number = ++last_receive_;
    match(receive);
    if (receive->stage == Stage::completed) return receive;
    if (over_) {
        end_receive(receive, {}, end_);
    } else if (has_lost_sender(*receive)) {
        end_receive(receive, {},
                    Error{pcclRankConnectionLost, "cannot receive a message: " + to_string(*from) + " has left the run"});
    }
    return receive;
}

void PostOffice::lend(Receive &receive, std::byte *buffer) {
    const std::lock_guard lock(mutex_);
    receive.lent = buffer;
}

Status PostOffice::await(const ReceivePtr &receive, std::optional<Time> deadline, Message &out) {
    std::unique_lock lock(mutex_);
    const std::uint64_t aborts = aborts_;
    while (receive->stage != Stage::completed) {
        if (aborts_ != aborts) {
            abort_receive(receive);
            changed_.wait(lock, [&] { return receive->stage == Stage::completed; });
        } else if (!wait(lock, deadline)) {
            return Error{pcclTimeout, "timed out: no message with tag " + std::to_string(receive->tag.value) +
                                          (receive->from ? " from " + to_string(*receive->from) : "") + " has arrived yet"};
        }
    }
    out = std::move(receive->message);
    if (out.data) {
        bytes_ -= out.bytes;
        --messages_;
    }
    return receive->failure;
}

bool PostOffice::withdraw(const ReceivePtr &receive) {
    const std::lock_guard lock(mutex_);
    if (receive->stage == Stage::completed) return false;
    end_receive(receive, {}, Error{pcclTimeout, "the receive was withdrawn"});
    return true;
}

void PostOffice::watch(Post &post, std::function<void()> on_end) {
    const std::lock_guard lock(mutex_);
    if (post.completed) return on_end();
    post.on_end = std::move(on_end);
}

void PostOffice::watch(const ReceivePtr &receive, std::function<void()> on_end) {
    const std::lock_guard lock(mutex_);
    if (receive->stage == Stage::completed) return on_end();
    watched_.insert(receive);
    receive->on_end = std::move(on_end);
}

}  // namespace pccl::peer
