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

bool accepts(const Receive &receive, const Message &message) { return !receive.from || *receive.from == message.from; }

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
    if (receive && receive->lent && offer.bytes > wire::kMaxInlineMessage) {
        receive->stage = Receive::Stage::filling;
        admission = {receive, receive->lent};
        return Room::yes;
    }
    const bool fits = is_in_turn && bytes_ + offer.bytes <= limits_.bytes && messages_ < limits_.messages;
    if (!fits && !(offer.matched ? receive != nullptr : is_awaited_post(offer.tag))) return Room::later;
    if (receive) receive->stage = Receive::Stage::promised;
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
        const auto waiting = receives_.find(offer.tag);
        if (waiting == receives_.end()) return nullptr;
        const auto found = std::ranges::find_if(waiting->second, [&](const ReceivePtr &receive) {
            return receive->stage == Receive::Stage::waiting && accepts(*receive, offer);
        });
        if (found == waiting->second.end()) return nullptr;
        ReceivePtr receive = *found;
        if (offer.bytes <= receive->capacity) return receive;
        refuse_too_large(*receive, offer);
        remove(receive);
        changed_.notify_all();
    }
}

bool PostOffice::is_awaited_post(Tag tag) const {
    return takers_.contains(tag) && !held_.contains(tag) && !arriving_.contains(tag);
}

void PostOffice::end_admission(const Message &message, const Admission &admission) {
    if (!message.matched) arriving_.erase(arriving_.find(message.tag));
    if (admission.receive && admission.receive->stage == Receive::Stage::promised)
        admission.receive->stage = Receive::Stage::waiting;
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
    const bool is_recalled = std::exchange(receive->stage, Receive::Stage::waiting) == Receive::Stage::recalled;
    if (!failure || is_recalled)
        fail_receive(receive, failure ? wait_aborted() : failure.error());
    else if (has_lost_sender(*receive))
        fail_receive(receive, sender_left());
    match(offer.tag);
    changed_.notify_all();
}

void PostOffice::deliver(Message message, const Admission &admission) {
    const std::lock_guard lock(mutex_);
    end_admission(message, admission);
    const Tag tag = message.tag;
    if (admission.into) {
        admission.receive->message = std::move(message);
        admission.receive->stage = Receive::Stage::completed;
        remove(admission.receive);
    } else {
        (message.matched ? matched_ : held_)[tag].push_back(std::move(message));
        match(tag);
    }
    changed_.notify_all();
}

bool PostOffice::is_recalled(const Receive &receive) const {
    const std::lock_guard lock(mutex_);
    return receive.stage == Receive::Stage::recalled;
}

void PostOffice::refuse_too_large(Receive &receive, const Message &message) {
    receive.message = without_data(message);
    receive.failure = too_large_for(receive.capacity, message);
    receive.stage = Receive::Stage::completed;
}

/// Gives each receive with this tag the oldest message of its sender.
void PostOffice::match(Tag tag) {
    const auto held = matched_.find(tag);
    const auto waiting = receives_.find(tag);
    if (held == matched_.end() || waiting == receives_.end()) return;
    std::deque<Message> &messages = held->second;
    std::erase_if(waiting->second, [&](const ReceivePtr &receive) {
        if (receive->stage > Receive::Stage::promised) return false;
        const auto found = std::ranges::find_if(messages, [&](const Message &message) { return accepts(*receive, message); });
        if (found == messages.end()) return false;
        if (found->bytes > receive->capacity) {
            refuse_too_large(*receive, *found);
            return true;
        }
        receive->message = std::move(*found);
        receive->stage = Receive::Stage::completed;
        messages.erase(found);
        return true;
    });
    if (waiting->second.empty()) receives_.erase(waiting);
    if (messages.empty()) matched_.erase(held);
}

/// A receive whose buffer is being written ends only with release() or deliver().
void PostOffice::fail_receives(const std::function<bool(const Receive &)> &which, const Error &why) {
    for (auto &[tag, receives] : receives_) {
        std::erase_if(receives, [&](const ReceivePtr &receive) {
            if (receive->stage > Receive::Stage::promised || !which(*receive)) return false;
            receive->failure = why;
            receive->stage = Receive::Stage::completed;
            return true;
        });
    }
    std::erase_if(receives_, [](const auto &entry) { return entry.second.empty(); });
}

void PostOffice::fail_receive(const ReceivePtr &receive, const Error &why) {
    receive->failure = why;
    receive->stage = Receive::Stage::completed;
    remove(receive);
}

void PostOffice::remove(const ReceivePtr &receive) {
    const auto waiting = receives_.find(receive->tag);
    waiting->second.erase(std::ranges::find(waiting->second, receive));
    if (waiting->second.empty()) receives_.erase(waiting);
}

bool PostOffice::has_lost_sender(const Receive &receive) const {
    return receive.from && std::ranges::find(members_, *receive.from) == members_.end();
}

void PostOffice::set_members(const std::vector<PeerId> &members) {
    const std::lock_guard lock(mutex_);
    members_ = members;
    fail_receives([&](const Receive &receive) { return has_lost_sender(receive); }, sender_left());
    changed_.notify_all();
}

void PostOffice::complete(Post &post, pcclResult_t code, const std::string &why) {
    const std::lock_guard lock(mutex_);
    post.why = why;
    post.code = code;
    post.completed = true;
    changed_.notify_all();
}

void PostOffice::end(pcclResult_t code, const std::string &why) {
    const std::lock_guard lock(mutex_);
    end_ = {code == pcclSuccess ? pcclRankConnectionLost : code, why};
    for (const auto &[tag, messages] : held_) {
        for (const auto &message : messages)
            bytes_ -= message.bytes;
        messages_ -= messages.size();
    }
    for (const auto &[tag, messages] : matched_) {
        for (const auto &message : messages)
            bytes_ -= message.bytes;
        messages_ -= messages.size();
    }
    held_.clear();
    matched_.clear();
    members_.clear();
    fail_receives([](const Receive &) { return true; }, end_);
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
    if (post.code == pcclSuccess) return {};
    return Error{post.code, post.why};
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
    receives_[tag].push_back(receive);
    match(tag);
    if (receive->stage == Receive::Stage::completed) return receive;
    if (over_)
        fail_receive(receive, end_);
    else if (has_lost_sender(*receive))
        fail_receive(receive, {pcclRankConnectionLost, "cannot receive a message: " + to_string(*from) + " has left the run"});
    return receive;
}

void PostOffice::lend(Receive &receive, std::byte *buffer) {
    const std::lock_guard lock(mutex_);
    receive.lent = buffer;
}

Status PostOffice::await(const ReceivePtr &receive, std::optional<Time> deadline, Message &out) {
    using Stage = Receive::Stage;
    std::unique_lock lock(mutex_);
    const std::uint64_t aborts = aborts_;
    while (receive->stage != Stage::completed) {
        if (aborts_ != aborts && receive->stage <= Stage::promised) {
            fail_receive(receive, wait_aborted());
        } else if (aborts_ != aborts) {
            receive->stage = Stage::recalled;
            changed_.wait(lock);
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

void PostOffice::withdraw(const ReceivePtr &receive) {
    const std::lock_guard lock(mutex_);
    if (receive->stage != Receive::Stage::completed) return fail_receive(receive, {pcclTimeout, "the receive was withdrawn"});
    if (!receive->failure) return;
    matched_[receive->tag].push_front(std::move(receive->message));
    match(receive->tag);
    changed_.notify_all();
}

}  // namespace pccl::peer
