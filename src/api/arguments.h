// Checks of arguments that the functions of the C interface share.
#pragma once

#include <string>

#include <pccl/master.h>
#include <pccl/pccl.h>

#include "base/arguments.h"
#include "op/element.h"

namespace pccl::api {

using pccl::invalid;

template <class E> int number(const E &value) { return raw_number(value); }
template <class E> bool within(const E &value, int count) { return is_within(value, count); }

inline bool is_operand_type(const pcclDataType_t &type) {
    return within(type, op::kTypes) && op::is_operand(static_cast<op::Type>(type));
}

inline Status check_status_part(const pcclStatusPart_t &part) {
    if (within(part, pcclStatusMetrics + 1)) return {};
    return invalid("part is " + std::to_string(number(part)) + ", which is unknown. Use a value of pcclStatusPart_t");
}

inline Status check_action(const pcclRunAction_t &action) {
    if (within(action, pcclActionLetIn + 1)) return {};
    return invalid("action is " + std::to_string(number(action)) + ", which is unknown. Use a value of pcclRunAction_t");
}

}  // namespace pccl::api
