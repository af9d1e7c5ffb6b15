// The calls of an operator on a run whose master is elsewhere. They join nothing.
#include <pccl/master.h>

#include <cstring>

#include "api/arguments.h"
#include "api/security.h"
#include "api/state.h"
#include "api/structures.h"
#include "peer/control/master_request.h"

using namespace pccl;
using namespace pccl::api;

namespace {

Result<std::string> ask(const pcclCommConfig_t *config, const wire::ToMaster &message) {
    pcclCommConfig_t whole;
    set_fresh(whole);
    if (config) {
        if (const auto status = complete(*config, whole); !status) return status.error();
    }
    const auto target = target_of(whole);
    if (!target) return target.error();
    const Duration timeout =
        whole.connect_timeout_ms != 0 ? std::chrono::milliseconds(whole.connect_timeout_ms) : peer::Options{}.connect_timeout;
    return peer::ask_master(target->masters, target->security, message, timeout);
}

}  // namespace

pcclResult_t pcclReadStatus(const pcclCommConfig_t *config, pcclStatusPart_t part, uint64_t after,
                            void (*receive)(const char *text, size_t length, void *context), void *context) {
    return guarded([&] {
        if (!receive) return fail(invalid("receive is NULL"));
        if (const auto status = check_status_part(part); !status) return fail(status.error());
        const auto text = ask(config, wire::StatusRequest{static_cast<wire::StatusPart>(part), after});
        if (!text) return fail(text.error());
        receive(text->data(), text->size(), context);
        return pcclSuccess;
    });
}

pcclResult_t pcclReportEvent(const pcclCommConfig_t *config, const char *text) {
    return guarded([&] {
        const std::size_t length = text ? std::strlen(text) : 0;
        if (length == 0) return fail(invalid("text is NULL or empty"));
        if (length > wire::kMaxText)
            return fail(invalid("text has " + std::to_string(length) + " bytes. Use at most " + std::to_string(wire::kMaxText)));
        const auto answer = ask(config, wire::Remark{text});
        return answer ? pcclSuccess : fail(answer.error());
    });
}

pcclResult_t pcclCommandRun(const pcclCommConfig_t *config, pcclRunAction_t action, uint64_t value) {
    return guarded([&] {
        if (const auto status = check_action(action); !status) return fail(status.error());
        const auto answer = ask(config, wire::RunCommand{static_cast<wire::RunAction>(action), value});
        return answer ? pcclSuccess : fail(answer.error());
    });
}
