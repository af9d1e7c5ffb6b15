// See callers.h.
#include "master/callers.h"

#include <algorithm>

#include "base/log.h"

namespace pccl::master {
namespace {

/// Descriptors reserved for the rest of the process.
constexpr std::size_t kSpareFiles = 64;
/// A limit below this is reached by a run of a few dozen peers.
constexpr std::size_t kFewFiles = 1024;

}  // namespace

std::size_t connection_limit(std::size_t wanted) {
    const std::size_t files = raise_file_limit();
    const std::size_t possible = files > 2 * kSpareFiles ? files - kSpareFiles : files / 2;
    if (wanted > possible)
        log(files < kFewFiles ? LogLevel::warn : LogLevel::info,
            "at most %zu connections: the limit of open files is %zu. Raise it with ulimit -n", possible, files);
    return std::max<std::size_t>(1, std::min(wanted, possible));
}

void Callers::add(Connection *connection) {
    all_[connection->id()] = connection;
    before_hello_.insert(connection->id());
}

void Callers::add_channel(Connection *channel) {
    add(channel);
    if (channel->carrier()->channels().size() > 1) return;
    before_hello_.erase(channel->carrier()->id());
    ++carrying_;
}

Connection *Callers::find(protocol::ConnId id) const {
    const auto found = all_.find(id);
    return found == all_.end() ? nullptr : found->second;
}

void Callers::welcome(Connection &connection, std::size_t output_limit) {
    before_hello_.erase(connection.id());
    connection.welcome(output_limit);
}

void Callers::drain(Connection &connection, Time deadline) {
    before_hello_.erase(connection.id());
    draining_.push_back({deadline, connection.id()});
    connection.drain();
}

void Callers::close(Connection &connection) {
    before_hello_.erase(connection.id());
    all_.erase(connection.id());
    connection.close();
    Connection *const carrier = connection.carrier();
    if (!carrier || !carrier->channels().empty()) return;
    --carrying_;
    if (!find(carrier->id())) return;
    before_hello_.insert(carrier->id());
    on_unused_(*carrier);
}

void Callers::close_all() {
    while (!all_.empty())
        close(*all_.begin()->second);
}

Connection *Callers::least_needed() const {
    for (const Draining &draining : draining_) {
        if (Connection *connection = find(draining.id)) return connection;
    }
    return before_hello_.empty() ? nullptr : find(*before_hello_.begin());
}

std::optional<Time> Callers::next_deadline() const {
    if (draining_.empty()) return std::nullopt;
    return draining_.front().deadline;
}

void Callers::close_overdue(Time now) {
    while (!draining_.empty() && draining_.front().deadline <= now) {
        Connection *connection = find(draining_.front().id);
        draining_.pop_front();
        if (connection) close(*connection);
    }
}

}  // namespace pccl::master
