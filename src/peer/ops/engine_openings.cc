// How the members of an operation learn that the others have posted it, and with which arguments. See engine.h.
//
// An opening has the whole specification. A chunk or a Done has its hash, which is enough while the members agree. So a small
// operation between near members sends an opening only where it has no other frame to send. A member that receives a chunk with
// another hash requests the opening, and the error names both specifications.
#include <algorithm>

#include "base/log.h"
#include "peer/ops/engine.h"

namespace pccl::peer {

using op::OperationSpec;
using wire::FrameHeader;
using wire::FrameKind;

namespace {

std::string describe(const OperationSpec &spec) {
    std::string text = "count " + std::to_string(spec.count) + ", type " + op::name_of(spec.type) + ", operator " +
                       op::name_of(spec.op) + ", quantization " + op::name_of(spec.quantization.algorithm);
    if (spec.quantized()) text += std::string(" to ") + op::name_of(spec.quantization.type);
    if (spec.quantization.algorithm == op::Quant::block_scale) {
        text += " in blocks of " + std::to_string(spec.quantization.block) + " with " +
                (spec.quantization.scale == op::Scale::floating ? "float scales" : "powers of two");
    }
    if (spec.rooted()) text += ", root " + to_string(spec.root);
    if (spec.membership != 0) text += ", membership " + std::to_string(spec.membership);
    if (spec.collective == op::Collective::sparse_all_reduce) {
        text += std::string(", values as ") + op::kSparseValuesNames[static_cast<int>(spec.sparse.values)] + ", result the " +
                op::kSparseMergeNames[static_cast<int>(spec.sparse.merge)];
    }
    if (spec.given_up != 0) {
        text += ", after " + std::to_string(spec.given_up) +
                " aborted pcclAllReduceMultipleWithRetry that it has not repeated with the same buffers";
    }
    if (spec.on_peer_loss == op::LossPolicy::repair) text += ", repair after a loss";
    return text + (spec.error_feedback ? ", error feedback on" : ", error feedback off") + ", algorithm " +
           op::name_of(spec.algorithm);
}

/// As the backends of torch.distributed make their calls.
std::string as_in_pytorch(const OperationSpec &spec) {
    using op::Collective;
    if (spec.collective == Collective::gather && spec.count == 0) return "a collective with empty tensors";
    if (spec.collective == Collective::all_reduce && spec.count == 1 && spec.type == op::Type::i8 && spec.op == op::Op::bit_xor)
        return "barrier";
    std::string text = op::name_of(spec.collective);
    std::ranges::replace(text, '-', '_');
    text += spec.collective == Collective::all_to_all ? " with " : " with count " + std::to_string(spec.count) + ", ";
    text += std::string("type ") + op::name_of(spec.type);
    if (spec.combines()) text += std::string(", operator ") + op::name_of(spec.op);
    if (spec.rooted()) text += ", root " + to_string(spec.root);
    if (spec.quantized()) {
        text += std::string(", quantization ") + op::name_of(spec.quantization.algorithm) + " to " +
                op::name_of(spec.quantization.type) + " in blocks of " + std::to_string(spec.quantization.block);
    }
    return text;
}

}  // namespace

/// Sends the first frames of an operation that has been posted here.
void Engine::open(Operation &op, std::vector<PeerId> partners) {
    announce_kept();
    const ReduceRequest &request = op.request();
    const bool is_straight = request.algorithm == op::Algorithm::direct || request.algorithm == op::Algorithm::one_hop;
    const bool is_quick = near_ && is_straight && request.is_small() && !request.has_device_steps() && !request.sparse;
    // The root sends first, and each other member answers with one write: its Done, and its data if it has some.
    const bool answers_root = is_quick && full_mesh_ && ring_.size() <= protocol::kMostAroundRoot && op.spec().rooted() &&
                              op.spec().root != self_ && partners.size() == 1;
    // The only owner of an all-reduce compares all specifications. The others need its own only if they have no credit left.
    if ((answers_root || op.owns_all()) && is_only_operation(op)) {
        kept_opening_ = {op.id(), std::move(partners)};
        return;
    }
    // In a large group, openings would be a tenth of the bytes of a small average.
    const bool saves_openings = request.is_small() && !request.has_device_steps() &&
                                op.spec().collective == op::Collective::all_reduce &&
                                (requests_links(op) || request.algorithm == op::Algorithm::tree);
    for_each_link(partners, [&](Link &link) {
        const std::uint64_t sent_before = request.tx_bytes;
        if (is_quick || saves_openings) link.kick();
        if (request.tx_bytes == sent_before) announce(op, link);
    });
}

/// The link sends the first chunks with the opening, in one system call.
void Engine::announce(const Operation &op, Link &link, Answer answer) {
    FrameHeader header;
    header.kind = FrameKind::op_open;
    header.epoch = op.id().epoch.value;
    header.tag = op.id().tag.value;
    header.seq = op.id().seq;
    header.aux = static_cast<std::uint32_t>(answer);
    link.send_urgent(small_frame(header, encode(op.told_to(link.other()))));
}

/// If not, requests the sender's opening.
bool Engine::has_equal_spec(Operation &op, Link &link, const FrameHeader &chunk) {
    if (chunk.spec_hash() == op.spec_hash_from(link.other())) return true;
    if (std::ranges::find(op.asked, link.other()) == op.asked.end()) {
        op.asked.push_back(link.other());
        announce(op, link, Answer::wanted);
    }
    return false;
}

/// True if the other members have eager credit for their contributions to it.
bool Engine::is_only_operation(const Operation &op) const {
    const bool others_are_early = std::ranges::any_of(early_, [&](const auto &entry) { return entry.first != op.id(); });
    return ops_.size() == 1 && !others_are_early && !credit_lost_;
}

/// Another operation has appeared, or the contributions take long: a member may lack the credit to send its own.
void Engine::announce_kept() {
    const auto kept = std::exchange(kept_opening_, {});
    if (!kept) return;
    if (const Operation *op = find(kept->first)) for_each_link(kept->second, [&](Link &link) { announce(*op, link); });
}

void Engine::receive_opening(Link &link, const FrameHeader &header, const std::byte *payload) {
    OperationSpec theirs;
    wire::Reader read(std::span(payload, header.bytes));
    read(theirs);
    if (!read.finished()) {
        PCCL_LOG_WARN("%s sent a malformed operation spec", to_string(link.other()).c_str());
        return;
    }
    const OpId id = header.op();
    switch (known(id)) {
    case Known::ended: return;
    case Known::running:
        if (header.aux != 0) announce(*ops_.at(id), link);
        return compare(*ops_.at(id), link.other(), theirs);
    case Known::early: break;
    }
    const bool first = early_[id].openings.insert_or_assign(link.other(), theirs).second;
    if (first) link.eager_credit().hold(0);
    announce_kept();
}

/// The other member has posted the operation. With an equal spec, chunks to it need no credit from now on.
void Engine::compare(Operation &op, PeerId other, const OperationSpec &theirs) {
    const OperationSpec expected = op.expected_of(other);
    if (theirs == expected) {
        Link *link = links_.up(other);
        if (!link) return;
        stir(op);
        op.posted_at(*link);
        std::erase(op.silent, other);
        if (!keeps_opening(op) || !op.finished()) link->kick();  // otherwise its Done does that
        return report_if_finished(op);
    }
    if (op.reported) return;
    op.reported = true;
    if (OperationSpec same = theirs; op.spec().exchanges() && (same.count = expected.count, same == expected)) {
        return host_.op_broken(op.id(), pcclInvalidUsage,
                               described(op.id(), op.spec()) + ": " + to_string(other) + " sends " +
                                   std::to_string(theirs.count) + " elements to " + to_string(self_) + ", which expects " +
                                   std::to_string(expected.count),
                               false);
    }
    if (uses_terms_of_pytorch_) {
        return host_.op_broken(op.id(), pcclInvalidUsage,
                               "the calls differ: " + to_string(self_) + " calls " + as_in_pytorch(op.spec()) + "; " +
                                   to_string(other) + " calls " + as_in_pytorch(theirs),
                               false);
    }
    host_.op_broken(op.id(), pcclInvalidUsage,
                    described(op.id(), op.spec()) + ": " + to_string(self_) + " calls it with " + describe(op.spec()) + "; " +
                        to_string(other) + " calls " +
                        (theirs.collective == op.spec().collective ? "it" : name_of(theirs.collective)) + " with " +
                        describe(theirs),
                    false);
}

}  // namespace pccl::peer
