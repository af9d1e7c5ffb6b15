// See train/run/run_membership.h.
#include "train/run/run_membership.h"

#include <algorithm>
#include <utility>

namespace pccl::train {
namespace {

constexpr auto kPoll = std::chrono::milliseconds(20);    // while waiting for peers
constexpr auto kRetry = std::chrono::milliseconds(250);  // while the master cannot be reached
constexpr auto kIslandConnects = std::chrono::seconds(4);

}  // namespace

RunMembership::RunMembership(Collectives &collectives, IslandConsensus &consensus, const std::atomic<bool> &interrupted,
                             RunMembershipOptions options, State state, JoinHooks &hooks)
    : collectives_(collectives), consensus_(consensus), interrupted_(interrupted), options_(options), state_(std::move(state)),
      hooks_(hooks), question_(
                         collectives.worker(), [this](bool &wait) { return ask(wait); },
                         [this] {
                             dropped_ = true;
                             collectives_.abort();
                         }) {}

Status RunMembership::connect(Clock::Time deadline) {
    for (;;) {
        if (interrupted_) return interruption();
        auto outcome = hooks_.connect();
        if (outcome) return outcome;
        if (interrupted_) return interruption();
        const bool may_pass = outcome.code() == pcclMasterConnectionFailed || outcome.code() == pcclRankConnectionFailed ||
                              outcome.code() == pcclRankConnectionLost;
        if (!may_pass || collectives_.clock().now() + kRetry > deadline) return outcome;
        collectives_.clock().pause(kRetry);
    }
}

Status RunMembership::join(SyncResult &result, bool usable) {
    const auto deadline = collectives_.clock().now() + options_.rejoin;
    // An island does not join again, but its master may be starting at this moment.
    const auto first_deadline = consensus_.is_single_process() ? deadline : deadline + kIslandConnects;
    drop_question();
    for (;;) {
        if (!collectives_.connected()) PCCL_TRY(connect(std::max(deadline, first_deadline)));
        if (options_.founder_leads && collectives_.world() == 1) revision_ = std::max<std::uint64_t>(revision_, 1);
        if (!consensus_.is_single_process()) prefer_state_of_run();
        newcomer_ = unsynchronized_ = true;
        usable_ = usable;
        receives_ = !usable || hooks_.has_fetched();
        auto outcome = await_quorum(result);
        if (outcome) return outcome;
        // Among members of other revisions, a loaded state breaks the rule of revisions. As the state of a newcomer it does not.
        const bool wrong_revision = outcome.code() == pcclInvalidUsage && loaded_ && !collectives_.connected();
        const bool left_run =
            outcome.code() == pcclMasterConnectionFailed && collectives_.clock().now() < deadline && options_.rejoin.count() > 0;
        if (wrong_revision) {
            loaded_ = false;
            revision_ = 0;
        } else if (!left_run) {
            return outcome;
        }
    }
}

void RunMembership::drop_question() {
    question_.drop();
    dropped_ = false;
}

/// A process of an island cannot leave and rejoin when its loaded state breaks the rule of revisions. It therefore offers that
/// state only to an empty run.
void RunMembership::prefer_state_of_run() {
    if (!loaded_ || collectives_.world() < 2) return;
    loaded_ = false;
    revision_ = 0;
}

Status RunMembership::newcomers_wait(bool &wait) {
    PCCL_TRY(question_.asked() ? question_.answer(wait) : ask(wait));
    return consensus_.any(IslandConsensus::Topic::newcomers, wait);
}

Status RunMembership::ask(bool &wait) {
    for (;;) {
        if (interrupted_) return interruption();
        auto outcome = collectives_.are_peers_pending(wait);
        if (!lost(outcome) || dropped_) return outcome;
    }
}

Status RunMembership::admit(bool &grown) {
    grown = false;
    for (;;) {
        bool wait = false;
        PCCL_TRY(newcomers_wait(wait));
        if (!wait) return {};
        auto outcome = collectives_.update_topology();
        if (lost(outcome)) continue;
        if (outcome.code() == pcclUpdateTopologyFailed || outcome.code() == pcclTooFewPeers) return {};  // no peer was admitted
        if (outcome) grown = unsynchronized_ = true;
        return outcome;
    }
}

/// The words are unchanged after a failure.
Status RunMembership::reduce(std::span<std::uint64_t> words, pcclRedOp_t op) {
    std::vector<std::uint64_t> result(words.size());
    CollectiveOp reduce{words.data(), result.data(), {}, false};
    reduce.descriptor.count = words.size();
    reduce.descriptor.op = op;
    reduce.descriptor.tag = options_.barrier_tag;
    reduce.descriptor.src_descriptor.datatype = pcclUint64;
    PCCL_TRY(collectives_.launch(reduce));
    ReduceReport report;
    PCCL_TRY(collectives_.await(reduce.descriptor.tag, report));
    std::ranges::copy(result, words.begin());
    return {};
}

Status RunMembership::highest(std::span<std::uint64_t> words) {
    for (;;) {
        if (interrupted_) return interruption();
        auto outcome = reduce(words, pcclMax);
        if (!lost(outcome)) return outcome.code() == pcclTooFewPeers ? Status{} : outcome;
    }
}

/// Counts members and newcomers with an operation of all members, so that each gets the same numbers.
Status RunMembership::count_members() {
    constexpr std::uint64_t kNewcomer = std::uint64_t{1} << 32U;
    std::uint64_t sum = newcomer_ ? kNewcomer + 1 : 1;
    auto outcome = reduce({&sum, 1}, pcclSum);
    if (outcome.code() == pcclTooFewPeers) {
        world_ = 1;
        founding_ = false;
        return {};
    }
    if (outcome) {
        world_ = static_cast<std::uint32_t>(sum % kNewcomer);
        founding_ = sum / kNewcomer == world_;
    }
    return outcome;
}

Status RunMembership::await_quorum(SyncResult &result) {
    for (bool first = true;; first = false) {
        if (interrupted_) return interruption();
        auto outcome = count_members();
        if (lost(outcome)) continue;
        if (!outcome) return outcome;
        std::uint64_t islands = world_;
        PCCL_TRY(consensus_.smallest(IslandConsensus::Topic::world, islands));
        hooks_.on_quorum(islands >= options_.min_peers);
        if (islands < options_.min_peers) {
            // The pause gives the others time to see the newcomers, and avoids a busy loop.
            if (!first) collectives_.clock().pause(kPoll);
            bool grown = false;
            PCCL_TRY(admit(grown));
            continue;
        }
        if (!unsynchronized_) return {};
        if (founders_only_ && !founding_ && world_ > 1) revision_ = 0;
        if (options_.optimize_topology) {
            outcome = collectives_.optimize_topology();
            if (lost(outcome)) continue;
            const bool old_ring_stays = outcome.code() == pcclTooFewPeers || outcome.code() == pcclTopologyOptimizationFailed;
            if (!outcome && !old_ring_stays) return outcome;
        }
        if (hooks_.has_fetched() && (founding_ || world_ == 1)) PCCL_TRY(use_own_state());
        if (!receives_) return synchronize(PCCL_SHARED_STATE_SYNC_STRATEGY_ENFORCE_POPULAR, result);
        outcome = receive_state(result);
        const bool no_sender = outcome.code() == pcclNoSharedStateAvailable;
        if (!no_sender || !usable_) return outcome;
        PCCL_TRY(use_own_state());  // all members that could send their state were lost
    }
}

Status RunMembership::use_own_state() {
    receives_ = !usable_;
    return hooks_.has_fetched() ? hooks_.restore_own_state() : Status{};
}

/// Receives the state as a peer that is behind, including the tensors in which members may differ.
Status RunMembership::receive_state(SyncResult &result) {
    const std::uint64_t revision = std::exchange(revision_, 0);
    auto outcome = synchronize(PCCL_SHARED_STATE_SYNC_STRATEGY_RECEIVE_ONLY, result);
    if (outcome) {
        result.received = usable_ = true;
        receives_ = false;
    } else {
        revision_ = revision;
    }
    return outcome;
}

Status RunMembership::synchronize(pcclSharedStateSyncStrategy_t strategy, SyncResult &result) {
    for (;;) {
        if (interrupted_) return interruption();
        auto tensors = state_();
        pcclSharedState_t state{revision_, tensors.size(), tensors.data()};
        pcclSharedStateSyncInfo_t info{};
        auto outcome = collectives_.synchronize(state, strategy, info);
        result.tx_bytes += info.tx_bytes;
        result.rx_bytes += info.rx_bytes;
        result.received |= info.rx_bytes > 0;
        if (lost(outcome)) continue;
        if (outcome.code() == pcclNoSharedStateAvailable && strategy == PCCL_SHARED_STATE_SYNC_STRATEGY_ENFORCE_POPULAR) continue;
        if (!outcome) return outcome;
        result.synchronized = true;
        result.newcomer = newcomer_;
        result.founded = newcomer_ && (founding_ || world_ == 1);
        newcomer_ = founding_ = unsynchronized_ = loaded_ = founders_only_ = false;
        revision_ = state.revision + 1;
        return {};
    }
}

}  // namespace pccl::train
