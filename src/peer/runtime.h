// A communicator: executes the effects of protocol::Peer on an I/O thread, which it may share with other communicators, and has
// the interface through which other threads call it.
//
// Everything except the call interface belongs to the I/O thread. A caller posts its request and waits on its own PendingCall, or
// runs the event loop itself while the I/O thread rests (loop_turn.h). The I/O thread never waits for a caller. Frames do not
// pass through here: see frame_consumer.h.
#pragma once

#include <atomic>
#include <condition_variable>
#include <deque>
#include <future>
#include <map>
#include <memory>
#include <mutex>
#include <set>
#include <string>
#include <thread>

#include "base/open_waits.h"
#include "peer/control/advertised_host.h"
#include "peer/control/master_contact.h"
#include "peer/control/self_report.h"
#include "peer/io_thread.h"
#include "peer/link/link_table.h"
#include "peer/link/options.h"
#include "peer/ops/device_call.h"
#include "peer/ops/engine.h"
#include "peer/ops/progress_reporter.h"
#include "peer/published_state.h"
#include "peer/tag_claims.h"
#include "peer/trace/tracer.h"
#include "peer/transfer/fetch_transfer.h"
#include "peer/transfer/message_transfer.h"
#include "peer/transfer/post_office.h"
#include "peer/transfer/prober.h"
#include "peer/transfer/state_transfer.h"
#include "peer/transfer/wait_hook.h"
#include "protocol/peer.h"
#include "system/types.h"

namespace pccl::peer {

/// A call in progress, shared by the thread that made it and the I/O thread.
struct PendingCall {
    const char *name = "";  ///< of its function in the C interface, or of the collective
    Tag tag;                ///< of an operation
    std::atomic<bool> done{false};
    // Valid once `done` is set:
    pcclResult_t code = pcclSuccess;
    std::string why;
    bool pending = false;
    std::uint64_t revision = 0;
    Lineage lineage;
    bool committed = false;  ///< the operation's result is final; otherwise the caller must apply its undo log

    ReduceRequest reduce;
    std::atomic<bool> accepted{false};        ///< see ReduceRequest
    Time began;                               ///< when the I/O thread received the call
    std::optional<std::uint64_t> seen_bytes;  ///< that it had moved at the I/O thread's last look
    bool operates = false;                    ///< it is an operation
    TagClaims::Claim claim;                   ///< held on the operation's tag until the operation has ended
    bool refused = false;                     ///< it failed on the calling thread, and the I/O thread does not know of it
    std::shared_ptr<SyncSession> sync;

    std::atomic<bool> awaited{false};  ///< a thread waits for it
    std::thread::id waiter;            ///< once awaited

    bool ended() const { return done.load(std::memory_order_acquire); }
    void await_here() {
        waiter = std::this_thread::get_id();
        awaited.store(true, std::memory_order_release);
    }
    void wait() {
        if (!awaited.load(std::memory_order_relaxed)) await_here();
        if (wait_hook().function) return wait_with(wait_hook());
        // Without futexes, GCC 12's wait for an atomic can miss the notification and sleep for ever.
        if (sys::kIsLinux) return done.wait(false, std::memory_order_acquire);
        std::unique_lock lock(mutex_);
        ended_.wait(lock, [this] { return ended(); });
    }
    /// The I/O thread does not use the object after this.
    void end() {
        claim.release();
        {
            const std::lock_guard lock(mutex_);
            done.store(true, std::memory_order_release);
        }
        if (sys::kIsLinux) done.notify_all();
        ended_.notify_all();
    }

private:
    void wait_with(WaitHook hook);

    std::mutex mutex_;  ///< for `ended_`
    std::condition_variable ended_;
};
using CallPtr = std::shared_ptr<PendingCall>;

inline constexpr const char kConnect[] = "pcclConnect";

class Runtime final : IoThread::User, LinkOwner, EngineHost, StateTransferHost, ProberHost, FetchHost {
public:
    explicit Runtime(const Options &options);
    /// Leaves the run. No other thread may be in a call.
    ~Runtime() override;

    // Thread-safe. Each returns without waiting; the caller waits on the call.
    CallPtr connect();
    CallPtr update_topology();
    CallPtr are_peers_pending();
    CallPtr optimize_topology();
    CallPtr set_graph(const wire::GraphSpec &graph);
    /// A collective. Refused at once if an operation with this tag is in flight. `waits`: the caller does nothing but wait for
    /// it. `given_up`: as in op::OperationSpec.
    CallPtr reduce(Tag tag, const ReduceRequest &request, bool waits = false, std::uint16_t given_up = 0);
    /// Waits for the end of a collective. The calling thread runs the event loop if the I/O thread rests.
    void await(PendingCall &call);
    CallPtr synchronize(std::shared_ptr<SyncSession> session, wire::OfferState offer);
    /// Discards the error-feedback residual of operations with this tag.
    void drop_residual(Tag tag) { residuals_.drop(tag); }
    /// Leaves the run. The object can connect again.
    CallPtr disconnect();
    /// Tells the master that the trainer of this peer has ended its training.
    void finish_training(const wire::Finished &message) {
        run_on_io_thread([this, message] { feed(protocol::FinishTraining{message}); });
    }
    void reach_step(const wire::Reached &message) {
        run_on_io_thread([this, message] { feed(protocol::ReachStep{message}); });
    }
    RunNews news() const { return published_.news(); }
    /// An operator or Options::leave_file has asked this peer to leave the run.
    bool leave_requested() const { return leave_requested_; }
    /// Writes the last events of this peer to a file. Any thread; the calling thread writes.
    Status write_trace(const std::string &path, const std::string &reason);

    CallProgress progress() const { return published_.progress(); }

    /// Shows a value in the status of the run.
    Status publish(const std::string &name, double value) { return self_report_.publish(name, value); }
    std::weak_ptr<void> lifetime() const { return lifetime_; }
    void show_training(const TrainingReport &training);
    void show_min_peers(std::uint32_t members) { self_report_.set_min_peers(members); }
    OpenWait open_wait(const char *what, OpenWaits::Progress progress = OpenWaits::Progress::none);
    void abort();
    /// The number of calls of abort(). A caller that retries after losses stops when it changes.
    std::uint64_t aborts() const { return aborts_; }

    GroupSnapshot group() const { return published_.group(); }
    /// Call it before connect().
    void fix_group(const protocol::FixGroup &input) {
        run_on_io_thread([this, input] {
            engine_.use_terms_of_pytorch();
            feed(input);
        });
    }
    /// For the log, and for member_names().
    void name_members(MemberNames names) { published_.set_names(std::move(names)); }
    MemberNames member_names() const { return published_.names(); }
    /// Operations that are posted after this have their shards in this order.
    void set_order(std::vector<PeerId> order);
    /// PostOffice::await() waits for its outcome. At `deadline` the message is withdrawn. `copy` keeps `data` alive if set.
    PostPtr post(PeerId to, Tag tag, const std::byte *data, std::size_t bytes, std::optional<Time> deadline, Buffer copy = {},
                 bool matched = false);
    /// Calls `task` on the I/O thread.
    void with_messages(std::function<void(MessageTransfer &)> task) {
        run_on_io_thread([this, task = std::move(task)] { task(messages_); });
    }
    /// PostOffice::take(), and lets waiting senders use the room.
    Status take_message(Tag tag, std::size_t capacity, std::optional<Time> deadline, Message &out);
    /// PostOffice::await(), and lets waiting senders use the receive and the room.
    Status await_receive(const ReceivePtr &receive, std::optional<Time> deadline, Message &out);
    /// Messages that wait for room are checked against the new limits.
    void set_mailbox(const PostOffice::Limits &limits);
    /// For data of devices.
    PinnedMemory &pinned() { return pinned_; }
    PostOffice &office() { return office_; }
    wire::FetchCalls &fetch_calls() { return fetch_; }

    /// An Error in a fork of the process that made the communicator: its threads and connections do not exist in the fork.
    Status check_process() const;
    bool forked() const;
    /// An Error if this peer is not connected: it never was, or the connection ended, or this is a fork.
    Status check_connected() const;
    /// See PublishedState.
    bool alone() { return published_.alone(); }
    protocol::World world() const { return published_.world(); }

private:
    void record_caller();
    wire::Blocked blocked();
    void report_self(Time now);
    void report_rates(Time now);
    void leave(const std::function<void()> &then);
    void disconnected();
    /// Drops the links, view, order, messages and fetches of a membership that has ended.
    void end_transfers(const Error &why);
    void forget_order();
    // runtime_waits.cc
    /// Returns the oldest call that a thread waits for; or NULL.
    const PendingCall *look_at_transfers(Time now);
    void report_wait(Time now);
    // runtime_trace.cc
    Trace take_trace();
    TraceOrigin trace_origin(const std::string &reason) const;
    void record_end(const PendingCall &call, Time now);
    void save_trace(Time now);
    void update_progress(Time now);
    CallProgress connecting();
    void examine(const std::vector<OpId> &ops);
    static protocol::PeerOptions peer_options(const Options &options);
    CallPtr submit(CallPtr call, std::function<protocol::PeerInput(protocol::CallId)> make);
    Status prepare(Tag tag, ReduceRequest &request);
    void post_when_ready(const CallPtr &call, Tag tag);
    void post_ready_inputs();
    void withdraw_waiting_inputs(const Error &why);
    void prepare_to_connect(const CallPtr &call, protocol::CallId id);
    void advertise(protocol::CallId id, const Result<IpAddress> &ip);
    void fail_call(protocol::CallId id, const Error &error);
    void feed(protocol::PeerInput input);
    void execute(protocol::PeerEffect &effect);
    void finish(protocol::CallId id, const protocol::Complete &complete);
    void read_along(const wire::ToPeer &message);
    void ask_to_leave();
    void look_for_leave_file(Time now);
    void enter(protocol::CallId id, const CallPtr &call);
    void end();
    void shut();
    void record_members(const protocol::StartEpoch &epoch);

    void tick() override;
    bool expects_frame() override { return engine_.should_spin(); }
    bool idle() const override { return calls_.empty() && waiting_inputs_.empty(); }
    void start_over(const char *what) override;
    void on_link_up(Link &link) override;
    void on_link_down(Link &link, const std::string &why) override;
    void on_link_needed(PeerId other) override { feed(protocol::NeedLink{other}); }
    void send_to_master(const wire::ToMaster &message) override;
    void op_finished(const OpId &op) override;
    void done_received(PeerId from, const OpId &op, bool all) override;
    void op_broken(const OpId &op, pcclResult_t code, const std::string &why, bool own) override;
    void state_pulled(std::uint64_t sync, bool ok, const std::string &why) override;
    void offer_spoiled(std::uint64_t sync, const std::string &tensor, const char *what) override;
    void run_on_io_thread(std::function<void()> task) override;
    void probe_finished(std::uint64_t round, PeerId to, double mbit_per_s) override;
    bool is_member() const override { return peer_.view() != ViewNumber{}; }
    bool has_operations() const override { return engine_.has_operations(); }
    void hold_changed(const wire::CatchUp &state) override { feed(protocol::HoldAdmission{state}); }
    void seat_changed(const wire::Seat &seat) override { feed(protocol::TakeSeat{seat.island, seat.island_peers, seat.cut}); }

    const std::shared_ptr<IoThread> thread_;  ///< the first member, because the others use its event loop
    const std::shared_ptr<void> lifetime_ = std::make_shared<char>();
    Options options_;
    Residuals residuals_;
    protocol::Peer peer_;
    LinkTable links_;
    PinnedMemory pinned_;
    std::shared_ptr<DeviceQueues> device_queues_;
    Engine engine_;
    ProgressReporter progress_reporter_;
    SelfReport self_report_;
    Tracer tracer_;
    StateTransfer transfer_;
    Prober prober_;
    PostOffice office_;
    MessageTransfer messages_;
    FetchTransfer fetch_;
    AdvertisedHost advertised_;
    MasterContact master_;
    bool listening_ = false;
    /// With `farewell`, it leaves when the senders of its messages have answered.
    enum class Leaving : std::uint8_t { no, farewell, yes };
    Leaving leaving_ = Leaving::no;
    bool keeps_order_ = options_.fixed_order;  ///< of summation
    CallPtr disconnecting_;                    ///< `leaving_` because of this call, and not because this object ends
    std::atomic<bool> ends_{false};            ///< this object is being destroyed
    bool shut_ = false;                        ///< its sockets are closed, and its timers are cancelled
    std::promise<void> has_shut_;
    std::string trace_wanted_;  ///< why a trace is written as soon as it may be; "": none is
    std::atomic<bool> leave_requested_{false};
    Time next_look_;  ///< for the leave file
    wire::Blocked blocked_ = wire::Blocked::none;
    Time next_look_at_calls_;
    OpenWaits waits_;
    Time next_look_at_waits_, moved_at_;
    std::uint64_t seen_progress_ = 0;
    Duration logged_wait_{};
    std::atomic<bool> device_reported_{false};

    std::deque<protocol::PeerInput> inputs_;
    protocol::PeerEffects effects_;
    bool feeding_ = false;
    std::map<protocol::CallId, CallPtr> calls_;
    /// Operations whose input a stream of a device still produces. They are posted when it has.
    struct WaitingInput {
        CallPtr call;
        Tag tag;
    };
    std::map<protocol::CallId, WaitingInput> waiting_inputs_;
    const int generation_;  ///< fork_generation() of the process that made this object
    const int process_;
    const std::uint64_t instance_;  ///< number of this object among all that the process ever made
    std::mutex callers_mutex_;
    std::set<std::thread::id> callers_;  ///< threads that have made calls
    std::atomic<std::uint64_t> next_call_{1};
    std::atomic<std::uint64_t> aborts_{0};

    std::shared_ptr<TagClaims> tags_in_flight_ = std::make_shared<TagClaims>();
    PublishedState published_;
};

}  // namespace pccl::peer
