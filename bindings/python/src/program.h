// Calls from the library into a program's Python code, during a blocking call that has released the GIL.
#pragma once

#include <exception>
#include <string>

#include "base/result.h"
#include "runtime.h"

namespace pccl_python {

/// Runs `call` with the GIL. An exception becomes a failure.
template <class F> pccl::Status call_program(F call) {
    const WithoutWaitHook without_hook;
    const nb::gil_scoped_acquire lock;
    const nb::error_scope aside;  // a signal handler may have raised an exception already
    try {
        call();
    } catch (const std::exception &error) {
        return pccl::Error{pcclInvalidUsage, error.what()};
    }
    return {};
}

/// The bytes that `function` returns; none if it fails.
inline std::string record_of(const nb::object &function) {
    std::string record;
    (void)call_program([&] {
        const auto bytes = nb::cast<nb::bytes>(function());
        record.assign(bytes.c_str(), bytes.size());
    });
    return record;
}

}  // namespace pccl_python
