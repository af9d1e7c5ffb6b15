// See proxy.h.
#include "proxy.h"

#include <optional>
#include <stdexcept>
#include <string_view>
#include <utility>

#include <netinet/in.h>
#include <netinet/tcp.h>
#include <sys/socket.h>
#include <unistd.h>

namespace pccl::itest {
namespace {

constexpr std::size_t kHeader = 5;
constexpr char kData = 23;  ///< the type of records after the first messages of a handshake
/// The records of one direction before one is changed: the handshake is over by then.
constexpr int kFirstTampered = 12;
constexpr const char *kPlain = "HTTP/1.1 200 OK\r\n\r\n";

sockaddr_in loopback(std::uint16_t port) {
    sockaddr_in address{};
    address.sin_family = AF_INET;
    address.sin_port = htons(port);
    address.sin_addr.s_addr = htonl(INADDR_LOOPBACK);
    return address;
}

int make_socket() {
    const int fd = ::socket(AF_INET, SOCK_STREAM | SOCK_CLOEXEC, 0);
    const int on = 1;
    ::setsockopt(fd, IPPROTO_TCP, TCP_NODELAY, &on, sizeof on);
    return fd;
}

bool send_all(int fd, std::string_view bytes) {
    while (!bytes.empty()) {
        const ssize_t sent = ::send(fd, bytes.data(), bytes.size(), MSG_NOSIGNAL);
        if (sent <= 0) return false;
        bytes.remove_prefix(static_cast<std::size_t>(sent));
    }
    return true;
}

}  // namespace

/// One direction of a connection.
class Proxy::Pump {
public:
    /// `direction`: 0 from the dialling end, 1 to it.
    Pump(Proxy &proxy, Connection &connection, int direction)
        : proxy_(proxy), connection_(connection), direction_(direction), from_(connection.ends[direction]),
          to_(connection.ends[1 - direction]) {}

    void run() {
        char buffer[65536];
        for (ssize_t got; (got = ::recv(from_, buffer, sizeof buffer, 0)) > 0;) {
            const std::string_view bytes(buffer, static_cast<std::size_t>(got));
            if (proxy_.keeps_bytes_) {
                const std::scoped_lock lock(proxy_.mutex_);
                connection_.bytes[direction_] += bytes;
            }
            if (!pass(bytes)) break;
        }
        ::shutdown(from_, SHUT_RDWR);
        ::shutdown(to_, SHUT_RDWR);
    }

private:
    bool pass(std::string_view bytes) {
        if (!uses_tls_) uses_tls_ = bytes[0] >= 20 && bytes[0] <= kData;
        if (!*uses_tls_) return send_all(to_, bytes);
        if (direction_ == 1 && records_ == 0 && proxy_.strips_) {
            ++proxy_.stripped_;
            send_all(to_, kPlain);
            return false;
        }
        pending_ += bytes;
        while (pending_.size() >= kHeader) {
            const auto length = [this](std::size_t at) {
                return static_cast<std::size_t>(static_cast<unsigned char>(pending_[at]));
            };
            const std::size_t size = kHeader + (length(3) << 8 | length(4));
            if (pending_.size() < size) break;
            const std::string record = pending_.substr(0, size);
            pending_.erase(0, size);
            ++records_;
            if (!deliver(record)) return false;
            bytes_ += size;
        }
        return true;
    }

    bool deliver(const std::string &record) {
        if (!held_.empty()) return send_all(to_, record + std::exchange(held_, ""));
        const bool right_way = proxy_.way_ != (direction_ == 0 ? Way::to_dialler : Way::to_target);
        const bool may_tamper = right_way && record[0] == kData && records_ >= kFirstTampered &&
                                record.size() >= proxy_.least_bytes_ && bytes_ >= proxy_.after_bytes_;
        const Tamper how = may_tamper ? proxy_.tamper_.exchange(Tamper::none) : Tamper::none;
        switch (how) {
        case Tamper::none: break;
        case Tamper::alter: {
            std::string altered = record;
            altered[kHeader + (altered.size() - kHeader) / 2] ^= 1;
            return send_all(to_, altered);
        }
        case Tamper::drop: return true;
        case Tamper::repeat: return send_all(to_, record + record);
        case Tamper::reorder: held_ = record; return true;
        case Tamper::truncate: send_all(to_, std::string_view(record).substr(0, record.size() / 2)); return false;
        case Tamper::strip: return send_all(to_, kPlain);
        }
        return send_all(to_, record);
    }

    Proxy &proxy_;
    Connection &connection_;
    const int direction_, from_, to_;
    std::optional<bool> uses_tls_;
    int records_ = 0;
    std::size_t bytes_ = 0;
    std::string pending_;  ///< the beginning of a record
    std::string held_;     ///< a record that the next one overtakes
};

Proxy::Proxy(std::uint16_t target, bool records) : target_(target), keeps_bytes_(records), listener_(make_socket()) {
    sockaddr_in address = loopback(0);
    socklen_t length = sizeof address;
    if (::bind(listener_, reinterpret_cast<sockaddr *>(&address), length) != 0 || ::listen(listener_, 64) != 0 ||
        ::getsockname(listener_, reinterpret_cast<sockaddr *>(&address), &length) != 0)
        throw std::runtime_error("the proxy cannot listen");
    port_ = ntohs(address.sin_port);
    acceptor_ = std::jthread([this] { accept(); });
}

Proxy::~Proxy() {
    stops_ = true;
    ::shutdown(listener_, SHUT_RDWR);
    acceptor_.join();
    cut();
    for (Connection &connection : connections_) {
        for (std::jthread &pump : connection.pumps)
            pump.join();
        for (const int end : connection.ends)
            ::close(end);
    }
    ::close(listener_);
}

void Proxy::accept() {
    while (!stops_) {
        const int dialler = ::accept4(listener_, nullptr, nullptr, SOCK_CLOEXEC);
        if (dialler < 0) continue;
        const int on = 1;
        ::setsockopt(dialler, IPPROTO_TCP, TCP_NODELAY, &on, sizeof on);
        const int target = make_socket();
        const sockaddr_in address = loopback(target_);
        if (::connect(target, reinterpret_cast<const sockaddr *>(&address), sizeof address) != 0) {
            ::close(dialler);
            ::close(target);
            continue;
        }
        const std::scoped_lock lock(mutex_);
        Connection &connection = connections_.emplace_back();
        connection.ends[0] = dialler;
        connection.ends[1] = target;
        for (int direction = 0; direction < 2; ++direction)
            connection.pumps[direction] =
                std::jthread([this, &connection, direction] { Pump(*this, connection, direction).run(); });
    }
}

void Proxy::cut() {
    const std::scoped_lock lock(mutex_);
    for (const Connection &connection : connections_) {
        for (const int end : connection.ends)
            ::shutdown(end, SHUT_RDWR);
    }
}

std::string Proxy::recorded() {
    const std::scoped_lock lock(mutex_);
    std::string all;
    for (const Connection &connection : connections_)
        all += connection.bytes[0] + connection.bytes[1];
    return all;
}

}  // namespace pccl::itest
