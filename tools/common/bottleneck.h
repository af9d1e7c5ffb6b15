// Finds what limits this process while it transfers data: the processor, the socket buffers or the path. It reads the kernel's
// accounts of the process's threads and TCP connections.
#pragma once

#include <chrono>
#include <cstdint>
#include <map>
#include <string>

namespace pccl::tools {

/// A limit with a higher number at one peer explains a lower one at the others.
enum class Limit : std::uint8_t { path, buffers, processor };

const char *name_of(Limit limit);
/// What the user can do about it.
const char *remedy_for(Limit limit);

/// Shares of the time that has passed.
struct Load {
    double busiest_thread = 0;  ///< on a core
    double waiting_thread = 0;  ///< the most that a thread was on a core or waited for one
    double cores = 0;           ///< of the process's cores, its threads used or waited for these
    /// Means over the connections that sent data, weighted by their bytes. `held` is the part of `sending` in which a full send
    /// buffer or the receiver's window was the limit.
    double sending = 0, held = 0;
    bool has_connections = false;
    bool short_path = false;  ///< the library waits for data without sleeping, so that its thread looks busy

    Limit limit() const;
};

/// Measures from its construction on.
class LoadMeter {
public:
    Load read() const;

private:
    struct Thread {
        double ran_s = 0, waited_s = 0;
    };
    struct Socket {
        double bytes = 0, sending_s = 0, held_s = 0, least_round_trip_s = 0;
    };
    static std::map<std::string, Thread> threads_now();
    static std::map<std::string, Socket> sockets_now();

    std::map<std::string, Thread> threads_ = threads_now();
    std::map<std::string, Socket> sockets_ = sockets_now();
    std::chrono::steady_clock::time_point began_ = std::chrono::steady_clock::now();
};

}  // namespace pccl::tools
