#include "sim/trainers/point_to_point.h"

#include <algorithm>

#include "base/arguments.h"

namespace pccl::sim {
namespace {

pcclPeerId_t rank_of(PeerId id) {
    pcclPeerId_t rank{};
    for (std::size_t i = 0; i < sizeof id.value; ++i)  // as pcclGetPeerId describes it
        rank.data[sizeof rank.data - 1 - i] = static_cast<std::uint8_t>(id.value >> 8 * i);
    return rank;
}

PeerId peer_of(const pcclPeerId_t &rank) { return PeerId{train::number_of(rank)}; }

Status gone() { return Error{pcclMasterConnectionFailed, "this peer is not in the run"}; }

}  // namespace

/// Waits until the post has an outcome, the timeout ends, or the peer is killed.
template <class Over> void SimulatedPointToPoint::wait(std::uint32_t timeout_ms, Over over) {
    const bool for_ever = timeout_ms == PCCL_FOREVER;
    const Duration limit = std::chrono::milliseconds(for_ever ? 0 : timeout_ms);
    const Time end = simulation_.now() + limit;
    TrainerSimulation::Thread *const me = simulation_.turn_;
    if (!for_ever && limit != Duration(0) && !process_.dead()) simulation_.wake(process_, *me, limit);
    process_.at_mail_.push_back(me);
    simulation_.await([&] { return over() || process_.dead() || (!for_ever && simulation_.now() >= end); });
    std::erase(process_.at_mail_, me);
}

Status SimulatedPointToPoint::set_graph(const pcclGraphOptions_t &graph) {
    if (!connected()) return gone();
    process_.node_.graph = {static_cast<wire::GraphKind>(graph.kind), graph.degree, graph.seed};
    return TrainerSimulation::status_of(process_.call(CallKind::graph));
}

Status SimulatedPointToPoint::neighbours(std::vector<pcclPeerId_t> &out, std::uint64_t &epoch) {
    if (!connected()) return gone();
    const auto &reported = process_.mail_.neighbours();
    out.clear();
    std::ranges::transform(reported.neighbours, std::back_inserter(out), rank_of);
    epoch = reported.epoch;
    return {};
}

Status SimulatedPointToPoint::members(std::vector<pcclPeerId_t> &out) {
    if (!connected()) return gone();
    out.clear();
    std::ranges::transform(process_.mail_.members(), std::back_inserter(out), rank_of);
    return {};
}

Status SimulatedPointToPoint::post(const pcclPeerId_t &to, std::uint64_t tag, const void *data, std::size_t bytes,
                                   std::uint32_t timeout_ms, std::uint64_t &number) {
    process_.spend(simulation_.cluster_.rng().between(Duration(0), simulation_.stop_));
    if (!connected()) return gone();
    const PeerId receiver = peer_of(to);
    if (!process_.mail_.members().contains(receiver) || receiver == process_.node_.peer->id())
        return invalid("`to` is not another member");
    std::optional<Time> deadline;
    if (timeout_ms != PCCL_FOREVER) deadline = simulation_.now() + std::chrono::milliseconds(timeout_ms);
    const auto *begin = static_cast<const std::byte *>(data);
    const auto post = process_.mail_.post(receiver, Tag{tag}, begin, bytes, deadline);
    PostRecord &record = simulation_.records_.emplace_back(PostRecord{process_.node_.peer->id(), post, {begin, begin + bytes}});
    open_[number = ++last_] = &record;
    process_.note(record, PostEvent::posted);
    return {};
}

Status SimulatedPointToPoint::await_post(std::uint64_t number, std::uint32_t timeout_ms) {
    const auto found = open_.find(number);
    if (found == open_.end()) return Error{pcclInvalidUsage, "no such message"};
    PostRecord &record = *found->second;
    auto &office = process_.mail_.office();
    wait(timeout_ms, [&] { return office.completed(*record.post); });
    if (process_.dead()) return gone();
    auto outcome = office.await(*record.post, Time{});
    if (outcome.code() == pcclTimeout) return outcome;
    open_.erase(found);
    record.reported = outcome ? PostRecord::Reported::delivered : PostRecord::Reported::failed;
    process_.note(record, outcome ? PostEvent::delivered : PostEvent::failed);
    return outcome;
}

Status SimulatedPointToPoint::receive(std::uint64_t tag, void *buffer, std::size_t capacity, std::uint32_t timeout_ms,
                                      pcclMessageInfo_t &info) {
    if (!connected()) return gone();
    auto &mail = process_.mail_;
    peer::Message message;
    Status taken;
    wait(timeout_ms, [&] {
        taken = mail.office().take(Tag{tag}, capacity, Time{}, message);
        return taken.code() != pcclTimeout;
    });
    if (process_.dead()) return gone();
    if (message.from != PeerId{}) info = {rank_of(message.from), tag, message.number, message.bytes};
    if (!taken) return taken;
    mail.room_made();
    std::copy_n(message.data.get(), message.bytes, static_cast<std::byte *>(buffer));
    const PeerId me = process_.node_.peer->id();
    const auto record = std::find_if(simulation_.records_.rbegin(), simulation_.records_.rend(), [&](const PostRecord &l) {
        return l.sender == message.from && l.post->to == me && l.post->number == message.number;
    });
    ++record->received;
    process_.note(*record, PostEvent::received);
    return {};
}

Status SimulatedPointToPoint::limit_mailbox(std::uint64_t bytes, std::uint32_t messages) {
    if (process_.dead()) return gone();
    process_.mail_.office().set_limits({bytes, messages});
    process_.mail_.room_made();
    return {};
}

}  // namespace pccl::sim
