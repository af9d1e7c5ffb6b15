// See base/boundary.h.
#include "base/boundary.h"

#include "base/clean_text.h"

namespace pccl {
namespace {

thread_local ErrorReason last_reason = ErrorReason::none;

std::string &last_text() {
    thread_local std::string text;
    return text;
}

}  // namespace

const char *last_error() noexcept { return last_text().c_str(); }
ErrorReason last_error_reason() noexcept { return last_reason; }

pcclResult_t fail(pcclResult_t code, std::string why, ErrorReason reason) noexcept {
    try {
        why = printable(std::move(why));
    } catch (const std::bad_alloc &) {
        why = "out of memory";
    }
    last_text() = std::move(why);
    last_reason = reason;
    return code;
}

}  // namespace pccl
