// The library's trainers over simulated peers. Their calls on a communicator go to the real protocol in the modelled network.
//
// A trainer blocks, so each trainer runs in a thread, and its background tasks run in another thread. Only one thread runs at a
// time: the simulation's, or the thread whose call has just ended. The turn passes in the order of events, so the same seed gives
// the same run. Inner steps take the time that their caller states, and a worker takes some time to start; all other computation
// takes no time. Data is not sent: a reduction that the protocol has carried out is computed from its members' inputs, and a
// shared state is named by its hash. A failed call leaves arbitrary values in its buffer wherever the API allows that. Messages
// between peers are sent (mail.h).
#pragma once

#include <condition_variable>
#include <functional>
#include <map>
#include <memory>
#include <mutex>
#include <span>
#include <string>
#include <thread>
#include <vector>

#include "op/quantization.h"
#include "sim/cluster.h"
#include "sim/trainers/mail.h"
#include "train/run/collectives.h"
#include "unit/train_arithmetic.h"
#include "unit/train_sparse_merge.h"

namespace pccl::sim {

/// A message between trainers.
struct PostRecord {
    enum class Reported { nothing, delivered, failed };
    PeerId sender;
    peer::PostPtr post;
    train::Bytes content;                   ///< the content at the time of the post
    Reported reported = Reported::nothing;  ///< the outcome that the sender has received
    unsigned received = 0;                  ///< number of times that the receiver has taken it
};
enum class PostEvent { posted, delivered, failed, received };

/// True if the environment has PCCL_SIM_PATH=large. The states of all trainers then count as large: newcomers catch up in the
/// background, and are admitted before a launch.
bool is_large_path();

class SimulatedFetch;

class TrainerSimulation : public Observer, public Mail::Witness {
public:
    /// A thread may be stopped for up to `stop` before it begins a reduction. `refuses_slow`: the master refuses slow newcomers.
    TrainerSimulation(std::uint64_t seed, const NetworkOptions &network, Duration stop, bool refuses_slow = false)
        : cluster_(seed, network, {.refuse_slow_newcomers = refuses_slow, .journal = true, .links = {}}), stop_(stop) {
        cluster_.watch(*this);
    }
    /// All peers are lost, so that their threads end. If PCCL_SIM_DIGESTS names a file, it gets a line with the run's digests.
    ~TrainerSimulation() override;

    class Process;
    /// On the large path, the size from which a state is large. A piece has a sixteenth of it.
    std::size_t large_bytes = 64;
    /// Whether quantized averages are rounded (quantized_sum.h). Otherwise they are exact.
    bool quantizes = false;
    /// The peer whose thread runs; or NULL.
    Process *running() const { return turn_ ? turn_->process : nullptr; }
    /// Adds a peer. `act` runs in its thread, from time `at` on.
    Process &add(Duration at, std::function<void(Process &)> act, GroupId group = {}, Island island = {});
    /// The peer's process ends abruptly: all its calls fail.
    void kill(Process &process);
    /// The link between two peers breaks. Messages in flight are lost, and the peers make another link.
    void break_link(Process &a, Process &b);
    /// The master's process ends. After `away` another process takes its place.
    void restart_master(Duration away) { cluster_.crash_master(away); }
    /// The master is silent for this time.
    void pause_master(Duration time) { cluster_.pause_master(time); }
    /// The peer's process is stopped, as by SIGSTOP, and continues.
    void stop(Process &process);
    void proceed(Process &process);
    /// The peer has no path to the master for this time.
    void cut_off(Process &process, Duration time);
    /// Two peers have no link for this time.
    void block_link(Process &a, Process &b, Duration time);
    /// An operator changes the run.
    void command(wire::RunCommand command) { cluster_.command(command); }
    /// Runs until all threads have ended. False: a thread still runs after `limit`. `after_event` is called after each event.
    bool run(Duration limit, const std::function<void()> &after_event);
    /// Control messages that have arrived so far.
    std::uint64_t messages() const { return messages_; }
    /// A digest of the events so far: the messages with their places and times of arrival.
    std::uint64_t digest() const { return digest_; }
    /// All posted messages.
    const std::deque<PostRecord> &records() const { return records_; }
    /// The simulated time since the start.
    Time now() { return cluster_.queue().now(); }
    /// A description of a trainer's misuse of its buffers; empty if there was none.
    const std::string &misuse() const { return misuse_; }

private:
    friend class SimulatedCollectives;
    friend class SimulatedWorker;
    friend class SimulatedPointToPoint;
    friend class SimulatedClock;
    friend class SimulatedFetch;

    /// A thread that runs only while it has the turn.
    struct Thread {
        std::thread thread;
        Process *process = nullptr;
        std::condition_variable has_turn;
        bool waits = true, ended = false;
    };
    /// A call of the protocol without a result yet.
    struct Call {
        CallId id;
        protocol::Complete answer;
        bool done = false;
        Thread *waiting = nullptr;  ///< the thread that waits for it
    };
    static Status gone() { return Error{pcclMasterConnectionFailed, "this peer was killed"}; }
    static Status status_of(const protocol::Complete &done) {
        return done.code == pcclSuccess ? Status{} : Error{done.code, done.why};
    }
    /// The input of a reduction at the time of the call.
    struct Given {
        train::Bytes data;
        train::CollectiveOp::Kind kind{};
        pcclShard_t shard{};
        std::size_t count = 0;  ///< number of elements in the whole buffer
        pcclSparseDescriptor_t sparse{};
        op::Quantization quantization{};
        bool makes_links = false;
    };

    Thread &start(Process &process, Duration after, std::function<void()> act);
    void resume(Thread &thread);
    /// Plans that `thread` has the turn.
    void wake(Process &process, Thread &thread, Duration after = Duration(0));
    /// The thread with the turn waits for `over`. The code that makes `over` true must wake it.
    template <class Over> void await(Over over) {
        while (!over())
            pause();
    }
    void pause();

    pcclShard_t shard_at(const Node &node, std::size_t count) const;
    train::Bytes result(CallId call, const pcclReduceDescriptor_t &what) const;
    std::uint32_t took_part(CallId call) const { return static_cast<std::uint32_t>(members_.at(op_of_.at(call)).size()); }

    void note_message(const Node &node, std::size_t kind);
    void on_peer_receives(const Node &node, const wire::ToPeer &message) override;
    void on_master_receives(const Node &node, const wire::ToMaster &message) override { note_message(node, ~message.index()); }
    void on_call(const Node &, const CallInfo &call) override {
        if (call.kind == CallKind::reduce) given_[call.id] = std::move(giving_);
    }
    void on_effect(const Node &node, const protocol::PeerEffect &effect) override;
    void on_link(const Node &node, PeerId other, bool up) override;
    void on_frame(const Node &node, std::size_t kind) override { note_message(node, kFrames + kind); }
    void on_changed_post(const Node &node) override { misuse_ = node.name + " changed a posted buffer"; }
    void on_news(const Node &node) override;
    void on_final(const Node &node, const OpId &op, CallId call, std::size_t, const std::set<PeerId> &) override {
        members_[{node.group, op}].insert(call);
        op_of_[call] = {node.group, op};
    }

    static constexpr std::size_t kFrames = 1000;  ///< kinds of frames begin here, above those of control messages

    Cluster cluster_;
    const Duration stop_;
    std::vector<std::unique_ptr<Process>> processes_;
    std::mutex mutex_;
    std::condition_variable given_back_;
    Thread *turn_ = nullptr;  ///< the thread with the turn; nullptr: the simulation has it
    std::uint64_t messages_ = 0, digest_ = 0;
    std::uint64_t values_digest_ = 0;  ///< of the inputs of averages, and of the offered states
    std::string misuse_;
    std::map<std::size_t, std::vector<PeerId>> rings_;  ///< by node
    using GroupOp = std::pair<GroupId, OpId>;
    std::map<CallId, GroupOp> op_of_;
    std::map<GroupOp, std::set<CallId>> members_;  ///< calls that use an operation's result
    std::map<CallId, Given> given_;
    Given giving_;                                    ///< input of the next call
    std::map<std::uint64_t, train::Bytes> contents_;  ///< contents of tensors, by their names in the simulation
    std::deque<PostRecord> records_;
};

class TrainerSimulation::Process {
public:
    Process(TrainerSimulation &simulation, Node &node)
        : simulation_(simulation), node_(node),
          mail_(
              simulation.cluster_, node,
              [&simulation](const Node &of) -> Mail & { return simulation.processes_.at(of.index)->mail_; }, simulation) {}

    /// The collectives of this peer, for one trainer.
    std::unique_ptr<train::Collectives> collectives();
    /// Lets time pass, for example for an inner step.
    void spend(Duration time);
    /// The peer's process ends in an orderly way.
    void leave();
    bool dead() const { return !node_.alive; }
    PeerId id() const { return node_.peer->id(); }
    /// Called when the peer's trainer has received a message, before the trainer uses it.
    void watch_posts(std::function<void(const PostRecord &, PostEvent)> watch) { watch_ = std::move(watch); }
    /// Messages larger than this are sent after a grant of room.
    void set_inline_bytes(std::size_t bytes) { mail_.inline_bytes = bytes; }

    Uplink &uplink() { return mail_.uplink; }

    /// Observes the values that leave and reach the peer's trainer.
    class ValueObserver {
    public:
        virtual ~ValueObserver() = default;
        /// An attempt to average a fragment begins.
        virtual void on_contribution(std::size_t fragment, std::span<const float> values) = 0;
        /// That attempt has succeeded. The trainer can still repeat it.
        virtual void on_sum(std::span<const float> values) = 0;
        /// That attempt has found no other member, so the contribution is the sum.
        virtual void on_alone() = 0;
        /// The members have agreed on these outer parameters.
        virtual void on_synchronized(std::span<const float> outer, bool was_member) = 0;
    };
    ValueObserver *observer = nullptr;
    std::shared_ptr<SimulatedFetch> fetch;  ///< null, or set at all peers before they start
    std::size_t synchronized_bytes = 0;     ///< received in synchronizations
    bool has_notice = false;                ///< it is asked to leave the run

private:
    friend class TrainerSimulation;
    friend class SimulatedCollectives;
    friend class SimulatedWorker;
    friend class SimulatedPointToPoint;
    friend class SimulatedClock;
    friend class SimulatedFetch;

    void begin(CallKind kind, const std::shared_ptr<TrainerSimulation::Call> &call, wire::Strategy strategy, Tag tag = {},
               std::uint64_t spec_hash = 0);
    protocol::Complete wait(TrainerSimulation::Call &call);
    protocol::Complete call(CallKind kind, wire::Strategy strategy = wire::Strategy::enforce_popular);
    void note(const PostRecord &record, PostEvent event) {
        if (watch_) watch_(record, event);
    }

    TrainerSimulation &simulation_;
    Node &node_;
    Mail mail_;
    std::function<void(const PostRecord &, PostEvent)> watch_;
    std::function<void(const wire::SyncPlan &)> on_pull_;  ///< during a synchronization
    std::vector<std::unique_ptr<Thread>> threads_;         ///< the thread of `act` is the first
    std::vector<Thread *> at_mail_;                        ///< threads that wait for messages or outcomes of posts
};

}  // namespace pccl::sim
