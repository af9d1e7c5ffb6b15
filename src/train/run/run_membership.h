// This peer's place in the run: joining, admitting newcomers, and agreeing on the shared state.
//
// Guarantee: the next action of a member depends only on the outcomes of calls that end the same way at all members, so all
// members make the same calls in the same order. Runs on the trainer's thread. All functions block.
#pragma once

#include <algorithm>
#include <atomic>
#include <chrono>
#include <cstdint>
#include <functional>
#include <optional>
#include <vector>

#include "base/join_rule.h"
#include "base/result.h"
#include "train/run/collectives.h"
#include "train/run/directory_facts.h"
#include "train/run/island_consensus.h"
#include "train/run/question.h"
#include "train/state/own_state.h"
#include "train/state/safeguard.h"

namespace pccl::train {

inline Error interruption() { return {pcclRankConnectionLost, "pcclTrainerInterrupt was called"}; }

/// True for the outcomes with which a peer falls out of the run because of the network. It can join again.
inline bool is_cut_off(const Status &outcome) {
    return outcome.code() == pcclMasterConnectionFailed || outcome.code() == pcclRankConnectionFailed;
}

/// The text of such an outcome without the advice to connect, which a trainer does by itself.
inline std::string cause_of_cut_off(const Status &outcome) {
    const std::string &what = outcome.what();
    return what.substr(0, what.rfind("; call pcclConnect to join"));
}

struct RunMembershipOptions {
    std::uint32_t min_peers = 1;
    std::chrono::milliseconds rejoin{600'000};
    bool optimize_topology = false;
    std::uint64_t barrier_tag = 0;
    /// For members whose states differ: a joining peer receives a state, and the run's first peer provides the first one.
    bool founder_leads = false;
    std::uint64_t name = 0;  ///< a hash of the training's name; 0: it has none
};

/// The effects of one synchronization at this peer.
struct SyncResult {
    bool synchronized = false;
    bool received = false;  ///< bytes were received because this peer held another content
    bool replaced = false;  ///< that includes the outer state, and not only shared tensors of the program
    bool newcomer = false;  ///< it was this peer's first since it joined
    bool resumed = false;   ///< the run has the state that this peer loaded from a checkpoint
    bool founded = false;   ///< no member was in the run before
    /// The run has the state of this peer's exact checkpoint, and this is the rest of that checkpoint; or NULL.
    const OwnState *own = nullptr;
    std::uint64_t tx_bytes = 0;
    std::uint64_t rx_bytes = 0;

    /// The program must get the outer parameters. A member that has received only shared tensors keeps its round.
    bool renews() const { return newcomer || replaced; }
};

/// The parts of joining that depend on the trainer.
class JoinHooks {
public:
    /// The exchanges that accompany a synchronization only if a peer asks for them.
    struct Needs {
        bool introduction = false;  ///< train/program/introductions.h
        bool thawing = false;       ///< match_parameters()
    };

    virtual ~JoinHooks() = default;
    /// Describes the present shared state, which is offered and can be overwritten. The program's tensors come last.
    virtual std::vector<pcclTensorInfo_t> shared_state() = 0;
    virtual Needs needs() const = 0;
    /// All members call it before a synchronization. They thaw the parameters that any of their states contains.
    virtual Status match_parameters(Standing standing) = 0;
    /// As Collectives::connect(). It may fetch the run's state meanwhile.
    virtual Status connect() = 0;
    /// How far the state is, as StateClaim::outer_steps.
    virtual std::uint64_t progress() const = 0;
    virtual std::uint64_t inner_progress() const = 0;
    /// The inner step at which the program ends; 0: not known.
    virtual std::uint64_t length() const = 0;
    /// The inner progress and the length count the samples of shared epochs.
    virtual bool counts_samples() const { return false; }
    std::string text_of(std::uint64_t inner) const { return position_text(inner, counts_samples()); }
    /// As ProgramHooks::has_further_state. Nullopt: the program has no directory.
    virtual std::optional<bool> is_behind_directory(bool /*would_lead*/) { return std::nullopt; }
    virtual DirectoryFacts directory() const { return {}; }
    /// As StateClaim::withheld.
    virtual std::uint32_t withheld_tensors() const { return 0; }
    /// An attempt to synchronize has ended, and may have written the tensors of the shared state.
    virtual void take_shared_state() = 0;
    /// That attempt has succeeded.
    virtual Status accept_shared_state() = 0;
    /// Makes the safeguard's restore().
    virtual Result<bool> restore_own_state() = 0;
    /// The members have counted themselves. Unless they are `enough`, they now wait for newcomers.
    virtual void on_quorum(bool /*enough*/) {}
};

/// Returns the number of trainings that this process has finished.
std::uint64_t finished_trainings();

class RunMembership {
public:
    RunMembership(Collectives &collectives, IslandConsensus &consensus, const std::atomic<bool> &interrupted,
                  RunMembershipOptions options, Safeguard &safeguard);
    /// Must be called before any other function. `hooks` must outlive the last call.
    void attach(JoinHooks &hooks) { hooks_ = &hooks; }

    /// Connects if necessary, and awaits a quorum. The safeguard must have begun. Retries for RunMembershipOptions::rejoin. A
    /// state that is not `usable` is never sent to others. If no member has a usable state, this fails with
    /// pcclNoSharedStateAvailable.
    Status join(SyncResult &result, bool usable = true);
    /// After this, no call is made on the communicator until join().
    void retire() {
        drop_question();
        continues_ = false;
    }
    /// Whether join() tries again while the master cannot be reached.
    void set_patient(bool patient) { is_patient_ = patient; }
    /// Whether the members must wait for more. Equal at all members.
    bool has_too_few() const { return world_ + finishers_ + resting_ < options_.min_peers; }
    /// These members leave to rest, and count towards `min_peers` until the run has enough without them.
    void excuse(std::uint64_t members) { resting_ += members; }
    /// As retire(), for ever.
    void close() { question_.close(collectives_.worker()); }
    /// Asks whether newcomers wait. The k-th question has the same answer at all members, and in all groups of an island.
    Status newcomers_wait(bool &wait);
    /// Asks the next question of newcomers_wait() now, in the background, so that newcomers_wait() need not wait for the master.
    /// A member that asks ahead and a member that does not get the same answer.
    void ask_ahead() { question_.begin(); }
    /// Only a lone member can discard the answer for which it has asked ahead.
    void drop_question();
    /// Replaces each word by the largest that any member has.
    Status highest(std::span<std::uint64_t> words);
    /// Admits newcomers if some wait. `grown`: some were admitted, and the caller must call await_quorum() next.
    Status admit(bool &grown);
    /// Blocks until the group has `min_peers` members and all agree on the state.
    Status await_quorum(SyncResult &result);
    /// Makes await_quorum() synchronize again although no peer has joined. `own`: this peer's state has no vote, and it receives
    /// the members' state.
    void request_sync(bool own = false) {
        unsynchronized_ = true;
        receives_ = own;
    }
    /// One synchronization, repeated while peers are lost during it.
    Status synchronize(pcclSharedStateSyncStrategy_t strategy, SyncResult &result);
    /// One more synchronization directly after one, of tensors that only some members have. Those `send`. Fails with
    /// pcclNoSharedStateAvailable at all members if none of them sends.
    Status synchronize_again(bool sends, SyncResult &result) {
        return synchronize(sends ? PCCL_SHARED_STATE_SYNC_STRATEGY_ENFORCE_POPULAR : PCCL_SHARED_STATE_SYNC_STRATEGY_RECEIVE_ONLY,
                           result);
    }

    /// This peer at its last synchronization.
    PeerId self() const { return former_; }
    std::uint32_t world() const { return world_; }
    void set_world_size(std::uint32_t world) { world_ = world; }
    /// True if all members have joined since the last synchronization, so that the next one is their first. Equal at all members.
    bool founding() const { return founding_; }
    /// Returns the exchanges that any peer asked for at the last count. All members get the same answer.
    JoinHooks::Needs needs() const { return needs_; }
    /// The state has changed in the same way at all members.
    void changed() { ++revision_; }
    std::uint64_t revision() const { return revision_; }
    /// Sets the revision of the state with which this peer joins.
    void set_revision(std::uint64_t revision) { revision_ = revision; }
    /// Its id is 0 if no run has had the state.
    Lineage lineage() const { return origin_ == Standing::unnamed ? Lineage{} : lineage_; }

    // In run_record.cc.
    /// The claim with which this peer joins.
    StateClaim joining_claim() const;
    /// For the next joins.
    void set_intent(Intent intent) { intent_ = intent; }
    /// The state was read from a file with this record. `is_named`: the file states its lineage.
    void loaded(const RunRecord &record, bool is_named);
    /// The program has the record of the loaded state. Its run id and step stay.
    void set_record(const RunRecord &record) {
        record_ = record;
        lineage_.rollbacks = record.rollbacks;
    }
    /// The record that this peer's state carries.
    RunRecord record() const;
    /// It has loaded the last checkpoint of a run that it does not extend.
    bool has_final_state() const { return is_finished_for(joining_claim(), record()) && run_rollbacks() == lineage_.rollbacks; }
    /// Those of this peer's state, or more if the master has reported them at the last join.
    std::uint32_t run_rollbacks() const { return std::max(lineage_.rollbacks, reported_rollbacks_); }
    /// The decision for a `joiner` that finds members with this state. Nullopt: the master has not reported that run yet.
    /// Thread-safe.
    std::optional<JoinDecision> decide_fetch(const StateClaim &joiner, Lineage lineage, std::uint64_t outer_steps) const;
    /// Tells the master this peer's step: at once, or unless it has just done so.
    void report_progress(bool at_once);
    /// This peer has ended its loop, which leaves the run in this state.
    void note_finished(LoopEnd how, RunState state, bool is_unsaved);
    /// After note_finished(): waits briefly until the master has answered that report. False: this peer was removed before, or
    /// the master is silent.
    bool await_receipt();
    /// For a peer that is out of the run and will not join again. `reports`: the master learns of an end that it has not missed.
    EndDecision ask_about_end(bool reports);
    /// Reports that the final model is saved, including from outside the run. False: other peers have continued the run since.
    bool confirm_end();
    /// The run has another final model than this peer's.
    void withdraw_end() { record_.state = RunState::running; }
    /// Fails for a program that pccl-run has started again with the final state of its run.
    Status check_may_step();

private:
    Status connect(Clock::Time deadline);
    Status ask(bool &wait);
    Status count_members();
    Status count_finishers();
    Status check_run_is_open();
    Status why_not_to_train();
    Status report_final_state();
    void note_rollbacks(const RunNews &news);
    void report_end(LoopEnd how, bool is_unsaved);
    Status check_directory();
    RunNews consult_master(const std::function<void()> &on_contact);
    void note_synchronized(const StateClaim &own, Lineage agreed, bool founded);
    Status agree_on_state(SyncResult &result);
    Status wait_for_absentees(const std::string &why, bool &has_told);
    Status use_own_state();
    Status offer(pcclSharedStateSyncStrategy_t strategy, SyncResult &result);
    Status receive_state(SyncResult &result);
    bool lost(const Status &outcome) const { return outcome.code() == pcclRankConnectionLost && !interrupted_; }

    Collectives &collectives_;
    IslandConsensus &consensus_;
    const std::atomic<bool> &interrupted_;
    const RunMembershipOptions options_;
    JoinHooks *hooks_ = nullptr;
    Safeguard &safeguard_;
    JoinHooks::Needs needs_;
    Lineage lineage_;
    RunRecord record_;  ///< record() completes it
    Intent intent_ = Intent::starts;
    Clock::Time joins_since_;
    std::uint64_t absent_step_ = 0;  ///< it has founded a new run while nobody had this inner step of the last one; or 0
    RunNews news_at_join_;
    std::uint32_t reported_rollbacks_ = 0;  ///< see run_rollbacks()
    std::uint32_t receipts_ = 0;            ///< as in RunNews, before the last report of an end
    bool has_connected_ = false;            ///< in the present join, and not its program before
    bool only_exports_ = false;             ///< see check_may_step()
    Standing origin_ = Standing::fresh;     ///< `member` from the first synchronization on
    PeerId former_;                         ///< of this peer at its last synchronization
    StateClaim joining_claim_;              ///< as of the start of join(), because the counters can be overwritten
    std::uint64_t revision_ = 0;
    std::uint32_t world_ = 0;
    std::uint64_t finishers_ = 0;  ///< peers that count towards `min_peers`, because they have finished
    std::uint64_t resting_ = 0;
    std::uint64_t trainings_before_ = 0;                   ///< that this process had finished when this peer first joined
    bool others_have_trained_more_ = false;                ///< than that, at the last count
    bool has_waited_ = false, anyone_has_waited_ = false;  ///< for lost members, in this join; the latter is equal at all members
    bool continues_ = false;                               ///< this peer is in the middle of its training
    bool is_patient_ = true, has_finished_ = false;
    Clock::Time next_report_;
    bool newcomer_ = false;
    bool founding_ = false;
    bool unsynchronized_ = false;
    bool receives_ = false;             ///< this peer receives its next state from others
    bool usable_ = true;                ///< this peer's own state can be used if there are no others
    std::atomic<bool> dropped_{false};  ///< the answer to the question is no longer wanted
    Question question_;
};

}  // namespace pccl::train
