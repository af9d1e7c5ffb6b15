// TCP without Linux's reports, pacing and choice of congestion control. Lanes then use heartbeats and their own measurements.
#include "system/native.h"
#include "system/port_holder.h"
#include "system/sockets.h"
#include "system/tcp_health.h"
#include "system/tcp_tuning.h"

namespace pccl {

bool reports_tcp_health() { return false; }
std::optional<TcpHealth> tcp_health(int /*socket*/) { return std::nullopt; }
std::uint64_t unacknowledged_bytes(int /*socket*/) { return 0; }
bool follows_rate(int /*socket*/) { return false; }
std::string port_holder(std::uint16_t /*port*/) { return ""; }

Status check_congestion_control(const std::string &name) {
    return Error{pcclInvalidArgument,
                 "congestion control '" + name + "' cannot be chosen on this system. Leave the setting empty"};
}

Duration tune_connected(int socket, const std::string & /*congestion_control*/, Duration least) {
    sys::send_without_delay(socket);
    return least;
}

void limit_segments([[maybe_unused]] int socket, [[maybe_unused]] int bytes) {
#ifdef TCP_MAXSEG
    sys::set_option(socket, IPPROTO_TCP, TCP_MAXSEG, bytes);
#endif
}

void tune_before_connecting(int /*socket*/, const std::string & /*congestion_control*/) {}
void tune_inside_machine(int /*socket*/) {}
void limit_unsent(int /*socket*/) {}

void limit_rate(int /*socket*/, std::uint64_t /*bytes_per_s*/) {}
void give_up_after(int /*socket*/, Duration /*limit*/) {}

}  // namespace pccl
