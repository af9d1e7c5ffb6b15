// See runtime.h.
#include "peer/runtime.h"

#include <algorithm>
#include <new>

#include "base/log.h"
#include "kernel/hash.h"
#include "peer/trace/leave_signal.h"
#include "system/descriptors.h"
#include "system/process.h"

namespace pccl::peer {

using namespace protocol;

namespace {

constexpr Duration kLeaveFilePeriod = std::chrono::milliseconds(500);
/// The end of an epoch has several effects for each open operation, which can take seconds in all.
constexpr std::size_t kEffectsPerHeartbeat = 4096;

CallPtr named(const char *name) {
    auto call = std::make_shared<PendingCall>();
    call->name = name;
    return call;
}

std::uint64_t next_instance() {
    static std::atomic<std::uint64_t> last{0};
    return ++last;
}

/// A small operation often ends before a sleeping thread would wake up. std::atomic's wait yields as often.
constexpr int kYieldsBeforeWait = 4;

}  // namespace

PeerOptions Runtime::peer_options(const Options &options) {
    [[maybe_unused]] static const std::size_t files = sys::raise_file_limit();  // macOS begins with 256, and each lane takes one
    PeerOptions result;
    result.group = options.group;
    result.lanes = options.lanes;
    result.island = options.island;
    result.island_peers = options.island_peers;
    result.site = options.site;
    result.preferred = options.preferred;
    result.master_limit = options.master_limit;
    result.several_masters = options.masters.size() > 1;
    return result;
}

void PendingCall::wait_with(WaitHook hook) {
    for (int i = 0; i < kYieldsBeforeWait; ++i) {
        if (done.load(std::memory_order_acquire)) return;
        std::this_thread::yield();
    }
    std::unique_lock lock(mutex_);
    while (!ended_.wait_for(lock, kWaitHookInterval, [this] { return done.load(std::memory_order_acquire); })) {
        lock.unlock();
        hook.function(hook.context);
        lock.lock();
    }
}

Runtime::Runtime(const Options &options)
    : thread_(IoThread::get(options.io_threads)), options_(options), peer_(peer_options(options)),
      links_(thread_->loop(), *this, options_), pinned_(PinnedMemory::bytes_for_chunks(options.pinned_bytes)),
      device_queues_(std::make_shared<DeviceQueues>(pinned_, options.pinned_bytes - pinned_.bytes(), IoPost(thread_->loop()))),
      engine_(*this, links_), progress_reporter_(engine_, links_), self_report_(options.name, options.version),
      tracer_(options.trace_folder, [this](const std::string &path) { self_report_.set_trace(path); }),
      transfer_(*this, links_, pinned_), prober_(*this, links_), messages_(links_, office_), fetch_(*this, links_),
      advertised_(
          thread_->loop(), options.advertise.host, options.connect_timeout,
          [this](std::function<void()> task) { run_on_io_thread(std::move(task)); },
          [this](CallId id, const Result<IpAddress> &ip) { advertise(id, ip); }),
      master_(thread_->loop(), options_, links_,
              [this](PeerInput input) {
                  if (const auto *received = std::get_if<FromMaster>(&input)) read_along(received->message);
                  feed(std::move(input));
              }),
      generation_(fork_generation()), process_(sys::process_id()), instance_(next_instance()) {
    for (FrameConsumer *consumer : std::initializer_list<FrameConsumer *>{&engine_, &transfer_, &prober_, &messages_, &fetch_}) {
        links_.add_consumer(*consumer);
    }
    thread_->add(*this);
}

Runtime::~Runtime() {
    ends_ = true;
    try {
        run_on_io_thread([this] { end(); });
    } catch (const std::exception &) {  // out of memory; the next tick does it
    }
    has_shut_.get_future().wait();
    device_queues_->close();
    thread_->remove(*this);
}

// -------------------------------------------------------------------------------------------------------------- any thread --

/// Records each thread that calls, so that the master can be informed whether all of them wait.
void Runtime::record_caller() {
    thread_local std::uint64_t recorded = 0;
    if (recorded == instance_) return;
    recorded = instance_;
    const std::lock_guard lock(callers_mutex_);
    callers_.insert(std::this_thread::get_id());
}

CallPtr Runtime::disconnect() {
    record_caller();
    auto call = named("pcclDisconnect");
    run_on_io_thread([this, call] {
        if (disconnecting_) return call->end();  // another thread makes the same call
        disconnecting_ = call;
        leave([this] { disconnected(); });
    });
    return call;
}

/// Everything that other threads want from the event loop.
void Runtime::run_on_io_thread(std::function<void()> task) { thread_->post(std::move(task)); }

CallPtr Runtime::submit(CallPtr call, std::function<PeerInput(CallId)> make) {
    record_caller();
    const CallId id{next_call_++};
    run_on_io_thread([this, call, id, make = std::move(make)] {
        enter(id, call);
        feed(make(id));
    });
    return call;
}

CallPtr Runtime::connect() {
    record_caller();
    leave_requested_ = false;
    self_report_.set_leaving(false);
    auto call = named(kConnect);
    const CallId id{next_call_++};
    run_on_io_thread([this, call, id] { prepare_to_connect(call, id); });
    return call;
}
CallPtr Runtime::update_topology() {
    return submit(named("pcclUpdateTopology"), [](CallId id) { return UpdateTopology{id}; });
}
CallPtr Runtime::are_peers_pending() {
    return submit(named("pcclArePeersPending"), [](CallId id) { return ArePending{id}; });
}
CallPtr Runtime::optimize_topology() {
    return submit(named("pcclOptimizeTopology"), [](CallId id) { return OptimizeTopology{id}; });
}
CallPtr Runtime::set_graph(const wire::GraphSpec &graph) {
    return submit(named("pcclSetNeighbourGraph"), [graph](CallId id) { return SetGraph{id, graph}; });
}
CallPtr Runtime::synchronize(std::shared_ptr<SyncSession> session, wire::OfferState offer) {
    record_caller();
    auto call = named("pcclSynchronizeSharedState");
    call->sync = session;
    const CallId id{next_call_++};
    run_on_io_thread([this, call, id, session, offer = std::move(offer)] {
        enter(id, call);
        feed(Synchronize{id, offer});
        if (calls_.contains(id))
            transfer_.offer(session);  // the call was not refused; no peer can request the state before the next event
    });
    return call;
}
void Runtime::abort() {
    ++aborts_;
    office_.abort();
    run_on_io_thread([this] {
        advertised_.fail_all({pcclRankConnectionLost, "pcclAbort was called"});
        AbortCalls request;
        for (const auto &[id, input] : waiting_inputs_)
            request.unposted.push_back(input.tag);
        withdraw_waiting_inputs({pcclRankConnectionLost, "pcclAbort was called"});
        feed(std::move(request));
    });
}

PostPtr Runtime::post(PeerId to, Tag tag, const std::byte *data, std::size_t bytes, std::optional<Time> deadline, Buffer copy,
                      bool matched) {
    record_caller();
    auto post = std::make_shared<Post>();
    post->to = to;
    post->tag = tag;
    post->data = data;
    post->bytes = bytes;
    post->deadline = deadline;
    post->copy = std::move(copy);
    post->matched = matched;
    run_on_io_thread([this, post] { messages_.post(post); });
    return post;
}

namespace {

void room_made(Runtime &runtime) {
    try {
        runtime.with_messages(&MessageTransfer::room_made);
    } catch (const std::exception &) {  // the caller has the message; the next tick also looks for room
    }
}

}  // namespace

Status Runtime::take_message(Tag tag, std::size_t capacity, std::optional<Time> deadline, Message &out) {
    record_caller();
    const OpenWait wait = open_wait("a message");
    const Status taken = office_.take(tag, capacity, deadline, out);
    if (taken) room_made(*this);
    return taken;
}

Status Runtime::await_receive(const ReceivePtr &receive, std::optional<Time> deadline, Message &out) {
    record_caller();
    const OpenWait wait = open_wait("a message");
    if (messages_.has_waiting_offers()) run_on_io_thread([this, tag = receive->tag] { messages_.receive_waits(tag); });
    const Status taken = office_.await(receive, deadline, out);
    if (taken) room_made(*this);
    return taken;
}

void Runtime::set_mailbox(const PostOffice::Limits &limits) {
    office_.set_limits(limits);
    room_made(*this);
}

/// Posts while the group is locked, so that the engine gets the orders of several threads in the sequence in which they are
/// shown.
void Runtime::set_order(std::vector<PeerId> order) {
    published_.change_group([&](GroupSnapshot &group) {
        group.order = order;
        run_on_io_thread([this, order = std::move(order)]() mutable {
            if (!std::exchange(keeps_order_, true)) send_to_master(wire::LinkRate{peer_.id(), 0});
            engine_.set_order(std::move(order));
        });
    });
}

void Runtime::forget_order() {
    engine_.set_order({});
    keeps_order_ = options_.fixed_order;
}

bool Runtime::forked() const { return generation_ != fork_generation(); }

Status Runtime::check_process() const {
    if (!forked()) return {};
    return Error{pcclInvalidUsage, "this communicator belongs to process " + std::to_string(process_) +
                                       ", of which this process is a fork. Create a communicator in this process"};
}

Status Runtime::check_connected() const {
    if (const auto status = check_process(); !status) return status;
    return published_.check_connected();
}

// --------------------------------------------------------------------------------------------------------------- I/O thread --

/// Ends the membership, and calls `then` when the master has received Leave.
void Runtime::leave(const std::function<void()> &then) {
    const auto leave_now = [this, then] {
        if (leaving_ != Leaving::farewell) return;  // an exception has ended the membership
        leaving_ = Leaving::yes;
        advertised_.fail_all({pcclRankConnectionLost, "this peer left the run"});
        withdraw_waiting_inputs({pcclRankConnectionLost, "this peer left the run"});
        feed(LeaveRun{});
        master_.leave(then);
    };
    leaving_ = Leaving::farewell;
    if (!messages_.bid_farewell(monotonic_now(), [this, leave_now] { run_on_io_thread(leave_now); })) leave_now();
}

void Runtime::end_transfers(const Error &why) {
    links_.drop_all();
    engine_.end_epoch();
    forget_order();
    messages_.clear(why);
    fetch_.clear(why);
}

void Runtime::disconnected() {
    const CallPtr call = std::exchange(disconnecting_, nullptr);
    if (!call) return;  // an exception has ended it
    end_transfers({pcclRankConnectionLost, "this peer left the run"});
    leaving_ = Leaving::no;
    published_.forget_end();
    call->end();
}

wire::Blocked Runtime::blocked() {
    std::set<std::thread::id> waiting;
    for (const auto &[id, call] : calls_) {
        if (call->reduce.spec.count > 0 && call->awaited.load(std::memory_order_acquire)) waiting.insert(call->waiter);
    }
    if (waiting.empty()) return wire::Blocked::none;
    const std::lock_guard lock(callers_mutex_);
    return std::ranges::includes(waiting, callers_) ? wire::Blocked::all : wire::Blocked::some;
}

void Runtime::examine(const std::vector<OpId> &ops) {
    ProgressReported examined{progress_reporter_.report(monotonic_now(), ops)};
    std::set<const ReduceRequest *> awaited;
    for (const auto &[id, call] : calls_) {
        if (call->awaited.load(std::memory_order_relaxed)) awaited.insert(&call->reduce);
    }
    for (auto &op : examined.progress.ops)
        op.awaited = awaited.contains(&engine_.find(op.op)->request());
    feed(std::move(examined));
}

void Runtime::ask_to_leave() {
    leave_requested_ = true;
    self_report_.set_leaving(true);
}

void Runtime::look_for_leave_file(Time now) {
    if (options_.leave_file.empty() || leave_requested_ || now < next_look_) return;
    next_look_ = now + kLeaveFilePeriod;
    if (is_asked_to_leave(options_.leave_file)) ask_to_leave();
}

void Runtime::tick() {
    if (ends_ && leaving_ != Leaving::farewell) return end();
    const Time now = monotonic_now();
    if (now >= next_look_at_calls_) {
        blocked_ = blocked();
        next_look_at_calls_ = now + pause_after_work_on(calls_.size());
    }
    feed(PeerTick{blocked_});
    post_ready_inputs();
    device_queues_->free_done();
    links_.tick(now, master_.up_since());
    look_for_leave_file(now);
    report_wait(now);
    report_self(now);
    report_rates(now);
    update_progress(now);
    save_trace(now);
    master_.renew_certificate(now);
}

void Runtime::show_training(const TrainingReport &training) {
    if (!self_report_.set_training(training)) return;
    run_on_io_thread([this] {
        self_report_.send_again();
        if (master_.welcomed()) report_self(monotonic_now());
    });
}

void Runtime::report_self(Time now) {
    if (!master_.welcomed() && self_report_.training_phase() == TrainingReport::Phase::joining) master_.warn_of_silence(now);
    if (!master_.welcomed() || !self_report_.due(now)) return;
    const wire::PullProgress pull = transfer_.progress();
    const auto [served, fetched] = fetch_.take_moved();
    self_report_.moved(served, fetched);
    MovedBytes moving;
    for (const auto &[id, call] : calls_) {
        moving.sent += call->reduce.tx_bytes;
        moving.received += call->reduce.rx_bytes;
        if (!call->sync) continue;
        moving.sent += call->sync->tx_bytes;
        moving.received += std::max(call->sync->rx_bytes, pull.done);
    }
    self_report_.set_pull(pull);
    if (auto report = self_report_.take(now, moving)) {
        links_.for_each([&](Link &link) {
            if (!link.up() || report->paths.size() >= wire::kMaxReported) return;
            const wire::LinkProgress path = link.progress();
            report->paths.push_back({path.other, link.least_round_trip_us(), path.retransmitted, path.bytes_per_s});
        });
        master_.send(*report);
        master_.flush();
    }
}

void Runtime::report_rates(Time now) {
    if (keeps_order_ || !master_.welcomed()) return;
    links_.for_each([&](Link &link) {
        const auto rate = link.take_rate(now);
        if (!rate) return;
        const auto kbit_per_s = static_cast<std::uint32_t>(std::min(rate->mbit_per_s * 1000, 4e9));
        send_to_master(wire::LinkRate{link.other(), kbit_per_s, rate->is_limit});
    });
}

void Runtime::send_to_master(const wire::ToMaster &message) {
    if (!master_.welcomed()) return;
    master_.send(message);
    master_.flush();
}

void Runtime::prepare_to_connect(const CallPtr &call, CallId id) {
    enter(id, call);
    if (!listening_) {
        if (const auto status = links_.listen(); !status) return fail_call(id, status.error());
        listening_ = true;
    }
    advertised_.resolve(id);
}

void Runtime::advertise(CallId id, const Result<IpAddress> &ip) {
    if (!ip) return fail_call(id, ip.error());
    SocketAddress advertised{*ip, options_.advertise.port != 0 ? options_.advertise.port : links_.port()};
    advertised.ip.zone = 0;  // a zone is valid on its own host only
    peer_.set_advertised(advertised);
    feed(Connect{id});
}

void Runtime::fail_call(CallId id, const Error &error) {
    Complete complete{id, error.code, error.what, {}};
    finish(id, complete);
}

/// Effects can cause further inputs, for example a link that fails at once. These wait until the effects of the first are
/// executed.
void Runtime::feed(PeerInput input) {
    if (feeding_) return inputs_.push_back(std::move(input));
    feeding_ = true;
    for (;; inputs_.pop_front()) {
        effects_.clear();
        peer_.step(monotonic_now(), input, effects_);
        PeerEffects effects;
        effects.swap(effects_);
        for (std::size_t i = 0; i < effects.size(); ++i) {
            execute(effects[i]);
            if ((i + 1) % kEffectsPerHeartbeat != 0) continue;
            if (const auto beat = peer_.spare_heartbeat()) send_to_master(*beat);
        }
        effects.swap(effects_);  // reuses its memory
        if (inputs_.empty()) break;
        input = std::move(inputs_.front());
    }
    feeding_ = false;
    master_.flush();
}

void Runtime::execute(PeerEffect &effect) {
    struct Do {
        Runtime &self;
        void operator()(DialMaster &) { self.master_.dial(); }
        void operator()(HangUp &e) { self.master_.hang_up(e.silent); }
        void operator()(SendToMaster &e) { self.master_.send(e.message); }
        void operator()(Complete &e) { self.finish(e.call, e); }
        void operator()(MakeLink &e) { self.links_.make(e.link); }
        void operator()(DropLink &e) {
            self.links_.drop(e.other);
            if (e.gone) self.messages_.peer_gone(e.other);
        }
        void operator()(LinkRefused &e) { self.engine_.link_refused(e.other, e.why); }
        void operator()(DropAllLinks &e) {
            self.published_.end_membership({e.code, e.why, e.reason});
            // When leaving, links stay open until the master has received Leave. Otherwise it would take their end for a loss.
            if (self.leaving_ == Leaving::yes)
                self.messages_.end(e.code, e.why);
            else
                self.end_transfers({e.code, e.why});
        }
        void operator()(StartEpoch &e) {
            self.record_members(e);
            self.engine_.start_epoch(e, self.peer_.id());
            self.transfer_.set_far(self.engine_.at_other_sites());
        }
        void operator()(StartOp &e) { self.engine_.start(e.op, self.calls_.at(e.call)->reduce); }
        void operator()(SendDone &e) { self.engine_.send_done(e); }
        void operator()(EndOp &e) {
            self.engine_.end(e);
            self.calls_.at(e.call)->committed = e.committed;
        }
        void operator()(CarryOps &e) { self.feed(OpsCarried{self.engine_.carry(e)}); }
        void operator()(DropTags &e) { self.engine_.drop_tags(e); }
        void operator()(StartProbe &e) { self.prober_.start(e.probe); }
        void operator()(StartPull &e) { self.transfer_.pull(e.plan); }
        void operator()(EndSync &e) { self.transfer_.end(e.sync); }
        void operator()(ReportProgress &e) { self.examine(e.ops); }
        void operator()(Log &e) {
            self.links_.recorder().note(e.text);
            if (!log_enabled(e.level)) return;
            log(e.level, "%s", in_terms_of_ranks(to_string(self.peer_.id()) + ": " + e.text, self.member_names()).c_str());
        }
    };
    std::visit(Do{*this}, effect);
}

void Runtime::record_members(const StartEpoch &epoch) {
    auto members = epoch.ring;
    std::ranges::sort(members);
    messages_.set_members(members);
    published_.begin_epoch(peer_.id(), epoch.epoch, std::move(members), peer_.world());
}

/// If a call cannot be recorded for want of memory, it ends at once, so that its caller does not wait forever.
void Runtime::enter(CallId id, const CallPtr &call) {
    try {
        calls_[id] = call;
    } catch (...) {
        call->code = pcclInternalError;
        call->why = "out of memory";  // short enough to need no allocation
        call->end();
        throw;
    }
    call->began = monotonic_now();
    call->operates = static_cast<bool>(call->claim);
    if (call->operates) self_report_.operation_began(call->began);
}

void Runtime::finish(CallId id, const Complete &complete) {
    const auto found = calls_.find(id);
    if (found == calls_.end()) return;
    const CallPtr call = found->second;
    call->why = complete.why;  // may throw; then the call is still recorded
    calls_.erase(found);
    const Time now = monotonic_now();
    if (call->operates) {
        self_report_.operation_ended(now, call->began, complete.code == pcclSuccess);
        self_report_.moved(call->reduce.tx_bytes, call->reduce.rx_bytes);
    }
    if (call->sync) self_report_.moved(call->sync->tx_bytes, call->sync->rx_bytes);
    call->code = complete.code;
    call->pending = complete.pending;
    call->revision = complete.revision;
    call->lineage = complete.lineage;
    record_end(*call, now);
    if (call->committed && call->reduce.device) call->reduce.device->commit();
    if (call->operates && !call->reduce.has_device_steps() && call->awaited.load(std::memory_order_relaxed) && engine_.near())
        thread_->rest();
    published_.end_call(complete.world);
    call->end();
}

void Runtime::on_link_up(Link &link) {
    links_.recorder().note("connected to " + to_string(link.other()));
    const auto round_trip_us = std::clamp<Duration::rep>(link.round_trip().count(), 0, UINT32_MAX);
    const Route route = link.route();
    if (!wire::is_trial(link.attempt())) {
        PCCL_LOG_INFO("%s: the link to %s uses %s", to_string(peer_.id()).c_str(), to_string(link.other()).c_str(),
                      wire::text_of(route.records));
    }
    feed(LinkEvent{link.other(), link.attempt(), true, "", static_cast<std::uint32_t>(round_trip_us), route.way,
                   wire::PathFault::none, route.records});
}

void Runtime::on_link_down(Link &link, const std::string &why) {
    const std::string loss = "no connection to " + to_string(link.other()) + ": " + why;
    links_.recorder().note(loss);
    // The master logs only the first report of the two ends, and that end may know no more than that the other one has closed.
    PCCL_LOG_INFO("%s: %s", to_string(peer_.id()).c_str(), loss.c_str());
    feed(LinkEvent{link.other(), link.attempt(), false, why, 0, link.route().way, link.fault()});
}

void Runtime::op_finished(const OpId &op) { feed(OpFinished{op}); }
void Runtime::done_received(PeerId from, const OpId &op, bool all) { feed(DoneReceived{from, op, all}); }
void Runtime::op_broken(const OpId &op, pcclResult_t code, const std::string &why, bool own) {
    feed(OpBroken{op, code, why, own});
}
void Runtime::state_pulled(std::uint64_t sync, bool ok, const std::string &why) { feed(SyncPulled{sync, ok, why}); }
void Runtime::offer_spoiled(std::uint64_t sync, const std::string &tensor, const char *what) {
    feed(OfferSpoiled{sync, "tensor '" + tensor + "' was " + what + " while pcclSynchronizeSharedState ran, by the program of " +
                                to_string(peer_.id()) + ". Do not change the tensors until the call has returned"});
}
void Runtime::probe_finished(std::uint64_t round, PeerId to, double mbit) { feed(ProbeFinished{round, to, mbit}); }

/// Takes the facts of a message of the master that protocol::Peer does not keep.
void Runtime::read_along(const wire::ToPeer &message) {
    if (const auto *welcome = std::get_if<wire::Welcome>(&message)) {
        const std::uint64_t run = kernel::checksum(welcome->run.data(), welcome->run.size());
        published_.change_group([&](GroupSnapshot &group) { group.run = run; });
        self_report_.send_again();
        if (!welcome->continued) published_.set_news({});
    }
    if (const auto *news = std::get_if<wire::News>(&message)) {
        published_.set_news(news->run);
        if (news->run.kept_out != PeerId{}) note_kept_out(options_.leave_file, news->run.kept_out.value);
    }
    if (const auto *freeze = std::get_if<wire::Freeze>(&message)) {
        published_.change_group([&](GroupSnapshot &group) {
            if (group.absent.empty()) group.absent = freeze->absent;
        });
    }
    if (const auto *view = std::get_if<wire::View>(&message); view && view->left != 0)
        published_.change_group([&](GroupSnapshot &group) { group.left = view->left; });
    if (const auto *punch = std::get_if<wire::Punch>(&message)) links_.guide(*punch);
    if (const auto *relay = std::get_if<wire::UseRelay>(&message)) links_.guide(*relay);
    if (std::holds_alternative<wire::LeaveRequest>(message)) ask_to_leave();
    if (std::holds_alternative<wire::TraceRequest>(message)) trace_wanted_ = "an operator has requested it";
    if (const auto *graph = std::get_if<wire::Neighbours>(&message); graph && graph->code == pcclSuccess) {
        published_.change_group([&](GroupSnapshot &group) {
            group.graph_epoch = graph->epoch;
            group.neighbours = graph->neighbours;
        });
    }
}

}  // namespace pccl::peer
