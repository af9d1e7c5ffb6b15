// The boundary between C callers and C++: exceptions and errors become a status code and this thread's last error.
//
// Guarantee: no exception crosses the C boundary. Any thread.
#pragma once

#include <exception>
#include <new>
#include <string>
#include <utility>

#include <pccl/status.h>

#include "base/no_memory.h"
#include "base/result.h"

namespace pccl {

/// The text of this thread's last failure; "" if there was none.
const char *last_error() noexcept;
ErrorReason last_error_reason() noexcept;

/// Sets this thread's last error and returns `code`. The text is kept until the thread's next failure.
pcclResult_t fail(pcclResult_t code, std::string why, ErrorReason reason = ErrorReason::none) noexcept;
inline pcclResult_t fail(Error error) noexcept { return fail(error.code, std::move(error.what), error.reason); }

/// The status code of the result of a C function's body. If the result is an error, its text becomes the last error.
inline pcclResult_t report(pcclResult_t code) noexcept { return code; }
inline pcclResult_t report(const Status &status) { return status ? pcclSuccess : fail(status.error()); }

/// Runs the body of a C function, which returns a pcclResult_t or a Status. An exception becomes pcclInternalError.
template <class Body> pcclResult_t guarded(Body &&body) noexcept {
    try {
        return report(std::forward<Body>(body)());
    } catch (const std::bad_alloc &error) {
        try {
            return fail(pcclInternalError, words_of(error));
        } catch (...) {
            return fail(pcclInternalError, "out of memory");  // short enough to need no allocation
        }
    } catch (const std::exception &error) {
        try {
            return fail(pcclInternalError, error.what());
        } catch (...) {
            return fail(pcclInternalError, "out of memory");
        }
    } catch (...) {
        return fail(pcclInternalError, "unknown error");
    }
}

}  // namespace pccl
