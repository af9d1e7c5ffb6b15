// The master's table of connections and their channels, in order of arrival. It chooses the connection to close when the table is
// full.
//
// Guarantee: to make room, connections that are ending anyway are closed first, then the oldest one that has not sent Hello, and
// never a peer. Runs on the loop's thread.
#pragma once

#include <deque>
#include <functional>
#include <map>
#include <optional>
#include <set>

#include "base/time.h"
#include "master/connection.h"

namespace pccl::master {

/// `wanted`, or fewer if the limit of open files requires it. Raises that limit as far as the system allows.
std::size_t connection_limit(std::size_t wanted);

class Callers {
public:
    /// `on_unused` is called when a connection has lost its last channel.
    Callers(std::size_t limit, std::function<void(Connection &)> on_unused) : limit_(limit), on_unused_(std::move(on_unused)) {}
    Callers(const Callers &) = delete;
    Callers &operator=(const Callers &) = delete;

    /// Connections that carry channels do not count.
    bool full() const { return all_.size() - carrying_ >= limit_; }
    std::size_t limit() const { return limit_; }

    void add(Connection *connection);
    /// Adds a channel of another connection.
    void add_channel(Connection *channel);
    /// nullptr: it is closed.
    Connection *find(protocol::ConnId id) const;
    void welcome(Connection &connection, std::size_t output_limit);
    /// The connection ends when its output is sent, at `deadline` at the latest.
    void drain(Connection &connection, Time deadline);
    void close(Connection &connection);
    void close_all();

    /// The connection to close first; nullptr if all are peers.
    Connection *least_needed() const;
    /// The deadline of the next draining connection. Deadlines must be passed to drain() in ascending order.
    std::optional<Time> next_deadline() const;
    /// Closes the draining connections whose deadline has passed.
    void close_overdue(Time now);

private:
    struct Draining {
        Time deadline;
        protocol::ConnId id;
    };

    const std::size_t limit_;
    const std::function<void(Connection &)> on_unused_;
    std::size_t carrying_ = 0;                      ///< connections with channels
    std::map<protocol::ConnId, Connection *> all_;  ///< each exists until its close()
    std::set<protocol::ConnId> before_hello_;
    std::deque<Draining> draining_;  ///< may name closed connections
};

}  // namespace pccl::master
