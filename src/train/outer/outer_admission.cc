// How an OuterTrainer with a large state enters a run and admits newcomers, so that no member waits for a transfer.
//
// A newcomer catches up in the background (catch_up_notes.h). The members admit it just before they launch an average. No average
// is in flight then, and a current newcomer has all of their state. It takes part in that average without a contribution.
//
// Guarantee: members and newcomers make the same calls from the synchronization on. The shared counters tell a newcomer that it
// was admitted before a launch.
#include "train/outer/outer_trainer.h"

#include <bit>

#include "train/simd/vector.h"

namespace pccl::train {
namespace {

constexpr std::size_t kPiecesOfLargeState = 16, kSmallestPiece = 4096;

}  // namespace

StatePieces OuterTrainer::pieces() const {
    std::vector<Region> regions;
    regions.reserve(layout_.fragments.size());
    for (const Fragment &fragment : layout_.fragments) {
        regions.push_back({"pccl.fragment", state_.parameters + fragment.first,
                           state_.momentum ? state_.momentum + fragment.first : nullptr, fragment.count * sizeof(float)});
    }
    for (Region &region : regions_of(shared_tensors()))
        regions.push_back(std::move(region));
    std::size_t bytes = collectives_->large_state_bytes() / kPiecesOfLargeState;
    // A piece must arrive between two averages.
    if (turns_) bytes = std::min(bytes, std::max(kSmallestPiece, std::bit_floor(state_.size / 16)));
    return {std::move(regions), layout_.fragments.size(), bytes, definition()};
}

/// Frozen parameters count as if they had thawed, so that peers have the same answer whenever they join. A planned schedule makes
/// room for newcomers, so they fetch smaller states too.
bool OuterTrainer::is_large() const {
    std::uint64_t bytes = pieces().total_bytes();
    for (const auto &[place, one] : frozen())
        bytes += one.count * ((state_.momentum ? 2 : 1) * sizeof(float) - parameter_bytes(one.type));
    return bytes >= collectives_->large_state_bytes() / (turns_ ? kPiecesOfLargeState : 1);
}

void OuterTrainer::make_follower() {
    if (follower_) status_.rx_bytes += follower_->received_bytes();
    StateFollower::Owner owner{sharded_ ? nullptr : &rule_, &state_, &safeguard_, membership_->joining_claim()};
    if (turns_) owner.abort_join = [this] { collectives_->abort(); };
    follower_ = std::make_unique<StateFollower>(*collectives_->fetch_calls(), collectives_->clock(), collectives_->worker(),
                                                pieces(), owner);
}

Status OuterTrainer::enter() {
    wire::FetchCalls *const calls = collectives_->fetch_calls();
    bool large = calls && is_large();
    const OuterRule *const rule = sharded_ ? nullptr : &rule_;
    for (;;) {
        source_.reset();
        if (large && calls) {
            source_ = std::make_unique<StateSource>(*calls, wire::ServerKind::trainer, collectives_->clock(),
                                                    collectives_->worker(), pieces(), rule);
            make_follower();
        }
        Status outcome = receive_run();
        if (outcome && calls) outcome = consensus_.any(IslandConsensus::Topic::size, large);
        PCCL_TRY(outcome);
        admission_.set_timing(large ? Admission::Timing::before_launch : Admission::Timing::after_launch);
        if (admission_.state() != Admission::State::entering) return {};
        admission_.settle();
        outcome = join_launch();
        if (!joins_again_after(outcome)) return outcome;
        abandon();
    }
}

Status OuterTrainer::receive_run() {
    const StateSource::Pause pause(source_.get());
    Status outcome = Trainer::enter();
    if (follower_) status_.rx_bytes += follower_->received_bytes();
    if (!outcome) on_quorum(false);
    follower_.reset();
    return outcome;
}

Status OuterTrainer::connect() {
    return follower_ ? follower_->during([this] { return collectives_->connect(); }) : collectives_->connect();
}

/// Members that wait for peers must not keep newcomers waiting in turn.
void OuterTrainer::on_quorum(bool enough) {
    if (source_) source_->serve(enough);
}

void OuterTrainer::on_relocated(const std::string &name, void *data) {
    if (source_) source_->relocate(name, data);
}

/// Makes the rest of the members' outer step.
Status OuterTrainer::join_launch() {
    for (std::size_t i = 0; i < layout_.fragments.size(); ++i) {
        if (!rounds_->begins(i, state_.counters.inner_steps)) continue;
        claim_average(i);
        PCCL_TRY(launch(i, true));
    }
    PCCL_TRY(land_due());
    rounds_->begun();
    PCCL_TRY(boundary());
    return arithmetic_->wait();
}

/// Whether the members admit the waiting newcomers now. All get the same answer.
Status OuterTrainer::agree_to_admit(bool &admits) {
    announce_arrival();  // or late programs would delay the vote
    // A late program may be changing the shared tensors. Newcomers keep waiting if all members end. They also wait for a thaw,
    // because a synchronization before it would replace the members' steps.
    const auto vote = [](bool flag) -> std::uint64_t { return flag ? 1 : 0; };
    std::array votes{vote(source_ && source_->awaits_follower()), vote(is_absent() && shares_tensors()),
                     vote(!participation_.is_ending()), vote(wants_thaw())};
    PCCL_TRY(membership_->highest(votes));
    bool behind = admission_.postpones(votes[0] != 0) || votes[3] != 0, late = votes[1] != 0, continues = votes[2] != 0;
    PCCL_TRY(consensus_.any(IslandConsensus::Topic::catching_up, behind));
    PCCL_TRY(consensus_.any(IslandConsensus::Topic::lateness, late));
    PCCL_TRY(consensus_.any(IslandConsensus::Topic::continuation, continues));
    admits = !behind && continues && !admission_.skips(late);
    return {};
}

Status OuterTrainer::admit_before_launch() {
    if (!admission_.admits_before_launch()) return {};
    const Stopwatch blocked(collectives_->clock(), status_.blocked_s);
    bool admits = false;
    PCCL_TRY(membership_->newcomers_wait(admits));
    if (!admits) admission_.nobody_waits();
    if (admits) PCCL_TRY(agree_to_admit(admits));
    if (!admits) return {};
    PCCL_TRY(drain());
    const StateSource::Pause pause(source_.get());
    bool grown = false;
    PCCL_TRY(membership_->admit(grown));
    // Newcomers have not seen the averages that call for a repair. This synchronization ends a divergence, and the next average
    // shows a stale peer again.
    if (grown && health_.repair().diverged) {
        status_.events |= PCCL_TRAINER_DIVERGED;
        state_.forget_survey();
    }
    state_.counters.run.held = Held::before_launch;
    SyncResult result;
    Status outcome = membership_->await_quorum(result);
    if (outcome) outcome = record_sync(result);
    state_.counters.run.held = Held::nothing;
    if (admission_.state() == Admission::State::entering) admission_.settle();
    return outcome;
}

}  // namespace pccl::train
