// See train/run/run_membership.h.
#include "train/run/run_membership.h"

#include <algorithm>
#include <array>
#include <string_view>
#include <utility>

#include <pccl/extend.h>

#include "train/run/lasting_warnings.h"
#include "train/run/late_machine.h"
#include "train/run/runner_files.h"
#include "train/run/words.h"

namespace pccl::train {
namespace {

constexpr auto kPoll = std::chrono::milliseconds(20);       // while waiting for peers
constexpr auto kRetry = std::chrono::milliseconds(250);     // while the master cannot be reached
constexpr auto kAskAgain = std::chrono::milliseconds(250);  // while lost members may return
constexpr auto kLookAgain = std::chrono::seconds(2);        // for a machine that has the run's checkpoint
constexpr auto kIslandConnects = std::chrono::seconds(4);
constexpr auto kSilentWait = std::chrono::seconds(2);  // peers that start together need no warning

/// Warns once in each wait for `min_peers`, because a silent peer looks as if it hangs. The master knows of the wait until this
/// object ends, so that it refuses no slow newcomer that the members need.
class QuorumWarning {
public:
    explicit QuorumWarning(Collectives &collectives) : collectives_(collectives) {}
    ~QuorumWarning() {
        if (is_shown_) collectives_.show_min_peers(0);
    }
    QuorumWarning(const QuorumWarning &) = delete;
    QuorumWarning &operator=(const QuorumWarning &) = delete;

    void update(std::uint64_t present, std::uint32_t needed) {
        Clock &clock = collectives_.clock();
        if (present >= needed) {
            waits_ = has_warned_ = false;
            wait_.reset();
            return;
        }
        if (!std::exchange(is_shown_, true)) collectives_.show_min_peers(needed);
        if (!std::exchange(waits_, true)) since_ = clock.now();
        if (!wait_) wait_ = collectives_.open_wait("the members that `min_peers` requires", OpenWaits::Progress::bytes);
        if (clock.now() - since_ < kSilentWait || std::exchange(has_warned_, true)) return;
        const std::string text = "this peer waits for more members: the run has " + std::to_string(present) + " of the " +
                                 std::to_string(needed) + " that `min_peers` requires. Start more peers with the same master";
        pcclLogWarning(text.c_str());
    }

private:
    Collectives &collectives_;
    Clock::Time since_;
    OpenWait wait_;
    bool is_shown_ = false;
    bool waits_ = false;
    bool has_warned_ = false;
};

}  // namespace

RunMembership::RunMembership(Collectives &collectives, IslandConsensus &consensus, const std::atomic<bool> &interrupted,
                             RunMembershipOptions options, Safeguard &safeguard)
    : collectives_(collectives), consensus_(consensus), interrupted_(interrupted), options_(options), safeguard_(safeguard),
      question_(
          collectives.worker(), [this](bool &wait) { return ask(wait); },
          [this] {
              dropped_ = true;
              collectives_.abort();
          }) {}

Status RunMembership::connect(Clock::Time deadline) {
    constexpr std::string_view kCall = "pcclConnect: ";
    const Clock::Time since = collectives_.clock().now();
    LastingWarnings warnings;
    for (;;) {
        if (interrupted_) return interruption();
        auto outcome = hooks_->connect();
        if (outcome) return outcome;
        if (interrupted_) return interruption();
        const bool may_pass = is_cut_off(outcome) || outcome.code() == pcclRankConnectionLost;
        if (!may_pass || !is_patient_ || collectives_.clock().now() + kRetry > deadline) return outcome;
        if (const Clock::Time now = collectives_.clock().now(); now - since >= kSilentWait) {
            const std::string cause = cause_of_cut_off(outcome).substr(outcome.what().starts_with(kCall) ? kCall.size() : 0);
            std::string condition = cause;
            std::erase_if(condition, [](char c) { return c >= '0' && c <= '9'; });  // each attempt has another peer number
            const std::string left = span_text(std::chrono::duration<double>(deadline - now).count());
            warnings.warn(now, condition, "this peer cannot join yet, and tries again for " + left + ": " + cause);
        }
        collectives_.clock().pause(kRetry);
    }
}

Status RunMembership::join(SyncResult &result, bool usable) {
    // An island does not join again, but its master may be starting at this moment.
    const auto limit = consensus_.is_single_process() ? options_.rejoin : options_.rejoin + kIslandConnects;
    drop_question();
    joining_claim_ = joining_claim();
    joins_since_ = collectives_.clock().now();
    if (origin_ != Standing::member) trainings_before_ = finished_trainings();
    has_connected_ = !collectives_.connected() || !consensus_.is_single_process();
    bool is_final = intent_ == Intent::resumes && decide_join(joining_claim_, {}) == JoinDecision::ends;
    if (intent_ == Intent::resumes) PCCL_TRY(consensus_.any(IslandConsensus::Topic::founding, is_final));
    if (is_final) PCCL_TRY(report_final_state());
    for (bool has_told = false;;) {
        if (!collectives_.connected()) PCCL_TRY(connect(collectives_.clock().now() + limit));
        const bool is_fresh = joining_claim_.standing == Standing::fresh;
        if (const std::uint64_t step = is_fresh ? step_saved_elsewhere(collectives_.news(), hooks_->directory()) : 0) {
            const std::string cause = "this experiment has an unfinished run, which another machine has saved at " +
                                      hooks_->text_of(step) +
                                      ". Start a machine with that checkpoint, or set PCCL_OLD_RUN=ignore to begin again";
            // The peer waits outside the group, so that it need not admit that machine. An island cannot connect again,
            // and is restarted instead.
            if (!consensus_.is_single_process()) return Error{pcclInvalidUsage, "this island cannot begin yet: " + cause};
            if (!has_connected_ || collectives_.clock().now() >= joins_since_ + limit)
                return refusal(collectives_.leave_file(), "this peer cannot begin: " + cause);
            if (!std::exchange(has_told, true)) pcclLogWarning(("this peer waits: " + cause).c_str());
            PCCL_TRY(collectives_.disconnect());
            collectives_.clock().pause(kLookAgain);
            continue;
        }
        PCCL_TRY(check_run_is_open());
        PCCL_TRY(check_directory());
        if (options_.founder_leads && collectives_.world() == 1) revision_ = std::max<std::uint64_t>(revision_, 1);
        newcomer_ = unsynchronized_ = true;
        usable_ = usable;
        receives_ = !usable;
        const Status outcome = await_quorum(result);
        if (!is_cut_off(outcome) || options_.rejoin.count() == 0) return outcome;
    }
}

void RunMembership::drop_question() {
    question_.drop();
    dropped_ = false;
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

Status RunMembership::highest(std::span<std::uint64_t> words) {
    for (;;) {
        if (interrupted_) return interruption();
        auto outcome = reduce_words(collectives_, options_.barrier_tag, words, pcclMax);
        if (!lost(outcome)) return outcome.code() == pcclTooFewPeers ? Status{} : outcome;
    }
}

/// Counts members and newcomers with an operation of all members, so that each gets the same numbers.
Status RunMembership::count_members() {
    const JoinHooks::Needs own = hooks_->needs();
    std::array<std::uint64_t, 6> sums{1,
                                      newcomer_ ? 1U : 0U,
                                      newcomer_ && own.introduction ? 1U : 0U,
                                      own.thawing ? 1U : 0U,
                                      has_waited_ ? 1U : 0U,
                                      trainings_before_};
    auto outcome = reduce_words(collectives_, options_.barrier_tag, sums, pcclSum);
    if (!outcome && outcome.code() != pcclTooFewPeers) return outcome;
    world_ = static_cast<std::uint32_t>(sums[0]);
    founding_ = outcome && sums[1] == world_;
    needs_ = {sums[2] != 0, sums[3] != 0};
    anyone_has_waited_ = sums[4] != 0;
    others_have_trained_more_ = sums[5] > world_ * trainings_before_;
    return count_finishers();
}

/// Nobody waits for a peer that has ended its loop, or after an order to end. Such news reach the members at different times.
Status RunMembership::count_finishers() {
    const RunNews news = collectives_.news();
    const bool counts = continues_ && world_ < options_.min_peers;
    finishers_ = counts ? std::max<std::uint64_t>(finishers_, news.lineage == lineage_.id ? news.finishers : 0) : 0;
    if (counts && news.order.ends_training()) finishers_ = options_.min_peers;
    std::array words{finishers_, counts && !newcomer_ ? std::min<std::uint64_t>(resting_, options_.min_peers - world_) : 0};
    if (world_ < options_.min_peers) PCCL_TRY(highest(words));
    finishers_ = words[0];
    resting_ = words[1];
    return {};
}

Status RunMembership::await_quorum(SyncResult &result) {
    const bool joins = newcomer_;
    has_waited_ = false;
    QuorumWarning warning(collectives_);
    for (bool first = true, has_told = false;; first = false) {
        if (interrupted_) return interruption();
        auto outcome = count_members();
        if (lost(outcome)) continue;
        if (!outcome) return outcome;
        std::uint64_t islands = world_ + finishers_ + resting_;
        PCCL_TRY(consensus_.smallest(IslandConsensus::Topic::world, islands));
        hooks_->on_quorum(islands >= options_.min_peers);
        warning.update(islands, options_.min_peers);
        if (islands < options_.min_peers) {
            // The pause gives the others time to see the newcomers, and avoids a busy loop.
            if (!first) collectives_.clock().pause(kPoll);
            if (newcomer_ && consensus_.is_single_process()) PCCL_TRY(why_not_to_train());
            bool grown = false;
            PCCL_TRY(admit(grown));
            continue;
        }
        if (unsynchronized_ && options_.optimize_topology && !anyone_has_waited_) {
            outcome = collectives_.optimize_topology();
            if (lost(outcome)) continue;
            const bool old_ring_stays = outcome.code() == pcclTooFewPeers || outcome.code() == pcclTopologyOptimizationFailed;
            if (!outcome && !old_ring_stays) return outcome;
        }
        if (origin_ == Standing::fresh && options_.name == 0 && others_have_trained_more_ &&
            has_earlier_unnamed_run(news_at_join_)) {
            return refusal(collectives_.leave_file(),
                           "training " + std::to_string(trainings_before_ + 1) +
                               " of this program cannot join a later training of another program, because "
                               "they can differ, as folds do. Give each training a `name`");
        }
        outcome = unsynchronized_ ? agree_on_state(result) : Status{};
        bool waits = outcome.code() == kMembersAwaited;
        if (!joins || (!outcome && !waits)) return outcome;
        PCCL_TRY(consensus_.any(IslandConsensus::Topic::founding, waits));
        if (!waits) return {};
        PCCL_TRY(wait_for_absentees(outcome ? "" : outcome.what(), has_told));
    }
}

/// The lost members return as newcomers, which this peer must admit.
Status RunMembership::wait_for_absentees(const std::string &why, bool &has_told) {
    constexpr std::string_view kCall = "pcclSynchronizeSharedState: ";
    if (!why.empty() && !std::exchange(has_told, true))
        pcclLogWarning(("this peer waits: " + why.substr(why.starts_with(kCall) ? kCall.size() : 0)).c_str());
    has_waited_ = true;
    hooks_->on_quorum(false);
    collectives_.clock().pause(kAskAgain);
    bool grown = false;
    return admit(grown);
}

Status RunMembership::agree_on_state(SyncResult &result) {
    if (needs_.thawing) PCCL_TRY(hooks_->match_parameters(newcomer_ ? joining_claim_.standing : Standing::member));
    if (receives_) {
        const Status outcome = receive_state(result);
        if (outcome.code() != pcclNoSharedStateAvailable || !usable_) return outcome;
        receives_ = false;  // all members that could send their state were lost
    }
    return synchronize(PCCL_SHARED_STATE_SYNC_STRATEGY_ENFORCE_POPULAR, result);
}

/// No member is left that could complete a state that was partly received. A tensor without a copy is reported only when nothing
/// else is left to restore, because another peer's restored state may overwrite it.
Status RunMembership::use_own_state() {
    const Result<bool> undone = hooks_->restore_own_state();
    if (!undone) return undone.error();
    const std::string torn = *undone ? "" : safeguard_.torn();
    if (torn.empty()) return {};
    safeguard_.accept();
    return Error{pcclNoSharedStateAvailable, "the run ended after this peer had received parts of " + torn +
                                                 ". Initialize all shared and frozen tensors, and join again"};
}

/// Receives the state as a peer that is behind, including the tensors in which members may differ.
Status RunMembership::receive_state(SyncResult &result) {
    const std::uint64_t revision = std::exchange(revision_, 0);
    auto outcome = synchronize(PCCL_SHARED_STATE_SYNC_STRATEGY_RECEIVE_ONLY, result);
    if (outcome) {
        result.received = result.replaced = usable_ = true;
        receives_ = false;
    } else {
        revision_ = revision;
    }
    return outcome;
}

Status RunMembership::synchronize(pcclSharedStateSyncStrategy_t strategy, SyncResult &result) {
    for (;;) {
        if (interrupted_) return interruption();
        const Status outcome = offer(strategy, result);
        const bool has_no_sender =
            outcome.code() == pcclNoSharedStateAvailable && strategy == PCCL_SHARED_STATE_SYNC_STRATEGY_ENFORCE_POPULAR;
        if (outcome.code() == kStateIsMixed)
            PCCL_TRY(use_own_state());
        else if (!lost(outcome) && !has_no_sender)
            return outcome;
    }
}

/// One attempt. Only a peer that joins receives in place, and only from others.
Status RunMembership::offer(pcclSharedStateSyncStrategy_t strategy, SyncResult &result) {
    api::TrainerSync sync{joining_claim_, {}, {}};
    if (!newcomer_)
        sync.claim = {Standing::member,        lineage_, hooks_->progress(), former_, false, options_.founder_leads,
                      hooks_->inner_progress()};
    sync.claim.mixed = newcomer_ && safeguard_.is_mixed();
    sync.claim.counts_samples = hooks_->counts_samples();
    const DirectoryFacts directory = hooks_->directory();
    sync.claim.saved_data = directory.lineage == lineage().id ? directory.data : 0;
    sync.claim.experiment = directory.experiment;
    sync.claim.withheld = hooks_->withheld_tensors();
    auto tensors = hooks_->shared_state();
    pcclSharedState_t state{revision_, tensors.size(), tensors.data()};
    pcclSharedStateSyncInfo_t info{};
    safeguard_.expose(newcomer_ && world_ > 1);
    const Status outcome = collectives_.synchronize(state, strategy, info, sync);
    hooks_->take_shared_state();
    const auto is_outer = [](const pcclTensorInfo_t &tensor) { return std::string_view(tensor.name).starts_with("pccl."); };
    const auto outer = static_cast<std::size_t>(std::ranges::count_if(tensors, is_outer));
    for (const std::size_t index : sync.changed) {
        result.replaced |= index < outer;
        if (newcomer_ && !outcome) safeguard_.overwrite(index < outer ? Safeguard::kOuter : index - outer);
    }
    safeguard_.expose(false);
    result.tx_bytes += info.tx_bytes;
    result.rx_bytes += info.rx_bytes;
    PCCL_TRY(outcome);
    PCCL_TRY(hooks_->accept_shared_state());
    if (newcomer_) safeguard_.accept();
    result.received |= info.rx_bytes > 0 || sync.claim.mixed;
    result.synchronized = true;
    result.newcomer |= newcomer_;
    result.founded |= newcomer_ && (founding_ || world_ == 1);
    if (newcomer_) note_synchronized(sync.claim, sync.agreed, founding_ || world_ == 1);
    continues_ = true;
    newcomer_ = founding_ = unsynchronized_ = false;
    revision_ = state.revision + 1;
    lineage_ = sync.agreed;
    origin_ = Standing::member;
    former_ = PeerId{collectives_.self()};
    return {};
}

}  // namespace pccl::train
