#include "sim/trainers/simulation.h"

#include <algorithm>
#include <cstdlib>
#include <fstream>
#include <string_view>

#include <gtest/gtest.h>

#include "peer/ops/shard.h"
#include "sim/data_plane.h"
#include "sim/trainers/collectives.h"
#include "sim/trainers/fetch.h"
#include "sim/trainers/quantized_sum.h"

namespace pccl::sim {

bool is_large_path() {
    const char *const path = std::getenv("PCCL_SIM_PATH");
    return path && std::string_view(path) == "large";
}

std::unique_ptr<train::Collectives> TrainerSimulation::Process::collectives() {
    return std::make_unique<SimulatedCollectives>(*this);
}

void TrainerSimulation::Process::spend(Duration time) {
    if (dead()) return;
    const Time until = simulation_.now() + time;
    simulation_.wake(*this, *simulation_.turn_, time);
    simulation_.await([&] { return simulation_.now() >= until || dead(); });
}

void TrainerSimulation::Process::leave() {
    if (!dead()) simulation_.cluster_.leave(node_);
}

/// The call may outlive its trainer if the trainer has aborted it.
void TrainerSimulation::Process::begin(CallKind kind, const std::shared_ptr<Call> &call, wire::Strategy strategy, Tag tag,
                                       std::uint64_t spec_hash) {
    call->id = simulation_.cluster_.call(
        node_, kind,
        [&simulation = simulation_, call](const protocol::Complete &done) {
            call->answer = done;
            call->done = true;
            if (call->waiting) simulation.resume(*call->waiting);
        },
        tag, spec_hash, strategy);
}

protocol::Complete TrainerSimulation::Process::wait(Call &call) {
    call.waiting = simulation_.turn_;
    simulation_.await([&] { return call.done || dead(); });
    if (!call.done) call.answer.code = gone().code(), call.answer.why = gone().what();
    return call.answer;
}

protocol::Complete TrainerSimulation::Process::call(CallKind kind, wire::Strategy strategy) {
    const auto made = std::make_shared<Call>();
    if (!dead()) begin(kind, made, strategy);
    return wait(*made);
}

TrainerSimulation::~TrainerSimulation() {
    if (const char *const path = std::getenv("PCCL_SIM_DIGESTS")) {
        const testing::TestInfo &test = *testing::UnitTest::GetInstance()->current_test_info();
        std::ofstream(path, std::ios::app) << test.test_suite_name() << '.' << test.name() << ' ' << messages_ << ' ' << std::hex
                                           << digest_ << ' ' << values_digest_ << '\n';
    }
    for (const auto &process : processes_) {
        kill(*process);
        for (const auto &thread : process->threads_)
            thread->thread.join();
    }
}

TrainerSimulation::Process &TrainerSimulation::add(Duration at, std::function<void(Process &)> act, GroupId group,
                                                   Island island) {
    Process &process = *processes_.emplace_back(std::make_unique<Process>(*this, cluster_.add_node(group, "", island)));
    constexpr double kBytesPerS = 1e7;
    if (is_large_path()) process.fetch = std::make_shared<SimulatedFetch>(process, large_bytes, kBytesPerS);
    start(process, at, [&process, act = std::move(act)] { act(process); });
    return process;
}

TrainerSimulation::Thread &TrainerSimulation::start(Process &process, Duration after, std::function<void()> act) {
    Thread &started = *process.threads_.emplace_back(std::make_unique<Thread>());
    started.process = &process;
    started.thread = std::thread([this, &started, act = std::move(act)] {
        {
            std::unique_lock lock(mutex_);
            started.has_turn.wait(lock, [&] { return turn_ == &started; });
        }
        act();
        const std::lock_guard lock(mutex_);
        started.ended = true;
        turn_ = nullptr;
        given_back_.notify_one();
    });
    wake(process, started, after);
    return started;
}

void TrainerSimulation::wake(Process &process, Thread &thread, Duration after) {
    cluster_.at_node(process.node_, after, [this, &thread] { resume(thread); });
}

/// The simulation gives the turn to a thread that waits for it, and waits until the thread returns it.
void TrainerSimulation::resume(Thread &thread) {
    std::unique_lock lock(mutex_);
    if (!thread.waits || thread.ended) return;
    thread.waits = false;
    turn_ = &thread;
    lock.unlock();  // otherwise the thread wakes up only to wait for the mutex
    thread.has_turn.notify_one();
    lock.lock();
    given_back_.wait(lock, [&] { return turn_ == nullptr; });
}

void TrainerSimulation::pause() {
    std::unique_lock lock(mutex_);
    Thread &me = *turn_;
    me.waits = true;
    turn_ = nullptr;
    lock.unlock();
    given_back_.notify_one();
    lock.lock();
    me.has_turn.wait(lock, [&] { return turn_ == &me; });
}

void TrainerSimulation::kill(Process &process) {
    cluster_.crash(process.node_, Cluster::Crash::reset);
    const auto ended = [](const auto &thread) { return thread->ended; };
    while (!std::ranges::all_of(process.threads_, ended)) {
        for (std::size_t i = 0; i < process.threads_.size(); ++i)  // threads may start other threads
            resume(*process.threads_[i]);
    }
}

void TrainerSimulation::stop(Process &process) { cluster_.hang(process.node_); }

void TrainerSimulation::proceed(Process &process) { cluster_.resume(process.node_); }

void TrainerSimulation::cut_off(Process &process, Duration time) { cluster_.cut(process.node_, true, true, time); }

void TrainerSimulation::block_link(Process &a, Process &b, Duration time) {
    const auto set = [this, first = a.node_.index, second = b.node_.index](bool reachable) {
        cluster_.data().set_reachable(first, second, reachable);
        cluster_.data().set_reachable(second, first, reachable);
    };
    set(false);
    break_link(a, b);
    cluster_.queue().after(time, [set] { set(true); });
}

void TrainerSimulation::break_link(Process &a, Process &b) { cluster_.data().break_link(a.node_, b.node_); }

bool TrainerSimulation::run(Duration limit, const std::function<void()> &after_event) {
    auto &queue = cluster_.queue();
    const Time end = queue.now() + limit;
    const auto over = [&] {
        return std::ranges::all_of(processes_,
                                   [](const auto &process) { return process->threads_.front()->ended || process->dead(); });
    };
    while (!over()) {
        if (queue.empty() || queue.next_time() > end) return false;
        queue.run_next();
        after_event();
    }
    return true;
}

void TrainerSimulation::note_message(const Node &node, std::size_t kind) {
    ++messages_;
    digest_ = mix(mix(digest_, static_cast<std::uint64_t>(now().since_origin.count())), mix(node.index, kind));
}

void TrainerSimulation::on_peer_receives(const Node &node, const wire::ToPeer &message) {
    note_message(node, message.index());
    processes_.at(node.index)->mail_.on_message(message);
}

void TrainerSimulation::on_link(const Node &node, PeerId other, bool up) {
    Process &process = *processes_.at(node.index);
    process.mail_.on_link(other, up);
    if (up && process.fetch) process.fetch->on_link_up(other);
}

void TrainerSimulation::on_news(const Node &node) {
    Process &process = *processes_.at(node.index);
    for (Thread *thread : process.at_mail_)
        wake(process, *thread);
}

/// Records the members of each node's ring. An operation that begins with the shards of other members fails, as in the library's
/// engine.
void TrainerSimulation::on_effect(const Node &node, const protocol::PeerEffect &effect) {
    processes_.at(node.index)->mail_.on_effect(effect);
    if (const auto *epoch = std::get_if<protocol::StartEpoch>(&effect)) rings_[node.index] = epoch->ring;
    if (std::holds_alternative<protocol::DropAllLinks>(effect)) rings_.erase(node.index);
    const auto &on_pull = processes_.at(node.index)->on_pull_;
    if (const auto *pull = std::get_if<protocol::StartPull>(&effect); pull && on_pull) on_pull(pull->plan);
    const auto *begun = std::get_if<protocol::StartOp>(&effect);
    if (!begun) return;
    const auto &given = given_.at(begun->call);
    const bool divided =
        given.kind == train::CollectiveOp::Kind::reduce_scatter || given.kind == train::CollectiveOp::Kind::all_gather;
    if (divided && given.shard.membership != shard_at(node, given.count).membership)
        cluster_.data().announce(begun->call, kStaleShard, 0, op::LossPolicy::retry);
}

pcclShard_t TrainerSimulation::shard_at(const Node &node, std::size_t count) const {
    const auto shard = peer::shard_of(count, rings_.at(node.index), node.peer->id());
    return {shard.span.begin, shard.span.count, shard.membership, shard.members, shard.place};
}

/// Gives the result of the operation to the caller.
train::Bytes TrainerSimulation::result(CallId call, const pcclReduceDescriptor_t &what) const {
    const std::size_t size = train::size_of(what.src_descriptor.datatype);
    std::vector<const void *> sends;
    train::Bytes gathered(what.count * size);
    for (const CallId member : members_.at(op_of_.at(call))) {
        const Given &given = given_.at(member);
        sends.push_back(given.data.empty() ? nullptr : given.data.data());
        if (given.kind == train::CollectiveOp::Kind::all_gather)
            std::ranges::copy(given.data, gathered.begin() + static_cast<std::ptrdiff_t>(given.shard.first * size));
    }
    const Given &mine = given_.at(call);
    if (mine.kind == train::CollectiveOp::Kind::all_gather) return gathered;
    if (mine.kind == train::CollectiveOp::Kind::sparse_all_reduce) {
        std::vector<const float *> values;
        for (const void *send : sends)
            values.push_back(static_cast<const float *>(send));
        const auto merged = train::sparse_merged(mine.sparse, values);
        const auto *const first = reinterpret_cast<const std::byte *>(merged.data());
        return {first, first + merged.size() * sizeof(float)};
    }
    const bool rounds = quantizes && mine.quantization.algorithm != op::Quant::none;
    const auto whole = rounds ? quantized_sum(sends, what, mine.quantization, mine.makes_links) : train::reduced(sends, what);
    if (mine.kind == train::CollectiveOp::Kind::all_reduce) return whole;
    const auto first = whole.begin() + static_cast<std::ptrdiff_t>(mine.shard.first * size);
    return {first, first + static_cast<std::ptrdiff_t>(mine.shard.elements * size)};
}

}  // namespace pccl::sim
