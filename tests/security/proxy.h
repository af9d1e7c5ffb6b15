// A man in the middle: a TCP proxy between two ends of TLS connections. It can record all bytes, and it changes one record
// when the test asks for it.
//
// Each direction of a connection has a thread. Records are recognized by their headers; connections without TLS pass unchanged.
#pragma once

#include <atomic>
#include <cstdint>
#include <list>
#include <mutex>
#include <string>
#include <thread>

namespace pccl::itest {

enum class Tamper {
    none,
    alter,     ///< flips one bit
    drop,      ///< does not deliver it
    repeat,    ///< delivers it twice
    reorder,   ///< delivers the next record before it
    truncate,  ///< delivers half of it and ends the connection
    strip,     ///< delivers plain text in its place
};

enum class Way { either, to_target, to_dialler };

class Proxy {
public:
    /// Forwards connections to 127.0.0.1:`target`. `records`: keeps all bytes for recorded().
    explicit Proxy(std::uint16_t target, bool records = false);
    ~Proxy();
    Proxy(const Proxy &) = delete;
    Proxy &operator=(const Proxy &) = delete;

    std::string address() const { return "127.0.0.1:" + std::to_string(port_); }

    /// Applies to one record of data with at least that many bytes, of a connection that has exchanged records for a while.
    /// `after_bytes`: the direction must have carried that many bytes before the record.
    void tamper(Tamper how, Way way = Way::either, std::size_t least_bytes = 0, std::size_t after_bytes = 0) {
        way_ = way;
        least_bytes_ = least_bytes;
        after_bytes_ = after_bytes;
        tamper_ = how;
    }
    /// From now on, answers the first bytes of each new connection in plain text, and does not pass on the target's answer.
    void strip_handshakes(bool strip) { strips_ = strip; }
    /// Whether the last tamper() has been applied.
    bool tampered() const { return tamper_ == Tamper::none; }
    int stripped() const { return stripped_; }
    /// Ends all connections.
    void cut();

    /// All bytes of all connections so far, direction by direction.
    std::string recorded();

private:
    struct Connection {
        int ends[2] = {-1, -1};
        std::string bytes[2];  ///< guarded by mutex_
        std::jthread pumps[2];
    };
    class Pump;

    void accept();

    const std::uint16_t target_;
    const bool keeps_bytes_;
    int listener_ = -1;
    std::uint16_t port_ = 0;
    std::atomic<Tamper> tamper_{Tamper::none};
    std::atomic<Way> way_{Way::either};
    std::atomic<std::size_t> least_bytes_{0};
    std::atomic<std::size_t> after_bytes_{0};
    std::atomic<bool> strips_{false}, stops_{false};
    std::atomic<int> stripped_{0};
    std::mutex mutex_;
    std::list<Connection> connections_;
    std::jthread acceptor_;
};

}  // namespace pccl::itest
