// See connection.h.
#include "peer/link/connection.h"

#include <utility>

#include "system/local_socket.h"
#include "system/tcp_tuning.h"

namespace pccl::peer {
namespace {

/// The time for a small message between two processes and its answer, when both are awake.
constexpr Duration kLocalRoundTrip = std::chrono::microseconds(10);

}  // namespace

Connection Connection::over_tcp(asio::ip::tcp::socket socket, Stream stream, Duration round_trip) {
    asio::error_code none, failed;
    const auto there = socket.remote_endpoint(none);
    const auto here = socket.local_endpoint(failed);
    const bool inside = !none && !failed && here.address() == there.address();
    if (inside) tune_inside_machine(socket.native_handle());
    std::string remote = none ? "" : there.address().to_string() + ":" + std::to_string(there.port());
    return {std::move(socket), std::move(stream), round_trip, std::move(remote), inside};
}

std::optional<Connection> Connection::through_memory(asio::io_context &io, Fd fd, bool dialled) {
    const int number = fd.get();
    const std::shared_ptr<MemoryStream> memory = dialled ? MemoryStream::offer(number) : MemoryStream::accept(number);
    if (!memory) return std::nullopt;
    Socket socket(io);
    asio::error_code failed;
    socket.assign(asio::generic::stream_protocol(AF_UNIX, 0), number, failed);
    if (failed) return std::nullopt;
    fd.release();
    const auto other = process_of_same_user(number);
    return Connection{
        std::move(socket), Stream(number, memory, memory), kLocalRoundTrip, "process " + std::to_string(other.value_or(0)), true,
        memory.get()};
}

}  // namespace pccl::peer
