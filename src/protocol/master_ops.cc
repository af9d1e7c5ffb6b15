// The master's part in operations: members commit them without the master (done_tree.h). It fails those that cannot be done, and
// records which ones its members wait for.
#include "protocol/master.h"

namespace pccl::protocol {

void Master::on(Peer &peer, const wire::Waiting &waiting) {
    const Group &group = groups_.at(peer.group);
    const auto current = [&](const std::vector<OpId> &ops) {
        std::set<OpId> found;
        for (const OpId &op : ops) {
            if (op.epoch == group.epoch && !group.failed.contains(op)) found.insert(op);
        }
        return found;
    };
    calls_.report_waiting(now_, peer.id, current(waiting.ops), current(waiting.done), waiting.blocked);
}

/// The sender never sends Done for the operation, so no member commits it, and it can fail at all of them.
void Master::on(Peer &peer, const wire::OpFault &fault) {
    Group &group = groups_.at(peer.group);
    if (group.freeze || fault.op.epoch != group.epoch || group.failed.contains(fault.op)) return;
    if (group.failed.size() > wire::kMaxOpenOps) {
        return remove(peer.id, pcclInvalidUsage, to_string(peer.id) + " was removed: too many failed operations");
    }
    outbox_.log(fault.code == pcclRankConnectionLost ? LogLevel::info : LogLevel::warn,
                fault.why);  // a changed membership is no mistake of a program
    group.failed.insert(fault.op);
    const wire::OpFailed failed{fault.op, fault.code == pcclSuccess ? pcclInternalError : fault.code, fault.why,
                                fault.own ? peer.id : PeerId{}};
    for (const PeerId m : members_of(peer.group)) {
        calls_.op_ended(m, fault.op);
        outbox_.send(m, failed);
    }
}

}  // namespace pccl::protocol
