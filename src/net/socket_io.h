// One system call on a non-blocking stream socket, with its outcome as a value. Any thread.
#pragma once

#include <cerrno>
#include <cstddef>
#include <span>

#include "net/stream_layer.h"
#include "system/sockets.h"

namespace pccl {

/// `moved` is the result of the system call that has just returned.
inline StreamResult socket_outcome(std::ptrdiff_t moved) {
    if (moved >= 0) return {StreamResult::State::done, static_cast<std::size_t>(moved), 0};
    const bool blocked = errno == EAGAIN || errno == EWOULDBLOCK;
    return {blocked ? StreamResult::State::would_block : StreamResult::State::failed, 0, blocked ? 0 : errno};
}

inline StreamResult read_socket(int socket, std::span<const iovec> parts) {
    const auto got = sys::receive(socket, parts);
    return got == 0 ? StreamResult{StreamResult::State::closed, 0, 0} : socket_outcome(got);
}

inline StreamResult write_socket(int socket, std::span<const iovec> parts) { return socket_outcome(sys::send(socket, parts)); }

}  // namespace pccl
