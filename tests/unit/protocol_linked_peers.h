// A fixture with three members of one group, each on a host of its own, and the LinkMaker that links them.
#pragma once

#include "protocol/link_maker.h"
#include "protocol_parts.h"

namespace pccl::protocol {

class LinkedPeersTest : public MasterPartTest {
protected:
    LinkedPeersTest() {
        for (const PeerId id : {kAnn, kBob, kCyd}) {
            const IpAddress ip = *parse_ip("192.0.2." + std::to_string(id.value));
            for (const PeerId other : links_.add(id, {kTheGroup, {{ip, 1000}, ip, {}}})) {
                links_.open(kOutset, other, id, id);
                report(id, other, true);
                report(other, id, true);
            }
            links_.admit(id);
        }
    }

    /// The peer reports on the last attempt that it was sent for this link.
    LinkMaker::Outcome report(PeerId from, PeerId other, bool is_up, wire::PathFault fault = wire::PathFault::none) {
        wire::LinkReport report{other, 0, is_up, 100, "test", wire::Way::direct, fault};
        for (const wire::OpenLink &order : sent<wire::OpenLink>(from)) {
            if (order.other == other) report.attempt = order.attempt;
        }
        return links_.on_report(kOutset, from, report);
    }

    RelayPool relays_{options_, outbox_};
    LinkMaker links_{options_, outbox_, relays_, [] { return Secret{7}; }, 500};
};

}  // namespace pccl::protocol
