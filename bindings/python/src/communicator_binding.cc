// The signatures that Communicator and its arguments have in Python. See communicator.h.
#include <nanobind/stl/optional.h>
#include <nanobind/stl/shared_ptr.h>
#include <nanobind/stl/string.h>

#include "communicator.h"

namespace pccl_python {

namespace {

std::uint32_t milliseconds(std::optional<double> seconds, const char *name) {
    if (!seconds) return 0;
    if (!(*seconds > 0 && *seconds < 4e6))
        throw nb::value_error(("invalid argument: " + std::string(name) + " is " + std::to_string(*seconds) +
                               " seconds, which is out of range. Pass a number above 0 and below 4e6")
                                  .c_str());
    return std::max(1U, static_cast<std::uint32_t>(*seconds * 1000));
}

const char *text(const std::optional<std::string> &value) { return value ? value->c_str() : nullptr; }

void make_communicator(Communicator *self, const std::optional<std::string> &address, std::uint32_t peer_group,
                       std::uint32_t pool_size, const std::optional<std::string> &listen_address, std::uint16_t first,
                       std::uint16_t last, const std::optional<std::string> &advertise_address,
                       std::optional<double> connect_timeout, const std::optional<std::string> &congestion_control,
                       std::optional<double> master_limit, int compression, int local_links, std::uint64_t island,
                       std::uint32_t island_peers, bool insecure, const std::optional<std::string> &token_file,
                       const std::optional<std::string> &certificate_file, const std::optional<std::string> &key_file,
                       const std::optional<std::string> &authority_file, std::uint64_t pinned_bytes,
                       const std::optional<std::string> &name, const std::optional<std::string> &site, std::uint64_t io_threads,
                       bool fixed_order) {
    pcclCommConfig_t config;
    (void)pcclCommConfigInit(&config);
    config.master_address = text(address);
    config.peer_group = peer_group;
    config.p2p_connection_pool_size = pool_size;
    config.listen_address = text(listen_address);
    config.listen_port_first = first;
    config.listen_port_last = last;
    config.advertise_address = text(advertise_address);
    config.connect_timeout_ms = milliseconds(connect_timeout, "connect_timeout");
    config.congestion_control = text(congestion_control);
    config.master_limit_ms = milliseconds(master_limit, "master_limit");
    config.compression = enumerator<pcclCompression_t>(compression);
    config.local_links = enumerator<pcclLocalLinks_t>(local_links);
    config.island = island;
    config.island_peers = island_peers;
    config.insecure = insecure;
    config.token_file = text(token_file);
    config.certificate_file = text(certificate_file);
    config.key_file = text(key_file);
    config.authority_file = text(authority_file);
    config.pinned_bytes = pinned_bytes;
    config.name = text(name);
    config.site = text(site);
    config.io_threads = io_threads;
    config.fixed_order = fixed_order;
    new (self) Communicator(config);
}

}  // namespace

void bind_communicator(nb::module_ &module) {
    nb::class_<ReduceSpec>(module, "ReduceSpec")
        .def(
            "__init__",
            [](ReduceSpec *self, int op, std::uint64_t tag, int hint, int quantized, int quantization, std::uint32_t block,
               int scale, bool feedback, int algorithm, int on_peer_loss, bool check_finite, int reduce_on, std::uintptr_t stream,
               bool stream_ordered, double feedback_decay) {
                new (self) ReduceSpec{op,           tag,       hint,     quantized,      quantization,
                                      block,        scale,     feedback, algorithm,      on_peer_loss,
                                      check_finite, reduce_on, stream,   stream_ordered, feedback_decay};
            },
            nb::arg("op"), nb::arg("tag"), nb::arg("distribution_hint"), nb::arg("quantized_datatype"), nb::arg("quantization"),
            nb::arg("quantization_block"), nb::arg("quantization_scale"), nb::arg("error_feedback"), nb::arg("algorithm"),
            nb::arg("on_peer_loss"), nb::arg("check_finite"), nb::arg("reduce_on"), nb::arg("stream"), nb::arg("stream_ordered"),
            nb::arg("error_feedback_decay"));
    bind_sparse(module);
    nb::class_<Operation>(module, "Operation").def_prop_ro("tag", &Operation::tag);
    const auto timeout = nb::arg("timeout").none() = nb::none();
    nb::class_<Communicator> communicator(module, "Communicator");
    communicator
        .def("__init__", &make_communicator, nb::arg("address").none(), nb::arg("peer_group"),
             nb::arg("p2p_connection_pool_size"), nb::arg("listen_address").none(), nb::arg("listen_port_first"),
             nb::arg("listen_port_last"), nb::arg("advertise_address").none(), nb::arg("connect_timeout").none(),
             nb::arg("congestion_control").none(), nb::arg("master_limit").none(), nb::arg("compression"), nb::arg("local_links"),
             nb::arg("island"), nb::arg("island_peers"), nb::arg("insecure"), nb::arg("token_file").none(),
             nb::arg("certificate_file").none(), nb::arg("key_file").none(), nb::arg("authority_file").none(),
             nb::arg("pinned_bytes"), nb::arg("name").none(), nb::arg("site").none(), nb::arg("io_threads"),
             nb::arg("fixed_order"))
        .def_prop_ro("closed", &Communicator::closed)
        .def("close", &Communicator::close)
        .def("explain_closing", &Communicator::explain_closing)
        .def("connect", &Communicator::connect, timeout)
        .def("update_topology", &Communicator::update_topology, timeout)
        .def("are_peers_pending", &Communicator::are_peers_pending, timeout)
        .def("optimize_topology", &Communicator::optimize_topology, timeout)
        .def("get_attribute", &Communicator::get_attribute, nb::arg("attribute"))
        .def("abort", &Communicator::abort)
        .def("publish", &Communicator::publish, nb::arg("name"), nb::arg("value"))
        .def("open_wait", &Communicator::open_wait)
        .def("disconnect", &Communicator::disconnect)
        .def_prop_ro("leave_requested", &Communicator::leave_requested)
        .def("write_trace", &Communicator::write_trace, nb::arg("path"))
        .def("set_progress", &Communicator::set_progress, nb::arg("display").none())
        .def("drop_error_feedback", &Communicator::drop_error_feedback, nb::arg("tag"))
        .def("all_reduce", &Communicator::all_reduce, nb::arg("send"), nb::arg("recv"), nb::arg("spec"), nb::arg("count"),
             timeout)
        .def("shard", &Communicator::shard, nb::arg("count"))
        .def("reduce_scatter", &Communicator::reduce_scatter, nb::arg("send"), nb::arg("recv").none(), nb::arg("spec"),
             nb::arg("whole"), nb::arg("shard"), timeout)
        .def("all_gather", &Communicator::all_gather, nb::arg("send").none(), nb::arg("recv"), nb::arg("spec"), nb::arg("whole"),
             nb::arg("shard"), timeout)
        .def("all_reduce_async", &Communicator::all_reduce_async, nb::arg("send"), nb::arg("recv"), nb::arg("spec"),
             nb::arg("count"))
        .def("reduce_scatter_async", &Communicator::reduce_scatter_async, nb::arg("send"), nb::arg("recv").none(),
             nb::arg("spec"), nb::arg("whole"), nb::arg("shard"))
        .def("all_gather_async", &Communicator::all_gather_async, nb::arg("send").none(), nb::arg("recv"), nb::arg("spec"),
             nb::arg("whole"), nb::arg("shard"))
        .def("broadcast", &Communicator::broadcast, nb::arg("tensor"), nb::arg("spec"), nb::arg("root"), timeout)
        .def("reduce", &Communicator::reduce, nb::arg("send"), nb::arg("recv").none(), nb::arg("spec"), nb::arg("root"), timeout)
        .def("broadcast_async", &Communicator::broadcast_async, nb::arg("tensor"), nb::arg("spec"), nb::arg("root"))
        .def("reduce_async", &Communicator::reduce_async, nb::arg("send"), nb::arg("recv").none(), nb::arg("spec"),
             nb::arg("root"))
        .def("exchange", &Communicator::exchange, nb::arg("kind"), nb::arg("send").none(), nb::arg("recv").none(),
             nb::arg("spec"), nb::arg("count"), nb::arg("root").none(), nb::arg("sends"), nb::arg("receives"), timeout)
        .def("exchange_async", &Communicator::exchange_async, nb::arg("kind"), nb::arg("send").none(), nb::arg("recv").none(),
             nb::arg("spec"), nb::arg("count"), nb::arg("root").none(), nb::arg("sends"), nb::arg("receives"))
        .def("sparse_all_reduce", &Communicator::sparse_all_reduce, nb::arg("spec"), nb::arg("values").none(),
             nb::arg("positions").none(), nb::arg("residual").none(), nb::arg("recv"), timeout)
        .def("sparse_all_reduce_async", &Communicator::sparse_all_reduce_async, nb::arg("spec"), nb::arg("values").none(),
             nb::arg("positions").none(), nb::arg("residual").none(), nb::arg("recv"))
        .def("barrier", &Communicator::barrier, nb::arg("tag"), timeout)
        .def("wait", &Communicator::wait, nb::arg("operation"), timeout)
        .def("all_reduce_multiple_with_retry", &Communicator::all_reduce_multiple_with_retry, nb::arg("operations"),
             nb::arg("max_in_flight"), timeout)
        .def("connect_and_fetch", &Communicator::connect_and_fetch, nb::arg("tensors"), timeout)
        .def("offer", &Communicator::offer, nb::arg("tensors").none())
        .def("hand_over", &Communicator::hand_over)
        .def("synchronize", &Communicator::synchronize, nb::arg("revision"), nb::arg("tensors"), nb::arg("strategy"), timeout);
    bind_exchange(module, communicator);
}

}  // namespace pccl_python
