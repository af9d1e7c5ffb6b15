// The record of the run at a RunMembership: its claims and reports, and the peer's own use of base/join_rule.h.
#include "train/run/run_membership.h"

#include <algorithm>
#include <utility>

#include <pccl/extend.h>

#include "train/run/runner_files.h"

namespace pccl::train {
namespace {

constexpr std::chrono::milliseconds kReportEvery{1000}, kConsultLimit{3000}, kConsultPoll{20}, kReceiptPoll{1};

std::atomic<std::uint64_t> trainings_of_process{0};

Error run_has_ended(const std::string &what) { return {pcclInvalidUsage, what, ErrorReason::run_finished}; }

/// "the run has finished at step 300 (run id 3fa91c0)"
std::string end_text(const RunRecord &run, const JoinHooks &trainer) {
    if (run.state == RunState::running) return "the run that has replaced this peer's has ended";
    return std::string(run.state == RunState::paused ? "the run was paused" : "the run has finished") + " at " +
           trainer.text_of(run.furthest.inner) + " (" + lineage_text(run.lineage) + ")";
}

StateClaim members_claim(const RunEntry &run) {
    return {Standing::member, {run.record.lineage, 0, run.record.rollbacks}, run.reached.outer, {}, false, false,
            run.reached.inner};
}

}  // namespace

std::uint64_t finished_trainings() { return trainings_of_process; }

/// A file has no name, so it counts as one of this training.
void RunMembership::loaded(const RunRecord &record, bool is_named) {
    lineage_ = {record.lineage, 0, record.rollbacks};
    origin_ = is_named ? Standing::loaded : Standing::unnamed;
    record_ = record;
    record_.name = options_.name;
}

RunRecord RunMembership::record() const {
    if (lineage().id == 0) return {};
    const bool is_own = origin_ == Standing::member && record_.state == RunState::running;
    return {lineage_.id,
            record_.name,
            is_own ? hooks_->length() : record_.length,
            {hooks_->progress(), hooks_->inner_progress()},
            record_.state,
            lineage_.rollbacks};
}

StateClaim RunMembership::joining_claim() const {
    const std::uint64_t steps = origin_ == Standing::fresh ? 0 : hooks_->progress();
    const Standing standing = origin_ != Standing::member ? origin_ : steps != 0 ? Standing::trained : Standing::fresh;
    return {standing,      lineage_,         steps,   former_, false, options_.founder_leads, hooks_->inner_progress(), intent_,
            options_.name, hooks_->length(), record()};
}

// ---- Before any state travels

/// The members report their inner step only with an outer step, so an exact checkpoint of their present round is not further.
std::optional<JoinDecision> RunMembership::decide_fetch(const StateClaim &joiner, Lineage lineage,
                                                        std::uint64_t outer_steps) const {
    const RunNews news = collectives_.last_news();
    const RunEntry run = entry_for(news.runs, RunRecord{.lineage = lineage.id});
    if (run.record.state == RunState::unknown && joiner.standing != Standing::fresh) return std::nullopt;
    StateClaim members = members_claim(run);
    members.lineage = {lineage.id, lineage.founding, run.record.rollbacks};
    members.outer_steps = std::max(members.outer_steps, outer_steps);
    if (joiner.lineage.id == lineage.id && joiner.outer_steps <= members.outer_steps) members.inner_steps = joiner.inner_steps;
    return decide_join(joiner, {news.runs, &members});
}

/// An island that resumes ends without a failure, so all its processes must end.
Status RunMembership::check_run_is_open() {
    const Status own = why_not_to_train();
    bool ends = !own;
    if (intent_ == Intent::resumes) PCCL_TRY(consensus_.any(IslandConsensus::Topic::founding, ends));
    return own && ends ? run_has_ended("the run has ended") : own;
}

Status RunMembership::check_directory() {
    std::optional<bool> is_behind = hooks_->is_behind_directory(!collectives_.news().has_trainers);
    if (!is_behind) return {};
    PCCL_TRY(consensus_.any(IslandConsensus::Topic::founding, *is_behind));
    if (!*is_behind) return {};
    if (consensus_.is_single_process()) PCCL_TRY(collectives_.disconnect());
    return Error{pcclInvalidUsage,
                 "this peer cannot lead the run: `checkpoint_dir` has a newer state than its own. Start the program again",
                 ErrorReason::behind_directory};
}

Status RunMembership::why_not_to_train() {
    const RunNews &news = news_at_join_ = collectives_.news();
    if (news.runs.empty()) return {};
    note_rollbacks(news);
    const RunEntry &last = news.runs.back();
    StateClaim claim = joining_claim_;
    if (news.order.ends_training() && last.record.name == claim.name && (news.has_trainers || has_connected_)) {
        if (intent_ == Intent::starts && is_restarted(collectives_.leave_file())) note_run_finished(collectives_.leave_file());
        return run_has_ended("an operator has ended the run while this peer joined");
    }
    const DirectoryFacts directory = hooks_->directory();
    const bool is_same_experiment = directory.experiment != 0 && directory.experiment == last.experiment;
    if (is_same_experiment && !directory.repeats && claim.standing == Standing::fresh && !news.has_trainers &&
        last.rollback != Rollback::allowed && is_finished_for(claim, last.record)) {
        return run_has_ended(end_text(last.record, *hooks_) +
                             " with the same command, settings and data (set PCCL_OLD_RUN=ignore to train a second model)");
    }
    const bool is_own = origin_ != Standing::member && is_restarted_in(collectives_.leave_file(), news, options_.name);
    const bool has_waited_for_it = intent_ == Intent::resumes && claim.standing == Standing::fresh &&
                                   has_ended_within(news, collectives_.clock().now() - joins_since_);
    only_exports_ = is_own && !news.has_trainers && claim.lineage.id == last.record.lineage &&
                    claim.lineage.rollbacks == last.record.rollbacks && is_finished_for(claim, last.record) &&
                    !is_before_end(claim, last.record) && claim.length <= claim.inner_steps;
    if (only_exports_) {
        continues_ = true;  // or it would wait for the peers that have finished
    } else if (is_own || has_waited_for_it) {
        claim.intent = Intent::returns;
        if (claim.lineage.id != last.record.lineage) claim.lineage = {last.record.lineage, 0, last.record.rollbacks};
    }
    const StateClaim members = members_claim(last);
    // A person can continue a run that its programs have stopped. A restart that lacks its last steps would replace its model.
    const bool has_missed_stop = is_own && news.over_ms != 0 && last.record.state == RunState::running &&
                                 claim.inner_steps < news.final_step && claim.name == last.record.name &&
                                 (claim.standing == Standing::fresh ||
                                  (intent_ == Intent::starts && !is_restarted_after_loop(collectives_.leave_file(), claim.name)));
    if (!has_missed_stop && decide_join(claim, {news.runs, news.has_trainers ? &members : nullptr}) != JoinDecision::ends)
        return {};
    const std::string end = has_missed_stop ? "the run's programs have ended their loops at " + hooks_->text_of(news.final_step)
                                            : end_text(entry_for(news.runs, claim).record, *hooks_);
    if (intent_ != Intent::starts) return run_has_ended(end);
    note_run_finished(collectives_.leave_file());
    return run_has_ended(end + ", so this restarted peer has nothing to train. If this is another training, give it a `name`");
}

/// Gets the master's news without waiting for an admission, or for long. A connection that it has made ends.
RunNews RunMembership::consult_master(const std::function<void()> &on_contact) {
    const bool was_connected = collectives_.connected();
    RunNews news;
    if (!was_connected) {
        std::atomic<bool> has_returned{false};
        const std::unique_ptr<Worker> worker = collectives_.worker();
        Clock &clock = collectives_.clock();
        worker->begin([&, until = clock.now() + kConsultLimit, of_last_connection = collectives_.last_news()] {
            for (; !has_returned; clock.pause(kConsultPoll)) {
                if (!news.runs.empty() || clock.now() >= until) {
                    collectives_.abort();
                } else if (RunNews last = collectives_.last_news(); !last.runs.empty() && last != of_last_connection) {
                    news = std::move(last);
                    on_contact();
                }
            }
        });
        const auto stop = [&](Worker *running) {
            has_returned = true;
            running->drop([] {}, kConsultPoll);
        };
        const std::unique_ptr<Worker, decltype(stop)> stopping(worker.get(), stop);
        static_cast<void>(collectives_.connect());
    }
    if (!collectives_.connected()) return news;
    on_contact();
    news = collectives_.news();
    if (!was_connected) static_cast<void>(collectives_.disconnect());
    return news;
}

void RunMembership::note_rollbacks(const RunNews &news) {
    const RunEntry run = entry_for(news.runs, RunRecord{.lineage = lineage_.id});
    reported_rollbacks_ = is_rolled_back(lineage_, news.runs) ? run.record.rollbacks : 0;
}

/// This peer needs no master. One without a journal learns the end here, for the peers that have missed it.
/// Succeeds only if a roll-back has discarded that end, so that this peer must join after all.
Status RunMembership::report_final_state() {
    note_rollbacks(consult_master([this] { collectives_.finished(LoopEnd::visit, joining_claim_.record, false); }));
    std::uint64_t rollbacks = reported_rollbacks_;
    PCCL_TRY(consensus_.largest(IslandConsensus::Topic::founding, rollbacks));
    reported_rollbacks_ = static_cast<std::uint32_t>(rollbacks);
    return rollbacks != 0 ? Status{} : run_has_ended(end_text(joining_claim_.record, *hooks_));
}

// ---- After the loop

void RunMembership::report_end(LoopEnd how, bool is_unsaved) {
    receipts_ = collectives_.last_news().receipts;
    collectives_.finished(how, record(), is_unsaved);
}

/// A process that has just woken has not read its removal yet, so only an answer shows that it is a member.
bool RunMembership::await_receipt() {
    Clock &clock = collectives_.clock();
    // The pauses are counted, because the process can be stopped again in one.
    for (auto left = kConsultLimit; left.count() > 0; left -= kReceiptPoll) {
        if (collectives_.last_news().receipts > receipts_) return true;
        if (!collectives_.connected() || interrupted_) break;
        clock.pause(kReceiptPoll);
    }
    return false;
}

/// The first news count, because this peer's own report changes them.
EndDecision RunMembership::ask_about_end(bool reports) {
    const StateClaim own = joining_claim();
    std::optional<EndDecision> decision;
    consult_master([&] {
        if (!decision) decision = decide_end(own, collectives_.last_news());
        if (reports && decision != EndDecision::missed) collectives_.finished(LoopEnd::visit, own.record, false);
    });
    return decision.value_or(EndDecision::unknown);
}

/// The master has accepted this peer's end before the save, so members that remain have the same model.
bool RunMembership::confirm_end() {
    if (collectives_.connected()) {
        report_end(LoopEnd::visit, false);
        if (await_receipt() || collectives_.connected()) return true;
    }
    const RunRecord own = record();
    bool holds = true;
    consult_master([&] {
        holds = holds && !is_succeeded(lineage_, collectives_.last_news().runs);
        if (holds) collectives_.finished(LoopEnd::visit, own, false);
    });
    return holds;
}

Status RunMembership::check_may_step() {
    if (!only_exports_) return {};
    note_run_finished(collectives_.leave_file());
    return Error{pcclInvalidUsage, "this restarted program must not train: its run has finished. End its loop by the run's step, "
                                   "or give a further training a `name`"};
}

// ---- In the run

void RunMembership::note_synchronized(const StateClaim &own, Lineage agreed, bool founded) {
    note_joined(collectives_.leave_file(), agreed.id, options_.name);
    record_ = {.name = options_.name, .length = hooks_->length(), .state = RunState::running};
    absent_step_ = reported_rollbacks_ = 0;
    const RunNews news = std::exchange(news_at_join_, {});
    if (!founded || origin_ == Standing::member) return;
    if (agreed.id == own.lineage.id && is_rolled_back(agreed, news.runs)) {
        pcclLogWarning(
            ("an operator has rolled the run back, and this program continues from a checkpoint from before that, at " +
             hooks_->text_of(hooks_->inner_progress()) +
             ". A peer with a state from after the roll-back will replace it. Start such a peer first")
                .c_str());
    } else if (agreed.id == own.lineage.id) {
        if (agreed.rollbacks != own.lineage.rollbacks) return;
        const RunEntry run = entry_for(news.runs, own);
        if (run.rollback == Rollback::allowed || !is_finished_for(own, run.record)) return;
        if (hooks_->inner_progress() >= (own.length != 0 ? own.length : run.record.furthest.inner)) return;
        pcclLogWarning((end_text(run.record, *hooks_) + ", and this program trains it again from " +
                        hooks_->text_of(hooks_->inner_progress()) +
                        ". It will end with another model. To keep the final one, end this program before it saves")
                           .c_str());
    } else if (has_ended_within(news, collectives_.clock().now() - joins_since_) && !has_waited_ && options_.min_peers == 1) {
        pcclLogWarning("the run has finished while this peer waited for its admission, so this peer begins another one. Set "
                       "`min_peers` to make peers begin together");
    } else if (intent_ == Intent::resumes && news.over_ms != 0 && !news.runs.empty() && hooks_->inner_progress() == 0 &&
               is_finished_for(own, news.runs.back().record)) {
        pcclLogWarning((end_text(news.runs.back().record, *hooks_) +
                        ", and this peer begins another one, because it has no checkpoint of that run. "
                        "If that is intended, give each run a `name`")
                           .c_str());
    }
    for (const RunEntry &run : news.runs) {
        if (hooks_->inner_progress() == 0 && run.record.name == options_.name && run.record.furthest.inner != 0)
            absent_step_ = run.record.furthest.inner;
    }
}

void RunMembership::report_progress(bool at_once) {
    const Clock::Time now = collectives_.clock().now();
    if (!at_once && now < next_report_) return;
    next_report_ = now + kReportEvery;
    record_.length = std::max(record_.length, hooks_->length());  // a program that lowers it stops early
    collectives_.reached({hooks_->progress(), hooks_->inner_progress()}, hooks_->length());
}

void RunMembership::note_finished(LoopEnd how, RunState state, bool is_unsaved) {
    report_progress(true);

    record_.state = state;
    note_end_of_loop(collectives_.leave_file(), options_.name);
    report_end(how, is_unsaved && state == RunState::finished);
    if (!std::exchange(has_finished_, true)) ++trainings_of_process;
    if (const std::uint64_t step = std::exchange(absent_step_, 0); step != 0 && hooks_->inner_progress() == 0) {
        pcclLogWarning(("this peer ends with an untrained model: no member had the state of the last run, which has reached " +
                        hooks_->text_of(step) + ". Read that run's checkpoint, or join while it has members")
                           .c_str());
    }
}

}  // namespace pccl::train
