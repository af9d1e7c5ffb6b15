// Records the outcome of an operator's order at each trainer, including trainers that have left. Pure.
//
// Guarantee: a trainer counts as saved only if it has reported that. No agreement of the peers depends on the account.
#pragma once

#include <map>
#include <optional>
#include <string>

#include "base/lineage.h"
#include "base/time.h"
#include "wire/messages.h"

namespace pccl::protocol {

class OrderAccount {
public:
    enum class State : std::uint8_t {
        asked,   ///< it has not reached the step at which it obeys
        saving,  ///< it has, and owes the outcome of a save
        saved,
        ended,  ///< it has obeyed an order to end, and has no directory: its program may save after it has left
        failed,
        unsaved,  ///< it has no directory, and its program has not followed an order to save
        lost,     ///< it has gone without an outcome
        takes_no_orders
    };
    enum class Outcome : std::uint8_t { waiting, done, failed };
    struct Part {
        std::string name;
        State state = State::asked;
        std::uint64_t step = 0;  ///< at which it has entered its state; `asked`: its present one
        std::string cause{};     ///< of `failed` and `lost`
        bool has_directory = false;
        std::uint64_t seen_at_us = 0;  ///< on its own clock
        std::optional<std::uint64_t> final_step{};

        bool is_awaited() const { return state <= State::saving; }
        bool is_failure() const { return state >= State::failed; }
    };

    OrderAccount() = default;
    OrderAccount(const RunOrder &order, Time now) : order_(order), given_at_(now) {}

    /// Does nothing if the account has the peer.
    void add(PeerId id, const wire::PeerReport &report, State state);
    // These ignore a peer that was not added. They return true if the account has got a new outcome other than `waiting`.
    bool report(PeerId id, const TrainingReport &report);
    bool end_loop(PeerId id, const RunRecord &record);
    bool lose(PeerId id, const std::string &why);

    const RunOrder &order() const { return order_; }
    Time given_at() const { return given_at_; }
    const std::map<PeerId, Part> &parts() const { return parts_; }
    Outcome outcome() const;
    /// The furthest step at which a trainer has obeyed.
    std::optional<std::uint64_t> step() const;
    /// "all trainers have ended at step 120: 3 of 3 trainers reported a checkpoint"
    std::string text() const;
    /// "peer 2 (lab-2) could not save: the disk is full"
    std::string text_of(PeerId id) const;

private:
    bool enter(Part &part, State state, std::uint64_t step, const std::string &cause = "");
    std::string label_of(PeerId id) const;

    RunOrder order_;
    Time given_at_;
    bool counts_samples_ = false;
    std::map<PeerId, Part> parts_;
};

const char *name_of(RunOrder::Kind kind);
const char *name_of(OrderAccount::State state);
const char *name_of(OrderAccount::Outcome outcome);

}  // namespace pccl::protocol
