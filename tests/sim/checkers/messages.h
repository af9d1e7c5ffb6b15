// Checks the rule for the messages of one sender with one tag, from the calls of the programs and their results alone.
//
// The receiver gets a prefix of what was sent, in order. A sender that has been told of a failure begins a new prefix. A send
// that reports success was delivered, and one that reports failure was not, unless a peer was lost.
#pragma once

#include <algorithm>
#include <cstddef>
#include <cstdint>
#include <map>
#include <optional>
#include <string>
#include <utility>
#include <vector>

namespace pccl::sim {

class MessageChecker {
public:
    /// Counts the steps of the simulation.
    using Step = std::uint64_t;

    struct Send {
        std::size_t sender = 0;
        std::uint64_t tag = 0;
        Step started = 0;
        /// When the library had the outcome.
        std::optional<Step> ended{};
        /// When the program got the outcome.
        std::optional<Step> told{};
        bool has_succeeded = false;
        /// Its own time limit had passed when it ended.
        bool was_overdue = false;
        /// Its sender or the receiver was lost before it ended.
        bool was_cut_off = false;

        bool has_failed() const { return ended && !has_succeeded; }
    };

    /// All sends, in the order of their calls. A message is named by its index here.
    std::vector<Send> sends;
    /// The message that each receive has got, in the order of their calls.
    std::vector<std::optional<std::size_t>> receives;

    /// Returns the first violation, or "". The receiver must have taken all messages that it holds.
    std::string violation() const {
        std::vector<bool> is_delivered(sends.size());
        std::map<std::pair<std::size_t, std::uint64_t>, std::size_t> newest;
        for (const auto &message : receives) {
            if (!message) continue;
            const auto [last, is_first] = newest.try_emplace({sends[*message].sender, sends[*message].tag}, *message);
            if (!is_first && last->second >= *message) return name(*message) + " was received after " + name(last->second);
            last->second = *message;
            is_delivered[*message] = true;
        }
        for (std::size_t i = 0; i < sends.size(); ++i) {
            const Send &send = sends[i];
            if (!send.ended) return name(i) + " never ended";
            if (send.has_succeeded && !is_delivered[i]) return name(i) + " has succeeded, and was not delivered";
            if (send.has_failed() && is_delivered[i] && !send.was_cut_off) return name(i) + " has failed, and was delivered";
            if (send.has_failed() && !has_reason_to_fail(i)) return name(i) + " has failed without a reason";
            for (std::size_t gap = 0; is_delivered[i] && gap < i; ++gap) {
                if (are_in_line(gap, i) && !is_delivered[gap] && !knew_of_gap(gap, i))
                    return name(i) + " was delivered behind the failed " + name(gap);
            }
        }
        return "";
    }

private:
    static std::string name(std::size_t message) { return "message " + std::to_string(message); }

    bool are_in_line(std::size_t one, std::size_t other) const {
        return sends[one].sender == sends[other].sender && sends[one].tag == sends[other].tag;
    }

    /// Whether the sender of `later` had been told of the failure of `gap`, of one that `gap` was queued behind, or of one that
    /// `gap` has caused.
    bool knew_of_gap(std::size_t gap, std::size_t later) const {
        for (std::size_t i = 0; i < later; ++i) {
            const Send &send = sends[i];
            if (!are_in_line(i, later) || !send.has_failed() || !send.told || *send.told > sends[later].started) continue;
            if (i <= gap ? *send.told > sends[gap].started : send.ended >= sends[gap].ended) return true;
        }
        return false;
    }

    bool has_reason_to_fail(std::size_t message) const {
        const Send &send = sends[message];
        for (std::size_t i = 0; i < message; ++i) {
            const bool was_told = sends[i].told && *sends[i].told < send.started;
            if (are_in_line(i, message) && sends[i].has_failed() && !was_told) return true;
        }
        return send.was_overdue || send.was_cut_off;
    }
};

}  // namespace pccl::sim
