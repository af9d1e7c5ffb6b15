// The peer's side of a pause (view_changes.h).
#include "protocol/peer.h"

namespace pccl::protocol {
namespace {

/// A call does not wait longer than this for the operations before it.
constexpr Duration kLongestHold = std::chrono::seconds(1);

}  // namespace

std::uint64_t mixed(std::uint64_t x) {
    x = (x ^ (x >> 30U)) * 0xbf58476d1ce4e5b9U;
    x = (x ^ (x >> 27U)) * 0x94d049bb133111ebU;
    return x ^ (x >> 31U);
}

void Peer::on(const wire::Pause &m) {
    if (m.pause == 0) return end_pause();
    if (state_ != State::member || freeze_) return;
    std::uint64_t begun = 0;
    for (const auto &[tag, state] : tags_) {
        if (state.next_seq != floor_) begun = mixed(mixed(begun + tag.value + 1) + state.next_seq);
    }
    pause_ = PauseState{{m.pause, begun | 1U, ops_.empty()}, now_};
    send(pause_->answer);
}

/// After each step.
void Peer::follow_pause() {
    if (!pause_ || pause_->answer.idle || freeze_) return;
    if (held_.empty()) pause_->none_held_at = now_;
    if (ops_.empty()) {
        pause_->answer.idle = true;
        send(pause_->answer);
    } else if (now_ - pause_->none_held_at > kLongestHold) {
        leave_pause();
    }
}

void Peer::leave_pause() {
    if (pause_) send(wire::Paused{pause_->answer.pause, 0, false});
    end_pause();
}

void Peer::end_pause() {
    if (std::exchange(pause_, std::nullopt) && !calls_wait()) start_waiting_calls();
}

}  // namespace pccl::protocol
