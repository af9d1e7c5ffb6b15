// The two tables in which receives and messages find each other. Each call takes logarithmic time. They are not thread-safe.
#pragma once

#include <cstdint>
#include <map>
#include <set>
#include <tuple>
#include <utility>
#include <vector>

#include "peer/transfer/message.h"

namespace pccl::peer {

/// Holds receives, and finds the oldest one that accepts a message.
class ReceiveTable {
public:
    void insert(const ReceivePtr &receive) { receives_.try_emplace(key_of(*receive), receive); }
    void erase(const Receive &receive) { receives_.erase(key_of(receive)); }

    /// Returns null if no receive accepts the message.
    ReceivePtr oldest_for(const Message &message) const {
        const ReceivePtr named = oldest(message.tag, message.from);
        const ReceivePtr any = oldest(message.tag, kAnySender);
        return !named || (any && any->number < named->number) ? any : named;
    }
    std::vector<ReceivePtr> all() const {
        std::vector<ReceivePtr> copy;
        copy.reserve(receives_.size());
        for (const auto &[key, receive] : receives_)
            copy.push_back(receive);
        return copy;
    }

private:
    /// The tag, the sender, and the number of a receive.
    using Key = std::tuple<std::uint64_t, std::uint64_t, std::uint64_t>;
    static constexpr PeerId kAnySender{};

    static Key key_of(const Receive &receive) {
        return {receive.tag.value, receive.from.value_or(kAnySender).value, receive.number};
    }
    ReceivePtr oldest(Tag tag, PeerId from) const {
        const auto found = receives_.lower_bound({tag.value, from.value, 0});
        if (found == receives_.end()) return nullptr;
        const ReceivePtr &receive = found->second;
        return receive->tag == tag && receive->from.value_or(kAnySender) == from ? receive : nullptr;
    }

    std::map<Key, ReceivePtr> receives_;
};

/// Holds the messages that have arrived without a receive, and finds the oldest one that a receive accepts.
class MessageTable {
public:
    void insert(Message message) {
        const std::uint64_t arrival = ++arrivals_;
        by_sender_.emplace(message.tag, message.from, arrival);
        messages_.emplace(std::pair(message.tag, arrival), std::move(message));
    }
    /// Returns null if the receive accepts no message.
    const Message *oldest_for(const Receive &receive) const {
        const auto found = find(receive);
        return found == messages_.end() ? nullptr : &found->second;
    }
    /// Removes and returns the message that oldest_for() has found.
    Message take_for(const Receive &receive) {
        auto entry = messages_.extract(find(receive));
        by_sender_.erase({receive.tag, entry.mapped().from, entry.key().second});
        return std::move(entry.mapped());
    }
    std::size_t size() const { return messages_.size(); }
    std::uint64_t count_bytes() const {
        std::uint64_t bytes = 0;
        for (const auto &[key, message] : messages_)
            bytes += message.bytes;
        return bytes;
    }

private:
    /// The key is the tag and the number of the arrival.
    using Messages = std::map<std::pair<Tag, std::uint64_t>, Message>;

    Messages::const_iterator find(const Receive &receive) const {
        std::uint64_t arrival = 0;
        if (receive.from) {
            const auto first = by_sender_.lower_bound({receive.tag, *receive.from, 0});
            if (first == by_sender_.end() || std::get<0>(*first) != receive.tag || std::get<1>(*first) != *receive.from)
                return messages_.end();
            arrival = std::get<2>(*first);
        }
        const auto found = messages_.lower_bound({receive.tag, arrival});
        return found != messages_.end() && found->first.first == receive.tag ? found : messages_.end();
    }

    Messages messages_;
    std::set<std::tuple<Tag, PeerId, std::uint64_t>> by_sender_;
    std::uint64_t arrivals_ = 0;
};

}  // namespace pccl::peer
