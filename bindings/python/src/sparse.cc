// The arguments of a sparse all-reduce.
#include "communicator.h"

namespace pccl_python {

pcclSparseDescriptor_t SparseSpec::descriptor(std::size_t count) const {
    return {count, tag, keep, static_cast<pcclSparseValues_t>(values), static_cast<pcclSparseMerge_t>(merge)};
}

pcclReduceOptions_t SparseSpec::options() const {
    pcclReduceOptions_t options;
    pcclReduceOptionsInit(&options);
    options.on_peer_loss = static_cast<pcclLossPolicy_t>(on_peer_loss);
    return options;
}

pcclSparseInput_t SparseSpec::input(const View *values, const View *positions, const View *residual) {
    return {values ? static_cast<const float *>(values->data()) : nullptr,
            positions ? static_cast<const std::uint64_t *>(positions->data()) : nullptr, positions ? positions->count() : 0,
            residual ? static_cast<float *>(residual->data()) : nullptr};
}

void bind_sparse(nb::module_ &module) {
    nb::class_<SparseSpec>(module, "SparseSpec")
        .def(
            "__init__",
            [](SparseSpec *self, std::uint64_t tag, std::uint32_t keep, int values, int merge, int on_peer_loss) {
                new (self) SparseSpec{tag, keep, values, merge, on_peer_loss};
            },
            nb::arg("tag"), nb::arg("keep"), nb::arg("values"), nb::arg("merge"), nb::arg("on_peer_loss"));
}

}  // namespace pccl_python
