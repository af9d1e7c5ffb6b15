// An operator's orders to all trainers: save, pause and finish. They travel as news, and the trainers' reports answer them.
//
// Guarantee: while trainers obey an order to end, a peer that comes gets that order too. The journal has no order: the record of
// a run changes only when a trainer has obeyed. Pure. The master's thread runs it.
#pragma once

#include <map>
#include <string>

#include "base/result.h"
#include "protocol/lineages.h"
#include "protocol/order_account.h"
#include "protocol/outbox.h"
#include "protocol/peer_reports.h"

namespace pccl::protocol {

class Orders {
public:
    Orders(const Heirs &heirs, const PeerReports &reports, Outbox &outbox) : heirs_(heirs), reports_(reports), outbox_(outbox) {}

    void add(PeerId id) { orders_[id] = ending_order(); }
    void remove(PeerId id, const std::string &why);
    /// A peer keeps its order until its trainer has ended its loop.
    const RunOrder &of(PeerId id) const { return orders_.at(id); }
    /// Returns the account of the last order.
    const OrderAccount &account() const { return account_; }

    /// Returns an Error with the reason if no order can be given now.
    Status may_give() const;
    /// The number of the order will be larger than `least_number`.
    void give(Time now, RunOrder::Kind kind, std::uint64_t least_number, const std::string &author);
    /// These members begin to train. An order to end that no present trainer obeys was for an earlier run, and is dropped.
    void drop_outdated(const std::vector<PeerId> &members);
    /// The caller must pass the report here before PeerReports gets it, because it is compared with the last one.
    void on_report(Time now, PeerId id, const wire::PeerReport &report);
    void on_end_of_loop(PeerId id, const RunRecord &record);

private:
    RunOrder ending_order() const;
    bool takes_orders(PeerId id) const;
    void log_progress(Time now, PeerId id, const wire::PeerReport &report);
    void log_outcome();

    const Heirs &heirs_;
    const PeerReports &reports_;
    Outbox &outbox_;
    std::map<PeerId, RunOrder> orders_;  ///< It has all peers.
    OrderAccount account_;
    Time next_save_event_;
};

}  // namespace pccl::protocol
