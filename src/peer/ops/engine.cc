// See engine.h.
#include "peer/ops/engine.h"

#include "base/assert.h"
#include "base/trainer_tags.h"

#include <algorithm>
#include <set>

#include "base/log.h"
#include "kernel/hash.h"
#include "peer/ops/shard.h"
#include "system/careful_copy.h"
#include "system/tcp_tuning.h"

namespace pccl::peer {

using op::OperationSpec;
using wire::FrameHeader;
using wire::FrameKind;

namespace {

/// In a larger group, the next frame arrives long after a thread could sleep and wake up. On one host, threads that stay awake
/// take the cores from the member whose turn it is.
constexpr std::size_t kMostAwake = 24;
/// Links that operations lack are requested again at this interval: the master can have been away.
constexpr Duration kRequestInterval = std::chrono::seconds(1);

}  // namespace

std::string Engine::described(const OpId &id, const OperationSpec &spec) {
    return trainer_tags::described(op::name_of(spec.collective), id.tag.value);
}

void Engine::start_epoch(const protocol::StartEpoch &epoch, PeerId self) {
    epoch_ = epoch.epoch;
    self_ = self;
    ring_ = epoch.ring;
    rank_ = epoch.rank;
    full_mesh_ = epoch.full_mesh;
    path_ = {static_cast<double>(epoch.path.round_trip_us), static_cast<double>(epoch.path.mbit_per_s),
             static_cast<double>(epoch.path.inside_mbit_per_s)};
    path_.one_host = epoch.hosts == collective::Hosts(ring_.size(), 0);
    sites_ = collective::well_formed(epoch.sites, ring_.size()) ? epoch.sites : collective::Sites();
    hosts_ = collective::well_formed(epoch.hosts, ring_.size()) ? epoch.hosts : collective::Hosts();
    tree_ = collective::tree_of(epoch.tree, ring_.size(), full_mesh_);
    begun_.clear();
    floor_ = 0;
    early_.clear();
    recent_.clear();
    credit_lost_ = false;
    repaired_.clear();
    for (const auto &op : epoch.repaired)
        repaired_[op.tag] = op;
    links_.for_each([](Link &link) { link.eager_credit().reset(); });
    links_.for_each([](Link &link) { link.resume(); });
}

std::set<PeerId> Engine::at_other_sites() const {
    std::set<PeerId> members;
    for (std::size_t rank = 0; rank < sites_.size(); ++rank) {
        if (sites_[rank] != sites_[rank_]) members.insert(ring_[rank]);
    }
    return members;
}

std::string Engine::overlap(const ReduceRequest &request) const {
    if (request.overlaps_itself()) return "sendbuff and recvbuff overlap without being equal; pass equal or separate buffers";
    if (!buffers_.conflicts(request.buffers())) return "";
    for (const auto &[id, op] : ops_) {
        if (request.overlaps(op->request())) {
            return "its buffers overlap those of the operation with tag " + std::to_string(id.tag.value) +
                   ", which is in flight; await that operation first";
        }
    }
    return "";
}

/// Returns true if the caller counts on other members than the current ones.
bool Engine::has_other_members(const ReduceRequest &request) {
    const OperationSpec &spec = request.spec;
    if (spec.membership == 0 && !spec.sharded()) return false;
    const Shard &now = *prepared(request).shard;
    return spec.membership != now.membership || (spec.sharded() && request.own_part != now.span);
}

/// Returns the final elements, at each member, of the operation that this one continues. Null: it is a new operation.
const wire::RepairedOp *Engine::repaired(const OpId &id, const ReduceRequest &request) const {
    const auto found = repaired_.find(id.tag);
    return id.seq == 0 && request.repairs() && found != repaired_.end() ? &found->second : nullptr;
}

/// Returns why the operation cannot continue from the final elements that the view lists. Empty: it can.
std::string Engine::repair_mismatch(const OpId &id, const ReduceRequest &request) const {
    const auto *how = repaired(id, request);
    op::FinalRanges mine;
    for (const auto &holding : how ? how->holdings : std::vector<wire::Holding>{}) {
        if (holding.member == self_) mine = holding.final;
        if (holding.final.empty() || !wire::well_formed(holding.final))
            return "the view lists its final elements in an invalid form";
        const auto &last = holding.final.back();
        if (last.begin + last.count > request.spec.count) return "another member calls it with a larger count";
    }
    return mine == request.finals ? "" : "the view lists other final elements for this member than it has";
}

/// Returns why an exchange cannot start. Empty: it can.
std::string Engine::exchange_conflict(const ReduceRequest &request, pcclResult_t &code) const {
    if (!request.spec.exchanges()) return "";
    const auto &spec = request.spec;
    const bool is_root = spec.root == self_, all = spec.collective == op::Collective::all_to_all;
    const bool sends = all || (spec.collective == op::Collective::scatter) == is_root;
    const bool receives = all || (spec.collective == op::Collective::gather) == is_root;
    const auto is_partner = [&](PeerId member) { return member != self_ && (all || is_root || member == spec.root); };
    const auto fits = [&](const Parts &parts, bool complete) {
        return std::ranges::all_of(parts, [&](const Part &part) { return std::ranges::find(ring_, part.peer) != ring_.end(); }) &&
               (!complete || std::ranges::all_of(ring_, [&](PeerId member) {
                   return !is_partner(member) || std::ranges::find(parts, member, &Part::peer) != parts.end();
               }));
    };
    if (fits(request.sends, sends) && fits(request.receives, receives)) return "";
    code = pcclRankConnectionLost;
    return "the members have changed since the parts were computed: call pcclGetParts again";
}

void Engine::start(const OpId &id, ReduceRequest &request) {
    begun_[id.tag] = id.seq + 1;
    std::string conflict = repair_mismatch(id, request);
    if (conflict.empty()) {
        conflict = overlap(request);
    } else {
        request.finals.clear();
        repaired_.erase(id.tag);
    }
    const std::uint64_t spec_hash = hash_of(request.spec);
    pcclResult_t failure = pcclInvalidUsage;
    if (conflict.empty() && has_other_members(request)) {
        failure = pcclRankConnectionLost;
        conflict = "the members have changed since pcclGetShard: call it again";
    }
    if (conflict.empty() && request.spec.rooted() && std::ranges::find(ring_, request.spec.root) == ring_.end())
        conflict = "its root, " + to_string(request.spec.root) + ", is not a member of the group. Choose another root";
    if (conflict.empty()) conflict = exchange_conflict(request, failure);
    if (conflict.empty() && !request.refusal.empty()) {
        failure = pcclInvalidArgument;
        conflict = request.refusal;
    }
    if (const Link *link = links_.up(ring_[(rank_ + 1) % ring_.size()])) request.lanes = link->sending_lanes();
    auto &op = *(ops_[id] = make_operation(id, request, spec_hash));
    std::vector<PeerId> partners = op.partners();
    buffers_.add(request.buffers());
    stir(op);
    if (request.has_device_steps()) {
        on_devices_.insert(id);
        op.steps()->advanced = [this, id](const Status &status) { device_advanced(id, status); };
    }
    if (conflict.empty() && !request.device_failure) return device_advanced(id, request.device_failure);
    if (!conflict.empty()) {
        op.reported = true;
        return host_.op_broken(id, failure, described(id, request.spec) + " at " + to_string(self_) + ": " + conflict, false);
    }
    if (request.accepted) *request.accepted = true;
    near_ = ring_.size() <= kMostAwake;
    // Plain chunks are combined straight from shared memory, which takes no longer than their copy for a worker would.
    bool gains_by_workers = op.spec().quantized() || request.streams;
    for_each_link(partners, [&](Link &link) {
        gains_by_workers = gains_by_workers || !link.local();
        near_ = near_ && link.round_trip() < kLongPath;
        constexpr std::size_t kLanesOfAverage = 42;  // to all partners together, which share this peer's uplink
        if (request.makes_links) link.limit_lanes(kLanesOfAverage / partners.size());
        op.use_link(link);
    });
    spins_ = near_ && (op.brief() || !op.spec().exchanges());
    if (gains_by_workers && links_.worker_choice().workers() > 0 && !op.brief() && !request.has_device_steps())
        op.steps()->work.use(links_.workers(), links_.worker_choice(), [this, &op] { worker_advanced(op); });
    op.begin();
    // A member that needs no chunk from others would not notice that they pass other arguments. Neither would one that has its
    // result from a part of a tree, or from its own site, in which all pass the same wrong root.
    const bool in_parts = request.algorithm == op::Algorithm::tree || request.algorithm == op::Algorithm::hierarchical;
    if (requests_links(op) || (op.spec().has_own_part() && (op.finished() || in_parts))) op.silent = partners;
    open(op, std::move(partners));
    if (requests_links(op) && !full_mesh_) {
        for (const PeerId partner : op.silent)
            links_.need(partner);
    }
    replay_early_frames(op);
    report_if_finished(op);
}

bool Engine::requests_links(const Operation &op) const {
    return op.spec().exchanges() ||
           (!full_mesh_ && op.request().makes_links && op.request().algorithm == op::Algorithm::hierarchical);
}

void Engine::link_up(Link &link) {
    if (full_mesh_) return;
    for (const auto &[id, op] : ops_) {
        if (!requests_links(*op) || op->reported || !op->is_silent(link.other())) continue;
        if (op->request().makes_links) link.limit_lanes(1);  // until the next average
        op->use_link(link);
        announce(*op, link);
    }
}

void Engine::link_refused(PeerId other, const std::string &why) {
    for (const auto &[id, op] : ops_) {
        if (!requests_links(*op) || op->reported || !op->is_silent(other)) continue;
        op->reported = true;
        host_.op_broken(id, pcclRankConnectionFailed,
                        described(id, op->spec()) + " at " + to_string(self_) + ": it needs a link to " + to_string(other) +
                            ", which cannot be made: " + why,
                        false);
    }
}

void Engine::request_links() {
    for (const auto &[id, op] : ops_) {
        if (!requests_links(*op) || op->reported) continue;
        for (const PeerId partner : op->silent) {
            if (!links_.up(partner)) links_.need(partner);
        }
    }
}

void Engine::report_if_finished(Operation &op) {
    if (!op.finished() || op.reported || !op.silent.empty()) return;
    op.reported = true;
    host_.op_finished(op.id());
}

/// Must precede each change of an operation that can give it a frame to send.
void Engine::stir(Operation &op) {
    if (stirred_) stirred_->stirred = false;
    stirred_ = &op;
    op.stirred = true;
    if (std::exchange(op.dozes, false)) links_.for_each([&](Link &link) { link.wake(&op); });
}

void Engine::worker_advanced(Operation &op) {
    stir(op);
    if (op.request().algorithm != op::Algorithm::ring)
        links_.for_each([](Link &link) { link.kick(); });
    else if (Link *successor = links_.up(ring_[(rank_ + 1) % ring_.size()]))
        successor->kick();
    report_if_finished(op);
}

/// A device has done steps of this operation, or has failed. Only this member's call names a failure of its device.
void Engine::device_advanced(const OpId &id, const Status &status) {
    Operation *const op = find(id);
    if (!op || (op->reported && !op->finished())) return;
    if (!status) {
        // A member that only sends counts as finished before its device has read the input, and the others wait for that input.
        if (std::exchange(op->spoiled, true)) return;
        op->reported = true;
        return host_.op_broken(id, status.error().code,
                               described(id, op->spec()) + " at " + to_string(self_) + ": " + status.error().what, true);
    }
    stir(*op);
    links_.for_each([](Link &link) { link.kick(); });
    report_if_finished(*op);
}

void Engine::tick(Time now) {
    announce_kept();
    if (!full_mesh_ && now >= next_request_) {
        next_request_ = now + kRequestInterval;
        request_links();
    }
    std::vector<std::shared_ptr<ChunkSteps>> devices;  // an operation can end while its steps continue
    for (const OpId &id : on_devices_)
        devices.push_back(ops_.at(id)->steps());
    for (const auto &device : devices)
        device->look();
}

/// Gives a newly posted operation the frames that arrived before.
void Engine::replay_early_frames(Operation &op) {
    const auto found = early_.find(op.id());
    if (found == early_.end()) return;
    const Early early = std::move(found->second);
    early_.erase(found);
    release_early(early, links_);
    for (const auto &[other, theirs] : early.openings)
        compare(op, other, theirs);
    for (const auto &chunk : early.chunks) {
        (void)receive_chunk(*chunk.link, chunk.header, chunk.payload.get(), chunk.payload, chunk.saved,
                            nullptr);  // its checksum was verified on arrival
    }
    for (const auto &[other, all] : early.done)
        host_.done_received(other, op.id(), all);
}

void Engine::send_done(const protocol::SendDone &done) {
    FrameHeader header;
    header.kind = FrameKind::op_done;
    header.epoch = done.op.epoch.value;
    header.tag = done.op.tag.value;
    header.seq = done.op.seq;
    header.aux = done.all;
    const Operation *const op = find(done.op);
    if (op && keeps_opening(*op)) kept_opening_.reset();
    for_each_link(done.to, [&](Link &link) {
        header.offset = op ? op->spec_hash_to(link.other()) : 0;
        link.send_urgent(small_frame(header, {}));
    });
}

void Engine::end(const protocol::EndOp &end) {
    const auto found = ops_.find(end.op);
    if (found == ops_.end()) return;
    Operation *op = found->second.get();
    const bool committed = end.committed;
    credit_lost_ |= !committed;
    if (end.continues) note_repair(op->request());
    if (committed) links_.for_each([&](Link &link) { op->posted_at(link); });  // a committed operation was posted by every member
    detach(*op);
    if (end.continues && !op->request().repairs()) op->start_over();
    if (committed) op->finish_local();
    if (committed && op->request().repairs() && !op->finals_recorded) op->record_finals();
    if (const auto &residual = op->request().residual; residual && committed)
        residual->replace(std::move(op->request().next_residual));
    PCCL_ASSERT(op->steps()->work.is_idle());  // the caller may free its buffers now
    forget(*op);
}

void Engine::forget(Operation &op) {
    buffers_.remove(op.request().buffers());
    if (stirred_ == &op) stirred_ = nullptr;
    const OpId id = op.id();
    on_devices_.erase(id);
    ops_.erase(id);
}

void Engine::detach(Operation &op) {
    links_.for_each([&](Link &link) {
        link.remove_producer(&op);
        link.detach(&op);
        link.forget_damaged(op.id());
    });
    op.steps()->work.finish();
}

void Engine::note_repair(ReduceRequest &request) {
    if (request.repairs_made++ == 0) request.tx_before_loss = request.tx_bytes;
}

std::vector<wire::CarriedOp> Engine::carry(const protocol::CarryOps &carry) {
    std::vector<wire::CarriedOp> carried;
    for (const OpId &id : carry.finished) {
        const auto found = ops_.find(id);
        if (found == ops_.end()) continue;
        Operation &op = *found->second;
        if (op.request().repairs() && !std::exchange(op.finals_recorded, true)) op.record_finals();
        carried.push_back({id.tag, id.seq, op.request().finals});
    }
    for (const OpId &id : carry.ops) {
        const auto found = ops_.find(id);
        if (found == ops_.end()) {
            carried.push_back({id.tag, id.seq, {}});
            continue;
        }
        Operation &op = *found->second;
        detach(op);
        op.request().repairs() ? op.suspend_for_repair() : op.start_over();
        note_repair(op.request());
        carried.push_back({id.tag, id.seq, op.request().finals});
        forget(op);
    }
    return carried;
}

void Engine::clear(const Error &) {
    ops_.clear();
    buffers_ = {};
    stirred_ = nullptr;
    on_devices_.clear();
    early_.clear();
    begun_.clear();
    floor_ = 0;
    ring_.clear();
    order_.clear();
    epoch_ = {};
}

Engine::Known Engine::known(const OpId &id) const {
    if (ops_.contains(id)) return Known::running;
    const auto begun = begun_.find(id.tag);
    return id.seq < (begun != begun_.end() ? begun->second : floor_) ? Known::ended : Known::early;
}

void Engine::drop_tags(const protocol::DropTags &drop) {
    if (drop.floor <= floor_) return;
    const std::set<Tag> keep(drop.keep.begin(), drop.keep.end());
    for (const Tag tag : keep)
        begun_.try_emplace(tag, floor_);
    std::erase_if(begun_, [&](const auto &entry) { return !keep.contains(entry.first); });
    floor_ = drop.floor;
    // An operation that failed before it was called here was never started, and now never will be.
    std::erase_if(early_, [&](const auto &entry) {
        const bool ended = known(entry.first) == Known::ended;
        if (ended) release_early(entry.second, links_);
        credit_lost_ |= ended;
        return ended;
    });
}

/// Returns the credit of stored frames.
void Engine::release_early(const Early &early, LinkTable &links) {
    const auto release = [&](const auto &frames) {
        for (const auto &[other, content] : frames) {
            if (Link *link = links.up(other)) link->eager_credit().release(0);
        }
    };
    release(early.openings);
    release(early.done);
    for (const auto &chunk : early.chunks)
        chunk.link->eager_credit().release(chunk.header.bytes);
}

Intake Engine::intake_early(Link &link, const FrameHeader &header) {
    if (!link.eager_credit().can_hold(header.bytes))
        return Intake::reject("too many frames of operations that are not posted here");
    // The pool keeps its memory between operations. The heap would return large blocks to the system each time.
    const bool large = header.bytes >= BufferPool::kGranularity;
    Intake intake = Intake::take(large ? pool_.get(header.bytes) : Buffer(new std::byte[header.bytes]));
    intake.brief = true;
    return intake;
}

std::vector<FrameKind> Engine::kinds() const {
    return {FrameKind::op_open,      FrameKind::reduce_chunk,  FrameKind::gather_chunk,
            FrameKind::direct_chunk, FrameKind::reduce_credit, FrameKind::op_done};
}

Intake Engine::prepare_receive(Link &link, const FrameHeader &header) {
    if (header.epoch < epoch_.value || header.epoch == 0) return {};
    if (header.epoch > epoch_.value) return Intake::hold();
    if (std::ranges::find(ring_, link.other()) == ring_.end())
        return Intake::reject("a frame of an operation, and it is not a member of it");
    if (header.kind == FrameKind::op_open) {
        if (header.bytes > kMaxOpeningBytes) return Intake::reject("an operation spec that is too long");
        return intake_early(link, header);
    }
    const OpId id = header.op();
    if (header.kind == FrameKind::op_done && header.bytes != 0) return Intake::reject("a Done with a payload");
    switch (known(id)) {
    case Known::ended: return {};
    case Known::early: return intake_early(link, header);
    case Known::running: break;
    }
    if (header.kind == FrameKind::op_done) return {Intake::Action::take, nullptr, nullptr, nullptr, ""};
    Operation &op = *ops_.at(id);
    if (op.reported && !op.finished()) return {};
    if (!has_equal_spec(op, link, header)) return {};
    if (const char *why = op.reject_reason(link.other(), header)) return Intake::reject(why);
    Intake intake = op.prepare_receive(header);
    intake.brief = op.brief();
    intake.attended = op.attended();
    return intake;
}

bool Engine::receive(Link &link, const FrameHeader &header, std::byte *payload, const Buffer &keep) {
    if (header.epoch != epoch_.value) return true;
    const PackedPtr &packed = link.arrived_packed();
    const std::size_t saved = packed ? header.bytes - packed->length : 0;
    if (header.kind == FrameKind::op_open) {
        receive_opening(link, header, payload);
        return true;
    }
    if (header.kind == FrameKind::op_done) {
        receive_done(link, header);
        return true;
    }
    switch (known(header.op())) {
    case Known::ended: return true;
    case Known::running: return receive_chunk(link, header, payload, keep, saved, packed);
    case Known::early: break;
    }
    link.eager_credit().hold(header.bytes);
    early_[header.op()].chunks.push_back({link.shared_from_this(), header, keep, saved});
    announce_kept();
    return true;
}

bool Engine::receive_chunk(Link &link, const FrameHeader &header, std::byte *payload, const Buffer &keep, std::size_t saved,
                           const PackedPtr &packed) {
    Operation &op = *ops_.at(header.op());
    if ((op.reported && !op.finished()) || !has_equal_spec(op, link, header)) return true;
    if (const char *why = op.reject_reason(link.other(), header)) {  // only early frames and duplicates get here
        PCCL_LOG_WARN("%s sent %s", to_string(link.other()).c_str(), why);
        return true;
    }
    stir(op);
    op.posted_at(link);  // its chunks show that it has posted the operation, even if its op_open has not arrived
    std::erase(op.silent, link.other());
    const bool damaged = op.receive({header, payload, keep, packed}) == Received::damaged;
    op.request().rx_bytes -= saved;
    if (damaged) return false;
    if (!op.broken.empty() && !std::exchange(op.reported, true))
        host_.op_broken(op.id(), pcclInvalidUsage, described(op.id(), op.spec()) + ": " + op.broken, false);
    if (!op.wake_senders(link)) {
        if (Link *successor = links_.up(ring_[(rank_ + 1) % ring_.size()])) successor->kick();
    }
    report_if_finished(op);
    return true;
}

void Engine::send_again(Link &link, const FrameHeader &sent) {
    const auto found = ops_.find(sent.op());
    if (found == ops_.end() || found->second->spoiled) return;  // the operation has failed or ended
    Operation &op = *found->second;
    const Source source = sent.spec_hash() == op.spec_hash_to(link.other()) ? op.source(link.other(), sent) : Source{};
    if (source.memory == Source::Memory::none) return link.give_up("it requested a frame again that was not sent to it");
    if (source.memory == Source::Memory::gone) return link.give_up("the path damages frames: one arrived with a wrong checksum");
    const char *const buffer = source.memory == Source::Memory::recvbuff ? "recvbuff" : "sendbuff";
    const Buffer copy = pool_.get(sent.bytes);
    if (!copy_carefully(copy.get(), source.bytes, sent.bytes)) return spoil(op, buffer, "was freed");
    if (source.is_callers() && !kernel::has_checksum(copy.get(), sent.bytes, sent.checksum))
        return spoil(op, buffer, "was modified");
    op.request().tx_bytes += wire::kFrameHeaderBytes + sent.bytes;
    link.send_again(sent, copy);
}

void Engine::unwritable(Link &, const FrameHeader &header) {
    const auto found = ops_.find(header.op());
    if (found != ops_.end() && !found->second->spoiled) spoil(*found->second, "recvbuff", "was freed");
}

void Engine::spoil(Operation &op, const char *buffer, const char *what) {
    op.spoiled = op.reported = true;
    host_.op_broken(op.id(), pcclInvalidUsage,
                    std::string(buffer) + " of the " + described(op.id(), op.spec()) + " " + what +
                        " while it ran, by the program of " + to_string(self_) +
                        ". Do not change or free the buffers of an operation before its call or await has returned",
                    true);
}

/// The other member has its result. So it has posted the operation, too.
void Engine::receive_done(Link &link, const FrameHeader &header) {
    const OpId id = header.op();
    const bool all = header.aux != 0;
    switch (known(id)) {
    case Known::ended: return;
    case Known::running:
        if (Operation &op = *ops_.at(id); op.is_silent(link.other()) && has_equal_spec(op, link, header)) {
            std::erase(op.silent, link.other());
            report_if_finished(op);
        }
        return host_.done_received(link.other(), id, all);
    case Known::early: break;
    }
    if (early_[id].done.insert_or_assign(link.other(), all).second) link.eager_credit().hold(0);
}

}  // namespace pccl::peer
