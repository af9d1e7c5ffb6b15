// The Python module of the backend.
#include <torch/csrc/utils/pybind.h>

#include <pybind11/chrono.h>
#include <pybind11/functional.h>
#include <pybind11/stl.h>

#include "backend.h"
#include "elements.h"

namespace py = pybind11;
using namespace pccl_torch;

bool pccl_torch::is_accessible(const at::Tensor &tensor) {
    if (!tensor.defined() || tensor.is_cpu()) return true;
    enum Answer : std::uint8_t { unknown, no, yes };
    static std::atomic<Answer> answers[c10::COMPILE_TIME_MAX_DEVICE_TYPES][256];
    const c10::Device device = tensor.device();
    std::atomic<Answer> &answer = answers[static_cast<int>(device.type())][static_cast<std::uint8_t>(device.index())];
    if (answer == unknown) {
        const pybind11::gil_scoped_acquire python;
        answer = pybind11::module_::import("pccl._tensors").attr("is_accessible")(tensor).cast<bool>() ? yes : no;
    }
    return answer == yes;
}

std::int64_t pccl_torch::meet(const Formation &formation, const std::vector<std::string> &in_use, const Join &join) {
    const py::gil_scoped_acquire python;
    const auto &[store, rank, size, ranks, timeout, hopeless, master, reconfigures] = formation;
    const py::cpp_function is_hopeless([&formation] { return formation.hopeless && formation.hopeless(); });
    const py::object meeting =
        py::module_::import("pccl.torch._backend._meeting").attr("Meeting")(store, rank, size, ranks, timeout, is_hopeless);
    const py::cpp_function without_gil(join, py::call_guard<py::gil_scoped_release>());
    return meeting.attr("hold")(master, reconfigures, in_use, without_gil).cast<std::int64_t>();
}

namespace {

Quantization quantization_of(const py::object &given) {
    const auto [type, algorithm, block, scale, least] = py::module_::import("pccl.torch._backend._quantization")
                                                            .attr("fields_of")(given)
                                                            .cast<std::tuple<int, int, std::uint32_t, int, std::size_t>>();
    return {{static_cast<pcclDataType_t>(type), static_cast<pcclQuantizationAlgorithm_t>(algorithm)},
            block,
            static_cast<pcclQuantizationScale_t>(scale),
            least};
}

py::object options_of(const Quantization &set) {
    if (set.format.algorithm == pcclQuantNone) return py::none();
    return py::module_::import("pccl").attr("QuantizationOptions")(int{set.format.quantized_datatype}, int{set.format.algorithm},
                                                                   set.block, int{set.scale});
}

}  // namespace

PYBIND11_MODULE(PCCL_TORCH_MODULE, module) {
    py::module_::import("torch._C._distributed_c10d");  // the base classes
    const auto without_gil = py::call_guard<py::gil_scoped_release>();
    py::class_<Group, std::shared_ptr<Group>>(module, "Membership", "This process leaves a group when nobody holds this.")
        .def("survivors", &Group::survivors, "The ranks that have not been lost.", without_gil)
        .def(
            "has_loss", [](const Group &group) { return pcclHasLostRank(group.comm()); },
            "True if the master or a rank was lost. A rank that has left in order is not lost.", without_gil)
        .def("why_cut_off", &Group::why_cut_off, "The reason why this process has no master any more, or \"\".", without_gil)
        .def("cut_off_reason", &Group::cut_off_reason, "As `why_cut_off`, as a reason code.", without_gil)
        .def_readwrite("name", &Group::name, "All members have this name, and no other group has it.")
        .def_property_readonly("predecessors", &Group::predecessors, "The number of earlier groups with the same keys.")
        .def_property_readonly("first_failure", &Group::first_failure, "The first collective that the group's end made fail.")
        .def("handle_of", &Group::handle_of, py::arg("rank"), "The handle of the process with this rank.");
    py::class_<GroupOptions, c10d::Backend::Options, c10::intrusive_ptr<GroupOptions>>(
        module, "ProcessGroupOptions",
        "Settings of a process group: pass them as `pg_options`.\n\n"
        "master: the join string of a running master that serves this process group alone. \"\": the job's master serves it.\n"
        "quantization: `pccl.QuantizationOptions` for large sums and averages of floats. None: they are exact.")
        .def(py::init([](const std::string &master, std::chrono::milliseconds timeout, const py::object &quantization) {
                 auto options = c10::make_intrusive<GroupOptions>(timeout);
                 options->master = master;
                 options->quantization = quantization_of(quantization);
                 return options;
             }),
             py::arg("master") = "", py::arg("timeout") = kBackendDefaultTimeout, py::kw_only(),
             py::arg("quantization") = py::none())
        .def_property(
            "quantization", [](const GroupOptions &options) { return options_of(options.quantization); },
            [](GroupOptions &options, const py::object &given) { options.quantization = quantization_of(given); })
        .def("__copy__", [](const GroupOptions &options) { return c10::make_intrusive<GroupOptions>(options); })
        .def("__deepcopy__",
             [](const GroupOptions &options, const py::dict &) { return c10::make_intrusive<GroupOptions>(options); })
        .def_readwrite("_ranks", &GroupOptions::ranks)
        .def_readwrite("_reconfigures", &GroupOptions::reconfigures)
        .def_readwrite("master", &GroupOptions::master)
        .def_readwrite("deferred", &GroupOptions::deferred, "The group is formed by reconfigure(), not at once.")
        .def(
            "give_up_when", [](GroupOptions &options, std::function<bool()> hopeless) { options.hopeless = std::move(hopeless); },
            py::arg("hopeless"), "The next group stops waiting for its members when this function returns True.");
    py::class_<Backend, c10d::Backend, c10::intrusive_ptr<Backend>>(module, "ProcessGroupPCCL",
                                                                    "The backend of a process group that was made with \"pccl\".")
        .def(py::init<const c10::intrusive_ptr<c10d::Store> &, int, int, c10::intrusive_ptr<GroupOptions>>(), py::arg("store"),
             py::arg("rank"), py::arg("size"), py::arg("options"), without_gil)
        .def("survivors", &Backend::survivors, "The ranks that have not been lost.", without_gil)
        .def_property_readonly("options", &Backend::options)
        .def("membership", &Backend::group)
        .def(
            "perform_nocolor_split", [](const Backend &, const py::object &) {}, py::arg("device"),
            "PyTorch calls this at the ranks outside of a new group. They have no part in its formation.")
        .def("handle", &Backend::handle, "Names this process in pccl.torch.reconfigure().");
    module.def("shut_down_all", &shut_down_all, without_gil);
}
