// A fixture for the parts of the master, which are tested without a Master. It collects the effects that a part appends.
#pragma once

#include <algorithm>

#include <gtest/gtest.h>

#include "base/assert.h"
#include "protocol/outbox.h"

namespace pccl::protocol {

using namespace std::chrono_literals;

inline constexpr PeerId kAnn{1};
inline constexpr PeerId kBob{2};
inline constexpr PeerId kCyd{3};
inline constexpr GroupId kTheGroup{0};
inline constexpr Time kOutset{100s};

/// The three peers above are connected. The number of each connection is that of its peer.
class MasterPartTest : public testing::Test {
protected:
    MasterPartTest() {
        abort_on_broken_invariants(true);
        outbox_.write_to(&effects_);
        for (const PeerId id : {kAnn, kBob, kCyd}) {
            outbox_.add(id);
            outbox_.attach(id, ConnId{id.value});
        }
    }

    /// Returns the messages of this type that were sent to the connection.
    template <class Message> std::vector<Message> sent(ConnId conn) const {
        std::vector<Message> messages;
        for (const MasterEffect &effect : effects_) {
            const auto *sending = std::get_if<SendToPeer>(&effect);
            if (sending == nullptr || sending->conn != conn) continue;
            if (const auto *message = std::get_if<Message>(&sending->message)) messages.push_back(*message);
        }
        return messages;
    }
    template <class Message> std::vector<Message> sent(PeerId id) const { return sent<Message>(ConnId{id.value}); }

    bool was_closed(ConnId conn) const {
        return std::ranges::any_of(effects_, [&](const MasterEffect &effect) {
            const auto *closing = std::get_if<CloseConnection>(&effect);
            return closing != nullptr && closing->conn == conn;
        });
    }

    /// Counts the lines above the level debug that contain these words.
    std::ptrdiff_t logged(const std::string &words) const {
        return std::ranges::count_if(effects_, [&](const MasterEffect &effect) {
            const auto *line = std::get_if<Log>(&effect);
            return line != nullptr && line->level != LogLevel::debug && line->text.find(words) != std::string::npos;
        });
    }

    MasterOptions options_;
    MasterEffects effects_;
    Outbox outbox_;
};

}  // namespace pccl::protocol
