// The interface between a Trainer and its training method.
//
// A method must implement the eight functions of Method, and regrow(). The four groups of hooks are optional: their defaults suit
// a method that makes its rounds within the program's steps. A method never sees the Trainer. Its constructor takes the objects
// of train/core that it uses (trainer/make_method.cc). One thread at a time calls it.
#pragma once

#include <cstdint>
#include <limits>
#include <optional>
#include <span>
#include <string>
#include <vector>

#include "train/core/thawer.h"
#include "train/run/run_membership.h"
#include "train/state/own_state.h"

namespace pccl::train {

/// Tells the trainer when rounds end, and lets a method make rounds while the program is elsewhere.
class StepHooks {
public:
    virtual ~StepHooks() = default;
    /// Returns whether the next step may read and write the parameters. The step keeps to the last answer.
    virtual bool is_due() { return true; }
    /// Called first in a step and at the end of training. Returns when all programs of the island make this call.
    virtual Status attend() { return {}; }
    /// Returns is_due() for the step that attend() has begun. The answer is the same in all processes of an island.
    virtual bool is_known_due() const { return true; }
    /// Fails if the program must not end a round itself.
    virtual Status check_end_of_round() const { return {}; }
    /// Returns false if an operator's request to leave has to wait for the end of the round.
    virtual bool may_depart() const { return true; }
    /// Returns the inner steps until the next outer step, including the one that makes it.
    virtual std::uint64_t steps_to_outer_step() const { return 1; }
    virtual double most_seconds_to_outer_step() const { return std::numeric_limits<double>::infinity(); }
    /// The only member admits the newcomers that are ready, in the middle of its round.
    virtual Status serve_newcomers() { return {}; }
    /// Returns whether the run seems to be faster without this peer.
    virtual bool must_rest() const { return false; }
    /// Leaves the run, and blocks until this peer is in it again.
    virtual Status rest_and_return() { return {}; }
    /// A call of the program begins. No round may be made without the program until end_use().
    virtual void begin_use() const {}
    virtual void end_use() const {}
};

/// Adds to the state that members synchronize, and lets newcomers fetch it in the background.
class SharingHooks {
public:
    virtual ~SharingHooks() = default;
    /// Returns the number by which peers decide whose state is newer, as StateClaim::outer_steps.
    virtual std::uint64_t progress(const Counters &counters) const { return counters.run.outer_steps; }
    /// Returns whether members hold the same parameters and counters. If not, only newcomers receive them.
    virtual bool members_agree() const { return true; }
    /// Adds the tensors of the shared state other than parameters, momentum and counters.
    virtual void add_shared(std::vector<pcclTensorInfo_t> & /*tensors*/) {}
    /// Returns false if the next synchronization leaves out the program's shared tensors.
    virtual bool offers_program_tensors() const { return true; }
    /// Returns StateClaim::withheld.
    virtual std::uint32_t withheld_tensors() const { return 0; }
    /// Connects to the master. The method can fetch the run's state meanwhile.
    virtual Status connect(Collectives &collectives) { return collectives.connect(); }
    /// The members have counted themselves. Unless they are `enough`, they now wait for newcomers.
    virtual void on_quorum(bool /*enough*/) {}
    /// Newcomers fetch only while the program keeps its shared tensors filled. Returns whether some want to.
    virtual bool offer_tensors(bool /*are_filled*/) { return false; }
    /// A shared tensor has a new address.
    virtual void on_relocated(const std::string & /*name*/, void * /*data*/) {}
    /// Makes room for the messages of the method and of Trainer::make_equal().
    virtual Status open_mailbox() { return {}; }
};

/// Saves the state that only this peer's method has, and completes the outer state before it is read.
class CheckpointHooks {
public:
    virtual ~CheckpointHooks() = default;
    /// Adds the method's parts to an exact checkpoint. It must not change the course of training.
    virtual Status keep(OwnState & /*own*/) { return {}; }
    /// Returns whether the method's parts of an exact checkpoint have valid sizes and indices. Each part can be missing.
    virtual bool fits(const OwnState & /*own*/) const { return true; }
    /// Prepares the counters of an exact checkpoint for the synchronization in which this peer joins.
    virtual void offer(const OwnState & /*own*/) {}
    /// Makes the outer state complete, and keeps background work from changing it until the next step.
    virtual void settle_state() {}
    /// Averages the steps that a lone member has kept out of the outer state, before a departure.
    virtual Status send_held_steps() { return {}; }
    /// Adds those steps to the outer state without the communicator. It reads the parameters.
    virtual void keep_held_steps() {}
};

/// The answer to a program that offers a stream of its GPU.
struct Queueing {
    /// Whether the step only queues its work. If not, the program must wait for its devices before the step.
    bool queues = false;
    /// The size of the buffer that queueing needs.
    std::size_t staging_bytes = 0;
};

/// Serves the calls of a program that only some methods support: full syncs, shared epochs and queued steps.
class RequestHooks {
public:
    virtual ~RequestHooks() = default;
    /// Does the method's part of Trainer::synchronize().
    virtual Status show_model(const std::string & /*attachment*/) { return {}; }
    virtual std::string take_attachment() { return {}; }
    /// Launches or completes one sync for a program that waits for samples.
    virtual Status sync_for_samples(const std::string & /*attachment*/) { return {}; }
    /// The program asks for its first samples of an epoch.
    virtual void on_epoch_begins() {}
    /// Takes StepReport::cost_s.
    virtual void add_cost(double /*seconds*/) {}
    /// Does Trainer::queue_on(). `stream` is null while this peer does not train.
    virtual Queueing queue_on(void * /*stream*/, std::optional<std::span<std::byte>> /*buffer*/) { return {}; }
};

class Method : public GrowthHook, public StepHooks, public SharingHooks, public CheckpointHooks, public RequestHooks {
public:
    /// Called once, when the Model has its outer state.
    virtual Status open() = 0;
    /// Joins the run, for the first time or again. It must call MembershipCalls::enter().
    virtual Status enter() = 0;
    /// Called after members have agreed on the state, when this peer joined or when others were admitted.
    virtual Status on_synchronized(const SyncResult &result) = 0;
    /// Called after each inner step. After an outcome for which is_cut_off() is true, this peer is out of the run.
    virtual Status advance(bool end_round) = 0;
    /// Discards everything in flight, because this peer is out of the run.
    virtual void abandon() = 0;
    /// Called after the last step. It applies the averages in flight.
    virtual Status conclude() = 0;
    /// Averages the inner steps that no average contains yet, and then does the work of conclude().
    virtual Status conclude_with_last_round() = 0;
    /// Ends all background work and all use of the communicator.
    virtual void stop() = 0;
};

}  // namespace pccl::train
