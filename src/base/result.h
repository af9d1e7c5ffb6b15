// Errors are values: failures of the outside world (peers, network, arguments) are returned as an Error.
#pragma once

#include <cstdint>
#include <optional>
#include <string>
#include <utility>
#include <variant>

#include <pccl/status.h>

namespace pccl {

/// Distinguishes failures with one status code, for a layer that acts on the difference. The values are private: they are not
/// sent to other peers or stored. bindings/python/pccl/_errors.py repeats them.
enum class ErrorReason : std::uint8_t {
    none,
    removed,                 ///< the master has removed this peer, or can have done so during an outage
    run_finished,            ///< a joining peer has found its run finished or paused
    checkpoint_not_written,  ///< another folder may work
    frozen_differs,          ///< the run has refused this peer because of a frozen parameter
    buffer_differs,          ///< the run has refused this peer because of a buffer
    too_slow,                ///< a joining peer cannot catch up, and its link is far slower than the members'
    behind_directory,        ///< a joining peer would lead the run, and its checkpoint directory has a further state
};

/// A status code with a text for people. `code` is never pcclSuccess inside a failed Result.
struct [[nodiscard]] Error {
    pcclResult_t code = pcclInternalError;
    std::string what;
    ErrorReason reason = ErrorReason::none;
};

/// A value or an Error.
template <class T> class [[nodiscard]] Result {
public:
    Result(T value) : state_(std::in_place_index<0>, std::move(value)) {}
    Result(Error error) : state_(std::in_place_index<1>, std::move(error)) {}

    explicit operator bool() const { return state_.index() == 0; }
    T &value() { return std::get<0>(state_); }
    const T &value() const { return std::get<0>(state_); }
    T &operator*() { return value(); }
    const T &operator*() const { return value(); }
    T *operator->() { return &value(); }
    const T *operator->() const { return &value(); }
    const Error &error() const { return std::get<1>(state_); }

private:
    std::variant<T, Error> state_;
};

/// Success or an Error, for calls without a value.
class [[nodiscard]] Status {
public:
    Status() = default;
    Status(Error error) : error_(std::move(error)) {}

    explicit operator bool() const { return !error_; }
    const Error &error() const { return *error_; }
    pcclResult_t code() const { return error_ ? error_->code : pcclSuccess; }
    /// The text of the error; "" after success.
    std::string what() const { return error_ ? error_->what : std::string(); }

private:
    std::optional<Error> error_;
};

}  // namespace pccl

/// Returns the error from the calling function if `expression`, a Status or a Result, has one.
#define PCCL_TRY(expression)                                                                                                     \
    do {                                                                                                                         \
        if (const auto &tried_ = (expression); !tried_) return tried_.error();                                                   \
    } while (false)
