// The extension module pccl._pccl: the library's calls, as the Python part of the package needs them.
// tools/dev/binding_stub.py generates its stub, _pccl.pyi.
#include <pccl/exchange.h>
#include <pccl/extend.h>
#include <pccl/train.h>

#include <nanobind/stl/string.h>

#include "communicator.h"
#include "device/check/first_use.h"
#include "log.h"
#include "master.h"
#include "peer/trace/leave_signal.h"
#include "runtime.h"
#include "system/process.h"
#include "tls/keys.h"
#include "train/settings/method_table.h"
#include "trainer.h"
#include "view.h"

namespace pccl_python {

namespace {

template <class T> T value_of(const pccl::Result<T> &result) {
    if (!result) throw nb::value_error(result.error().what.c_str());
    return *result;
}

/// A key for one exchange of a secret over a channel that others can read.
void bind_key(nb::module_ &module) {
    using pccl::tls::PrivateKey;
    const auto bytes_of = [](const pccl::tls::Der &der) { return nb::bytes(der.data(), der.size()); };
    nb::class_<PrivateKey>(module, "Key")
        .def(nb::new_([] { return value_of(PrivateKey::generate()); }))
        .def_prop_ro("public", [=](const PrivateKey &key) { return bytes_of(key.public_key()); })
        .def("secret_with", [=](const PrivateKey &key, const nb::bytes &other) {
            return bytes_of(value_of(key.secret_with({static_cast<const std::byte *>(other.data()), other.size()})));
        });
}

/// See pcclSetDeviceMemoryHook.
void empty_cache_of_pytorch(void *) {
    const nb::gil_scoped_acquire with_gil;
    try {
        const nb::object torch = nb::module_::import_("sys").attr("modules").attr("get")("torch");
        if (!torch.is_none()) torch.attr("cuda").attr("empty_cache")();
    } catch (nb::python_error &error) {
        error.discard_as_unraisable("torch.cuda.empty_cache");
    }
}

/// The values of the enumerations in the C headers. Those of the package must be equal.
nb::dict constants() {
    nb::dict all;
#define PCCL_PYTHON_STATUS(name, value, phrase) all[#name] = static_cast<int>(name);
    PCCL_STATUS_TABLE(PCCL_PYTHON_STATUS)
#undef PCCL_PYTHON_STATUS
#define PCCL_PYTHON_VALUE(name) all[#name] = static_cast<int>(name)
    PCCL_PYTHON_VALUE(pcclUint8);
    PCCL_PYTHON_VALUE(pcclInt8);
    PCCL_PYTHON_VALUE(pcclInt16);
    PCCL_PYTHON_VALUE(pcclUint16);
    PCCL_PYTHON_VALUE(pcclUint32);
    PCCL_PYTHON_VALUE(pcclInt32);
    PCCL_PYTHON_VALUE(pcclUint64);
    PCCL_PYTHON_VALUE(pcclInt64);
    PCCL_PYTHON_VALUE(pcclFloat16);
    PCCL_PYTHON_VALUE(pcclBFloat16);
    PCCL_PYTHON_VALUE(pcclFloat);
    PCCL_PYTHON_VALUE(pcclDouble);
    PCCL_PYTHON_VALUE(pcclInt4);
    PCCL_PYTHON_VALUE(pcclUint4);
    PCCL_PYTHON_VALUE(pcclUint2);
    PCCL_PYTHON_VALUE(pcclBool);
    PCCL_PYTHON_VALUE(pcclComplex64);
    PCCL_PYTHON_VALUE(pcclComplex128);
    PCCL_PYTHON_VALUE(pcclFloat8E4M3);
    PCCL_PYTHON_VALUE(pcclFloat8E5M2);
    PCCL_PYTHON_VALUE(pcclDeviceCpu);
    PCCL_PYTHON_VALUE(pcclDeviceCuda);
    PCCL_PYTHON_VALUE(pcclSum);
    PCCL_PYTHON_VALUE(pcclAvg);
    PCCL_PYTHON_VALUE(pcclProd);
    PCCL_PYTHON_VALUE(pcclMax);
    PCCL_PYTHON_VALUE(pcclMin);
    PCCL_PYTHON_VALUE(pcclBitAnd);
    PCCL_PYTHON_VALUE(pcclBitOr);
    PCCL_PYTHON_VALUE(pcclBitXor);
    PCCL_PYTHON_VALUE(PCCL_ATTRIBUTE_GLOBAL_WORLD_SIZE);
    PCCL_PYTHON_VALUE(PCCL_ATTRIBUTE_PEER_GROUP_WORLD_SIZE);
    PCCL_PYTHON_VALUE(PCCL_ATTRIBUTE_NUM_DISTINCT_PEER_GROUPS);
    PCCL_PYTHON_VALUE(PCCL_ATTRIBUTE_LARGEST_PEER_GROUP_WORLD_SIZE);
    PCCL_PYTHON_VALUE(PCCL_SHARED_STATE_SYNC_STRATEGY_ENFORCE_POPULAR);
    PCCL_PYTHON_VALUE(PCCL_SHARED_STATE_SYNC_STRATEGY_RECEIVE_ONLY);
    PCCL_PYTHON_VALUE(PCCL_SHARED_STATE_SYNC_STRATEGY_SEND_ONLY);
    PCCL_PYTHON_VALUE(pcclDistributionNone);
    PCCL_PYTHON_VALUE(pcclDistributionNormal);
    PCCL_PYTHON_VALUE(pcclDistributionUniform);
    PCCL_PYTHON_VALUE(pcclQuantNone);
    PCCL_PYTHON_VALUE(pcclQuantMinMax);
    PCCL_PYTHON_VALUE(pcclQuantZeroPointScale);
    PCCL_PYTHON_VALUE(pcclQuantBlockScale);
    PCCL_PYTHON_VALUE(pcclScaleFloat);
    PCCL_PYTHON_VALUE(pcclScalePowerOfTwo);
    PCCL_PYTHON_VALUE(pcclAlgorithmAuto);
    PCCL_PYTHON_VALUE(pcclAlgorithmRing);
    PCCL_PYTHON_VALUE(pcclAlgorithmDirect);
    PCCL_PYTHON_VALUE(pcclAlgorithmOneHop);
    PCCL_PYTHON_VALUE(pcclAlgorithmHierarchical);
    PCCL_PYTHON_VALUE(pcclAlgorithmTree);
    PCCL_PYTHON_VALUE(pcclLossPolicyRetry);
    PCCL_PYTHON_VALUE(pcclLossPolicyRepair);
    PCCL_PYTHON_VALUE(pcclReduceOnAuto);
    PCCL_PYTHON_VALUE(pcclReduceOnHost);
    PCCL_PYTHON_VALUE(pcclReduceOnDevice);
    PCCL_PYTHON_VALUE(pcclLocalLinksAuto);
    PCCL_PYTHON_VALUE(pcclLocalLinksTcp);
    PCCL_PYTHON_VALUE(pcclStatusRun);
    PCCL_PYTHON_VALUE(pcclStatusEvents);
    PCCL_PYTHON_VALUE(pcclStatusSamples);
    PCCL_PYTHON_VALUE(pcclStatusMetrics);
    PCCL_PYTHON_VALUE(pcclActionDrain);
    PCCL_PYTHON_VALUE(pcclActionRemove);
    PCCL_PYTHON_VALUE(pcclActionAdmit);
    PCCL_PYTHON_VALUE(pcclActionStragglerLimit);
    PCCL_PYTHON_VALUE(pcclActionWriteTraces);
    PCCL_PYTHON_VALUE(pcclActionEndWait);
    PCCL_PYTHON_VALUE(pcclActionForget);
    PCCL_PYTHON_VALUE(pcclActionSave);
    PCCL_PYTHON_VALUE(pcclActionPause);
    PCCL_PYTHON_VALUE(pcclActionFinish);
    PCCL_PYTHON_VALUE(pcclActionKeepOut);
    PCCL_PYTHON_VALUE(pcclActionLetIn);
    PCCL_PYTHON_VALUE(pcclCompressionAuto);
    PCCL_PYTHON_VALUE(pcclCompressionOff);
    PCCL_PYTHON_VALUE(pcclCompressionOn);
    PCCL_PYTHON_VALUE(pcclGraphNone);
    PCCL_PYTHON_VALUE(pcclGraphRing);
    PCCL_PYTHON_VALUE(pcclGraphRandomRegular);
    PCCL_PYTHON_VALUE(pcclGraphExponential);
    PCCL_PYTHON_VALUE(pcclGraphBarabasiAlbert);
    for (const pccl::train::MethodTraits &row : pccl::train::all_methods())
        all[row.symbol] = static_cast<int>(row.method);
    PCCL_PYTHON_VALUE(pcclSparseFloat);
    PCCL_PYTHON_VALUE(pcclSparseFloat16);
    PCCL_PYTHON_VALUE(pcclSparse4Bits);
    PCCL_PYTHON_VALUE(pcclSparse2Bits);
    PCCL_PYTHON_VALUE(pcclSparseSum);
    PCCL_PYTHON_VALUE(pcclSparseMeanOfAll);
    PCCL_PYTHON_VALUE(pcclSparseMeanOfSenders);
    PCCL_PYTHON_VALUE(pcclMeanOfAll);
    PCCL_PYTHON_VALUE(pcclMeanOfSenders);
    PCCL_PYTHON_VALUE(pcclOuterSgd);
    PCCL_PYTHON_VALUE(pcclOuterHeavyBall);
    PCCL_PYTHON_VALUE(pcclOuterNesterov);
    PCCL_PYTHON_VALUE(pcclOuterAuto);
    PCCL_PYTHON_VALUE(pcclNewcomersDrain);
    PCCL_PYTHON_VALUE(pcclNewcomersSharePending);
    PCCL_PYTHON_VALUE(pcclNewcomersResync);
    PCCL_PYTHON_VALUE(pcclFragmentsStrided);
    PCCL_PYTHON_VALUE(pcclFragmentsSequential);
    PCCL_PYTHON_VALUE(pcclFragmentsEven);
    PCCL_PYTHON_VALUE(pcclPenaltyNone);
    PCCL_PYTHON_VALUE(pcclPenaltyConstant);
    PCCL_PYTHON_VALUE(pcclPenaltyGapAware);
    PCCL_PYTHON_VALUE(pcclPartnersAll);
    PCCL_PYTHON_VALUE(pcclPartnersOne);
    PCCL_PYTHON_VALUE(pcclPartnersNext);
    PCCL_PYTHON_VALUE(pcclMergeAvailable);
    PCCL_PYTHON_VALUE(pcclMergeAfterAll);
    PCCL_PYTHON_VALUE(pcclMergeSynchronous);
    PCCL_PYTHON_VALUE(pcclVarianceOfReceived);
    PCCL_PYTHON_VALUE(pcclVarianceOfOwn);
    PCCL_PYTHON_VALUE(pcclVarianceWeighted);
    PCCL_PYTHON_VALUE(pcclVarianceNone);
    PCCL_PYTHON_VALUE(pcclNonFiniteLeaveOut);
    PCCL_PYTHON_VALUE(pcclNonFiniteFail);
#undef PCCL_PYTHON_VALUE
    return all;
}

/// Version 1 has a module of the same name. If both distributions are installed into one folder, the __init__.py of version 1
/// imports this extension and finds none of the names that it expects.
void refuse_package_of_version_1() {
    const nb::dict modules = nb::module_::import_("sys").attr("modules");
    if (!modules.contains("pccl") || nb::hasattr(modules["pccl"], "_pccl_2")) return;
    throw nb::import_error("cannot import pccl: its __init__.py belongs to PCCL version 1 (distribution pypccl), which was "
                           "installed over this package. Run `pip uninstall pypccl pccl`, then install pccl again.");
}

}  // namespace

NB_MODULE(_pccl, module) {
    refuse_package_of_version_1();
    nb::set_leak_warnings(false);  // objects that exist at the end of the interpreter are freed by end_all()
    check(pcclInit(), "pcclInit");
    watch_process();
    pcclSetDeviceMemoryHook(&empty_cache_of_pytorch, nullptr);
    bind_view(module);
    bind_communicator(module);
    bind_master(module);
    bind_trainer(module);
    bind_log(module);
    bind_key(module);
    module.def("constants", &constants);
    module.def("watch_leave_signal", &pccl::peer::watch_leave_signal, nb::arg("leave_file"));
    module.def("note_leave_signal", &pccl::peer::note_leave_signal);
    module.def("accept_termination_only_from", &pccl::sys::accept_termination_only_from);
    module.def("cuda_problem", [] {  // "": CUDA devices can be used
        std::string why;
        return pccl::device::driver(&why) ? std::string() : why;
    });
    module.def(
        "gpu_problem",  // "": the GPU with this address can be used
        [](std::uintptr_t address) {
            const auto place = pccl::device::place_of(reinterpret_cast<const void *>(address));
            return place.host() ? std::string() : pccl::device::usable(place.device).what();
        },
        nb::call_guard<nb::gil_scoped_release>());
    module.def("version", [] {
        int version = 0;
        check(pcclGetVersion(&version), "pcclGetVersion");
        return version;
    });
}

}  // namespace pccl_python
