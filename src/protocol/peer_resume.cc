// A master that is lost and comes back.
//
// A peer waits for a master that keeps a journal. Nothing ends meanwhile: operations begin and succeed between the peers, and
// calls that need the master take longer by the time of its absence. Messages to the master are not queued. When it is back, the
// peer sends its current state instead: first who this peer is (Resume), then every decision that it has received
// (RecoveryReport). The master answers with the decisions that others have received and this peer has not, and with Resumed. Then
// the peer sends again whatever it still waits for.
#include "protocol/peer.h"

#include <algorithm>

namespace pccl::protocol {

using wire::Call;

namespace {

constexpr Duration kFirstRedial = std::chrono::milliseconds(50);
constexpr Duration kLastRedial = std::chrono::milliseconds(250);
/// A firewall that has reset a connection can reject new ones for this time. The master waits equally long.
constexpr Duration kRejectionsEnd = std::chrono::seconds(6);

}  // namespace

void Peer::on_master_lost(const std::string &why) {
    if (master_link_ == MasterLink::recovering) replay_.reset();  // it has not kept what it dropped meanwhile
    if (!resumable_ && !replay_)
        return end_everything(pcclMasterConnectionFailed, why + "; it keeps no journal: call pcclConnect to join its next run");
    if (master_link_ == MasterLink::up) {
        down_since_ = now_;
        has_met_stranger_ = false;
        redial_after_ = kFirstRedial;
        effects_->push_back(Log{LogLevel::warn, why + "; waiting for it to come back, for " + to_string(away_limit())});
    } else if (why.find("certificate") != std::string::npos && !std::exchange(has_met_stranger_, true)) {
        effects_->push_back(Log{LogLevel::warn, "another master answers at the address of this run's: " + why +
                                                    ". A peer that was given a file with the join string reads that file again"});
    }
    master_link_ = MasterLink::down;
    answer_own_questions();
    // If only a router has failed, the master can have frozen the other members, and a new operation would fail.
    if (!replay_ || !pause_ || !pause_->answer.idle) leave_pause();
    redial_at_ = now_ + redial_after_;
    redial_after_ = std::min(2 * redial_after_, kLastRedial);
}

/// A member of a fixed group continues its connection after a fault of the network, but does not wait for a process that is gone.
bool Peer::has_master_ended(Ending ending) {
    if (!away()) ending_ = ending;
    return is_fixed() && !resumable_ && away() && ending == Ending::refused &&
           (ending_ == Ending::closed || now_ - down_since_ >= kRejectionsEnd);
}

/// See news_feed.h.
void Peer::answer_own_questions() {
    while (answers_itself() && !questions_.empty())
        on(wire::PendingAnswer{questions_.front().generation, questions_.front().k, false});
}

void Peer::on(const wire::News &m) {
    if (news_.is_quiet && !m.run.is_quiet) send(wire::NewsSeen{generation_, answered_});
    news_ = m.run;
}

/// A tick while the master is away.
void Peer::wait_for_master() {
    if (now_ - down_since_ >= away_limit()) {
        effects_->push_back(HangUp{});
        // The survivors of a fixed group can outlive their master. Their store decides which of them continue.
        const ErrorReason reason = is_fixed() && !resumable_ ? ErrorReason::none : ErrorReason::removed;
        return end_everything(
            pcclMasterConnectionFailed,
            "the master has been away for " + to_string(now_ - down_since_) +
                (is_fixed() ? wire::kSilenceAdvice : ", the limit of this peer; call pcclConnect to join again"),
            reason);
    }
    if (master_link_ != MasterLink::down || now_ < redial_at_) return;
    master_link_ = MasterLink::dialing;
    effects_->push_back(DialMaster{});
}

void Peer::send_resume() {
    master_link_ = MasterLink::resuming;
    master_heard_ = now_;
    wire::Resume resume;
    resume.hello = hello();
    resume.run = run_;
    resume.peer = id_;
    resume.secret = secret_;
    resume.member = state_ == State::member;
    resume.view = view_.number;
    resume.term = options_.several_masters ? term_ : 0;
    resume.continues = replay_ ? term_ : 0;
    resume.received = replay_ ? replay_->received() : 0;
    send_now(std::move(resume));
}

/// Two masters of one run can answer for a moment: one was paused or cut off, and the other has continued the run since. Members
/// that followed different masters could end an operation in different ways.
void Peer::on_welcome_back(const wire::Welcome &m) {
    if (options_.several_masters && m.run == run_ && m.term < term_) {
        effects_->push_back(HangUp{});
        effects_->push_back(Log{LogLevel::info, "this master no longer leads the run; looking for the one that does"});
        return on_master_lost("");
    }
    if (m.you == id_ && m.run == run_) {
        if (m.continued) return continue_connection(m);
        end_pause();
        news_ = {};  // this master has made no promise
        term_ = m.term;
        resumable_ = true;
        replay_ = m.keeps ? std::optional(Replay<wire::ToMaster>()) : std::nullopt;
        master_link_ = MasterLink::recovering;
        lost_links_.clear();  // the report contains the current state of the links
        return send_now(recovery_report());
    }
    if (state_ == State::newcomer) return rejoin(m);
    effects_->push_back(HangUp{});
    end_everything(pcclMasterConnectionFailed,
                   "another master uses the address of this peer's master; call pcclConnect to join its run");
}

/// The master has not ended: a router had forgotten the connection (replay.h).
void Peer::continue_connection(const wire::Welcome &m) {
    if (!replay_ || !replay_->acknowledge(m.received)) {
        effects_->push_back(HangUp{});
        return end_everything(pcclMasterConnectionFailed,
                              "the master has a wrong count of messages; call pcclConnect to join again", ErrorReason::removed);
    }
    master_link_ = MasterLink::up;
    effects_->push_back(Log{LogLevel::warn, "connected to the master again after " + to_string(now_ - down_since_)});
    for (const wire::ToMaster &message : replay_->unacknowledged())
        send_now(message);
    for (auto &report : std::exchange(lost_links_, {}))
        send(std::move(report));
    if (state_ == State::newcomer) send(catch_up_);
    send_vote();
}

/// A newcomer that the last master had not admitted and the new one does not know.
void Peer::rejoin(const wire::Welcome &m) {
    for (const auto &[other, link] : std::exchange(links_, {}))
        effects_->push_back(DropLink{other});
    lost_links_.clear();
    take_identity(m);
}

wire::Hello Peer::hello() const {
    SocketAddress advertised = options_.advertised;
    if (advertised.ip.unspecified() && !options_.preferred.unspecified() && options_.preferred != reach_.local)
        advertised.ip = options_.preferred;
    return {wire::kMagic,          wire::kVersion, options_.group, advertised, options_.lanes, options_.island,
            options_.island_peers, options_.site,  reach_,         cut_,       options_.fixed};
}

void Peer::on(const FixGroup &in) {
    if (state_ != State::idle) return;
    options_.fixed = in.fixed;
    if (options_.preferred.unspecified()) options_.preferred = in.preferred;
}

void Peer::on(const TakeSeat &in) {
    if (state_ == State::newcomer || state_ == State::member) return;
    options_.island = in.island;
    options_.island_peers = in.island_peers;
    cut_ = in.cut;
}

void Peer::take_identity(const wire::Welcome &m) {
    master_link_ = MasterLink::up;
    id_ = m.you;
    run_ = m.run;
    secret_ = m.secret;
    term_ = m.term;
    resumable_ = m.resumable;
    replay_ = m.keeps ? std::optional(Replay<wire::ToMaster>()) : std::nullopt;
    if (catch_up_.holds) send(catch_up_);
}

wire::RecoveryReport Peer::recovery_report() const {
    wire::RecoveryReport report;
    report.view = view_.number;
    report.epoch = view_.epoch;
    report.generation = generation_;
    report.answered = answered_;
    report.yes_from = yes_from_;
    report.run_outcome = run_outcome_;
    report.group_outcome = group_outcome_;
    if (abandoned_vote_) std::tie(report.open, report.open_number) = *abandoned_vote_;
    if (exclusive_ && exclusive_->vote != Vote::unsent) {
        report.open = exclusive_->kind;
        report.open_number = exclusive_->number;
    }
    report.aborted = aborted_;
    if (frozen_) report.frozen.push_back(*frozen_);
    for (const auto &[other, link] : links_)
        report.links.push_back(link);
    report.failures = failures_;
    if (forgotten_) report.forgotten.push_back(*forgotten_);
    return report;
}

void Peer::on(const wire::Resumed &m) {
    new_generation(m.generation);
    run_outcome_.decision = std::max(run_outcome_.decision, m.decision);
    if (master_link_ != MasterLink::recovering) return;
    master_link_ = MasterLink::up;
    effects_->push_back(Log{LogLevel::warn, "the master is back after " + to_string(now_ - down_since_)});
    tag_round_.reset();  // if any member received its ForgetTags, this one has it now; otherwise it had no outcome
    resend();
}

void Peer::resend() {
    for (auto &report : std::exchange(lost_links_, {}))
        send(std::move(report));
    if (aborted_ && !freeze_) send(wire::Abort{});
    // This master has no votes, and has sent the outcome of each call that the last one has decided.
    abandoned_vote_.reset();
    if (exclusive_ && exclusive_->vote == Vote::withdrawn) end_exclusive(pcclRankConnectionLost, "pcclAbort was called");
    if (exclusive_) exclusive_->vote = Vote::unsent;
    start_waiting_calls();
    for (const auto &question : questions_)
        send(wire::AskPending{question.generation, question.k});
    for (const auto &made : graph_calls_)
        send(made.message);
    for (const auto &[op, state] : ops_) {
        if (state.fault) send(*state.fault);
    }
    if (frozen_) send(*frozen_);
    waiting_stale_ = true;
}

void Peer::on_link_event(const LinkEvent &in) {
    const wire::LinkReport report{in.other, in.attempt, in.up, in.round_trip_us, in.why, in.way, in.fault, in.records};
    const auto link = links_.find(in.other);
    if (link != links_.end() && link->second.attempt == in.attempt) {
        link->second.up = in.up;
        link->second.way = in.way;
        link->second.records = in.records;
        if (in.up) link->second.round_trip_us = std::max(1u, in.round_trip_us);
    }
    if (away())
        lost_links_.push_back(report);
    else
        send(report);
}

void Peer::on(const wire::Heartbeat &m) {
    clock_offset_.observe(now_, m);
    if (replay_ && !away()) (void)replay_->acknowledge(m.received);
}

void Peer::new_generation(std::uint64_t generation) {
    if (generation == generation_) return;
    generation_ = generation;
    asked_ = answered_ = 0;
    yes_from_ = wire::RecoveryReport::kNever;
}

}  // namespace pccl::protocol
