// The calls that only the Python backend of torch.distributed makes (pccl/torch/_fallback). The rules of runtime.h apply.
#include "communicator.h"

namespace pccl_python {

namespace {

void set_member_order(const Communicator &self, const nb::list &members) {
    self.check_usable("pcclSetMemberOrder");
    std::vector<pcclPeerId_t> ids;
    for (const nb::handle member : members)
        ids.push_back(peer_id_of(nb::cast<nb::bytes>(member)));
    check(pcclSetMemberOrder(self.handle(), ids.data(), ids.size()), "pcclSetMemberOrder");
}

nb::tuple equal_shard(const Communicator &self, std::size_t count) {
    self.check_usable("pcclGetEqualShard");
    pcclShard_t s{};
    check(pcclGetEqualShard(self.handle(), count, &s), "pcclGetEqualShard");
    return nb::make_tuple(s.first, s.elements, s.membership, s.world_size, s.rank);
}

/// Returns the number of the receive. The caller must keep `to` until the receive has ended or the communicator is closed.
std::uint64_t recv_async(const Communicator &self, const nb::object &from, const View &to, std::uint64_t tag) {
    self.check_usable("pcclRecvAsync");
    const pcclPeerId_t sender = from.is_none() ? pcclPeerId_t{} : peer_id_of(nb::cast<nb::bytes>(from));
    pcclRecvOp_t receive{};
    check(pcclRecvAsync(self.handle(), from.is_none() ? nullptr : &sender, tag, to.data(), to.bytes(), &receive),
          "pcclRecvAsync");
    return receive.number;
}

/// Returns (sender, bytes), or None if the message does not arrive within the timeout.
nb::object await_recv(Communicator &self, std::uint64_t number, std::uint32_t timeout_ms) {
    const pcclRecvOp_t receive{self.handle(), number};
    pcclMessageInfo_t info{};
    const Outcome outcome = blocking(self, "pcclAwaitRecv", {}, [&] { return pcclAwaitRecv(&receive, timeout_ms, &info); });
    if (!outcome.raised && outcome.result == pcclTimeout) return nb::none();
    outcome.check("pcclAwaitRecv");
    return nb::make_tuple(nb::bytes(&info.from, sizeof info.from), info.bytes);
}

}  // namespace

void bind_process_group(nb::class_<Communicator> &communicator) {
    communicator.def("set_member_order", &set_member_order, nb::arg("members"))
        .def("equal_shard", &equal_shard, nb::arg("count"))
        .def("recv_async", &recv_async, nb::arg("from_").none(), nb::arg("to"), nb::arg("tag"))
        .def("await_recv", &await_recv, nb::arg("number"), nb::arg("timeout_ms"));
}

}  // namespace pccl_python
