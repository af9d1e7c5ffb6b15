// See train/trainer/trainer.h.
#include "train/trainer/trainer.h"

#include <pccl/extend.h>

#include "base/arguments.h"
#include "base/float_mode.h"
#include "base/trainer_tags.h"
#include "train/settings/config.h"

namespace pccl::train {
namespace {

RunMembershipOptions membership_options(const OwnedConfig &owned) {
    const pcclTrainerConfig_t &config = owned.values();
    RunMembershipOptions options;
    options.min_peers = config.min_peers;
    options.rejoin = std::chrono::milliseconds(config.rejoin_ms);
    options.optimize_topology = config.optimize_topology;
    options.barrier_tag = trainer_tags::kBarrier;
    options.name = owned.name_hash();
    options.founder_leads = traits_of(config).is_gossip();
    return options;
}

}  // namespace

Status Trainer::make(const pcclTrainerConfig_t &config, std::unique_ptr<Collectives> collectives,
                     std::vector<Parameter> parameters, std::unique_ptr<Trainer> &out, FrozenParameters frozen) {
    if (!frozen.empty() && frozen.rbegin()->first >= parameters.size() + frozen.size())
        return invalid("a frozen parameter has a place beyond the end of the catalogue");
    std::unique_ptr<Trainer> made(new Trainer(config, std::move(collectives), std::move(parameters), std::move(frozen)));
    PCCL_TRY(made->model_.open(made->thawer_.frozen().size()));
    PCCL_TRY(made->method_->open());
    out = std::move(made);
    if (const std::string words = warning(config); !words.empty()) pcclLogWarning(words.c_str());
    return {};
}

Trainer::Trainer(const pcclTrainerConfig_t &config, std::unique_ptr<Collectives> collectives, std::vector<Parameter> parameters,
                 FrozenParameters frozen)
    : owned_config_(config), collectives_(std::move(collectives)), interrupts_(*collectives_),
      consensus_(config.island_consensus, config.agree_context),
      model_(owned_config_, *collectives_, participation_, std::move(parameters)),
      definition_(owned_config_.description(), model_.parameters()), tensors_(program_.hooks, participation_),
      run_(*collectives_, consensus_, interrupts_.flag(), membership_options(owned_config_), safeguard_),
      final_values_(*collectives_, interrupts_.flag()),
      checkpoints_(config_, model_.parameters(), model_.layout(), model_.place(), model_.state()),
      reporter_(config_, *collectives_, life_, program_, stop_, epochs_, model_, run_),
      thawer_(config_, *collectives_, interrupts_, model_, run_, definition_, tensors_, checkpoints_, reporter_,
              std::move(frozen)),
      shared_state_(config_, *collectives_, life_, program_, epochs_, model_, safeguard_, run_, definition_, tensors_,
                    checkpoints_, thawer_),
      checkpointer_(config_, interrupts_, consensus_, life_, program_, epochs_, model_, safeguard_, run_, tensors_, checkpoints_,
                    reporter_, thawer_),
      membership_(config_, *collectives_, interrupts_, consensus_, life_, participation_, program_, stop_, model_, run_, tensors_,
                  checkpoints_, final_values_, reporter_, shared_state_, checkpointer_),
      method_(make_method()), deadline_(*collectives_, interrupts_, consensus_, *method_),
      departure_(config_, *collectives_, interrupts_, consensus_, life_, stop_, model_, run_, reporter_, checkpointer_,
                 membership_, *method_, deadline_),
      ending_(config_, *collectives_, interrupts_, consensus_, life_, program_, stop_, model_, run_, reporter_, membership_,
              *method_, deadline_, departure_),
      stepper_(config_, *collectives_, interrupts_, consensus_, life_, program_, epochs_, model_, run_, final_values_, reporter_,
               membership_, *method_, deadline_, departure_, ending_),
      sampling_(*collectives_, consensus_, life_, program_, epochs_, model_, reporter_, membership_, *method_, stepper_) {
    run_.attach(shared_state_);
    thawer_.attach(*method_);
    shared_state_.attach(*method_);
    checkpointer_.attach(*method_);
    membership_.attach(*method_);
}

/// The method ends first, because its threads use the other objects.
Trainer::~Trainer() {
    method_.reset();
    reporter_.end_reports();
}

Status Trainer::join() {
    const FloatMode mode;  // for values that must be equal at all peers: norms, penalties, averages of weights
    if (life_.is_closed()) return closed_error();
    if (life_.trains()) return Error{pcclInvalidUsage, "the trainer has joined already"};
    for (const Parameter &parameter : model_.parameters())
        PCCL_TRY(model_.check_place(parameter));
    if (!epochs_ && !traits_.is_local() && checkpoints_.exact() && checkpoints_.exact()->has("samples"))
        return invalid(
            "the loaded checkpoint is of a run that shares its epochs. Call pcclTrainerShareEpochs before you load it");
    deadline_.stop();
    const bool has_failed = life_.phase() == Phase::failed;
    const bool resumes = program_.setup.driver == Driver::directory && !life_.has_joined();
    run_.set_intent(has_failed ? Intent::returns : resumes ? Intent::resumes : Intent::starts);
    life_.begin_join();
    reporter_.set_last_phase(TrainingReport::Phase::none);
    static_cast<void>(membership_.forget_absence());
    stop_.set_reason(StopReason::open);
    interrupts_.clear();
    reporter_.status().events = 0;
    if (traits_.is_local()) {
        life_.enter();
        checkpoints_.forget();
        return {};
    }
    const Busy busy(interrupts_, "its admission, and the run's state");
    if (life_.has_joined())
        method_->abandon();
    else if (!checkpoints_.is_loaded())
        model_.take_parameters();  // the caller may have changed them since the trainer was made
    // After a failed step the members are in their round, and admit this peer only as a newcomer.
    if (has_failed && consensus_.is_single_process() && collectives_->connected()) PCCL_TRY(collectives_->disconnect());
    consensus_.begin();
    stepper_.reset();
    deadline_.watch();
    Status outcome = method_->enter();
    run_.set_intent(Intent::returns);
    if (resumes && !outcome && outcome.error().reason == ErrorReason::run_finished)
        return ending_.end_without_joining(outcome.error());
    if (outcome) outcome = deadline_.agree_to_watch();
    outcome = membership_.leave_on_failure(consensus_.conclude(std::move(outcome)));
    if (outcome) return outcome;
    deadline_.stop();
    // Not before the consensus: the master would remove the other processes of an island, which would try to connect again.
    if (outcome.error().reason == ErrorReason::run_finished) PCCL_TRY(collectives_->disconnect());
    if (!deadline_.has_passed()) return outcome;
    return Error{pcclInvalidUsage, "this peer has not joined the run, because its machine goes away. End the program"};
}

Status Trainer::make_equal(FinalValues::Values values, std::chrono::milliseconds patience) {
    if (life_.phase() != Phase::finished)
        return Error{pcclInvalidUsage, "the trainer has not finished. Call pcclTrainerFinish first"};
    if (values.averaged > values.bytes.size() / sizeof(float)) return invalid("the values have fewer floats than `averaged`");
    if (traits_.is_local() || values.bytes.empty()) return {};
    const Busy busy(interrupts_, "the other members to finish too");
    const Stopwatch blocked(collectives_->clock(), reporter_.status().blocked_s);
    PCCL_TRY(method_->open_mailbox());
    // With a quorum, peers that have one model can end at different inner steps.
    const Counters &now = model_.state().counters;
    return final_values_.exchange(now.inner_steps, method_->members_agree() ? now.run.outer_steps : now.inner_steps, values,
                                  patience);
}

void Trainer::close() {
    if (life_.is_closed()) return;
    life_.close();
    deadline_.stop();
    interrupts_.raise();
    method_->stop();
    final_values_.roll().await_posts();
    run_.close();
    reporter_.end_reports();
}

Status Trainer::check_process() const {
    if (!model_.state().is_lost()) return {};
    return Error{pcclInvalidUsage, "this trainer belongs to the parent of this forked process, which has not inherited its outer "
                                   "state. Make the call in the parent"};
}

RunFacts Trainer::run_facts() const {
    RunFacts facts;
    facts.record = run_.record();
    facts.outcome = ending_.outcome();
    facts.is_stopped = stop_.is_stopped_by_other();
    if (life_.is_closed()) return facts;
    const RunNews news = collectives_->news();
    facts.founding = run_.lineage().founding;
    facts.has_trainers = news.runs.empty() || news.has_trainers;
    facts.is_finished = entry_for(news.runs, RunRecord{.lineage = facts.record.lineage}).record.state == RunState::finished;
    facts.rollbacks = run_.run_rollbacks();
    if (!traits_.is_local() && !life_.trains()) facts.cut = collectives_->last_news().cut;
    return facts;
}

}  // namespace pccl::train
