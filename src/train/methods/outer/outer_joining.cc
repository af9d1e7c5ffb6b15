// How a peer with a large state enters a run, so that no member waits for a transfer.
//
// A newcomer catches up in the background (catch_up_notes.h). The members admit it just before they launch an average. No average
// is in flight then, and a current newcomer has all of their state. It takes part in that average without a contribution.
//
// Guarantee: members and newcomers make the same calls from the synchronization on. The shared counters tell a newcomer that it
// was admitted before a launch.
#include "train/methods/outer/outer_rounds.h"

#include "train/simd/vector.h"

namespace pccl::train {

StatePieces OuterRounds::pieces() const {
    std::vector<Region> regions;
    regions.reserve(model_.layout().fragments.size());
    for (const Fragment &fragment : model_.layout().fragments) {
        regions.push_back({"pccl.fragment", state_.parameters + fragment.first,
                           state_.momentum ? state_.momentum + fragment.first : nullptr, fragment.count * sizeof(float)});
    }
    for (Region &region : regions_of(tensors_.all()))
        regions.push_back(std::move(region));
    return {std::move(regions), model_.layout().fragments.size(), schedule_.fetch_limits().piece_bytes, definition_.text()};
}

/// Frozen parameters count as if they had thawed, so that peers have the same answer whenever they join.
bool OuterRounds::is_large() const {
    std::uint64_t bytes = pieces().total_bytes();
    for (const auto &[place, one] : thawer_.frozen())
        bytes += one.count * ((state_.momentum ? 2 : 1) * sizeof(float) - parameter_bytes(one.type));
    return bytes >= schedule_.fetch_limits().least_state_bytes;
}

/// Before the follower ends.
void OuterRounds::count_fetched() {
    if (!follower_) return;
    status_.rx_bytes += follower_->received_bytes();
    status_.tx_bytes += follower_->sent_bytes();
}

void OuterRounds::make_follower() {
    count_fetched();
    StateFollower::Owner owner{sync_->rule_for_followers(), &state_, &safeguard_};
    owner.decide = std::bind_front(&RunMembership::decide_fetch, &run_, run_.joining_claim());
    if (schedule_.fetch_limits().gives_up) owner.abort_join = [this] { collectives_.abort(); };
    owner.measures_first = owner.abort_join && consensus_.is_single_process();  // an island could only fail
    follower_ = std::make_unique<StateFollower>(*collectives_.fetch_calls(), collectives_.clock(), collectives_.worker(),
                                                pieces(), owner);
}

Status OuterRounds::enter() {
    wire::FetchCalls *const calls = collectives_.fetch_calls();
    bool large = calls && is_large();
    for (;;) {
        sync_->set_source(nullptr);
        if (large && calls) {
            sync_->set_source(std::make_unique<StateSource>(*calls, wire::ServerKind::trainer, collectives_.clock(),
                                                            collectives_.worker(), pieces(), sync_->rule_for_followers()));
            make_follower();
        }
        Status outcome = receive_run();
        if (outcome && calls) outcome = consensus_.any(IslandConsensus::Topic::size, large);
        PCCL_TRY(outcome);
        admission_.set_timing(large ? Admission::Timing::before_launch : Admission::Timing::after_launch);
        if (admission_.state() != Admission::State::entering) return {};
        admission_.settle();
        outcome = schedule_.join_launch();
        if (!membership_.joins_again_after(outcome)) return outcome;
        schedule_.abandon();
    }
}

Status OuterRounds::receive_run() {
    const StateSource::Pause pause(sync_->source());
    Status outcome = membership_.enter();
    count_fetched();
    if (!outcome) on_quorum(false);
    follower_.reset();
    return outcome;
}

/// A join can connect again after its admission. The follower and the source must not answer asks at the same time.
Status OuterRounds::connect(Collectives &collectives) {
    if (follower_) on_quorum(false);
    return follower_ ? follower_->during([&] { return collectives.connect(); }) : collectives.connect();
}

/// Members that wait for peers must not keep newcomers waiting in turn.
void OuterRounds::on_quorum(bool enough) {
    if (sync_->source()) sync_->source()->serve(enough);
}

bool OuterRounds::offer_tensors(bool are_filled) {
    if (sync_->source()) sync_->source()->set_filled(are_filled);
    return sync_->has_followers();
}

void OuterRounds::on_relocated(const std::string &name, void *data) {
    if (sync_->source()) sync_->source()->relocate(name, data);
}

}  // namespace pccl::train
