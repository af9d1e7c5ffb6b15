// Finds the IP address that a peer advertises to other peers, once for each call to connect. Only the I/O thread uses it.
//
// Guarantee: each call gets one answer within the timeout, however long the name server takes, unless forget_all() comes first.
#pragma once

#include <functional>
#include <map>
#include <optional>
#include <string>

#include <asio/io_context.hpp>
#include <asio/steady_timer.hpp>

#include "base/time.h"
#include "net/lookup.h"
#include "protocol/peer.h"

namespace pccl::peer {

/// Resolves the setting `advertise_address` to an IP address without blocking the I/O thread.
class AdvertisedHost {
public:
    /// A Post function runs a task on the I/O thread. The thread that does the DNS lookup calls it.
    using Post = std::function<void(std::function<void()>)>;
    /// An Answer function receives the IP address, or the error, for one call to connect.
    using Answer = std::function<void(protocol::CallId, const Result<IpAddress> &)>;

    /// Creates a resolver for `host`, which is a host name or an IP address. An empty `host` resolves to the unspecified address.
    AdvertisedHost(asio::io_context &io, std::string host, Duration timeout, Post post, Answer answer)
        : io_(io), host_(std::move(host)), timeout_(timeout), post_(std::move(post)), answer_(std::move(answer)) {}

    /// Resolves the host and passes the result to the `answer` callback. The callback runs at once unless a DNS lookup is needed.
    void resolve(protocol::CallId call);
    /// Passes `error` to the `answer` callback for every call that still waits for its DNS lookup.
    void fail_all(const Error &error);
    /// Abandons all pending DNS lookups without calling the `answer` callback.
    void forget_all() { waiting_.clear(); }

private:
    /// Holds the DNS lookup and the timer of one call that has no answer yet.
    struct Waiting {
        explicit Waiting(asio::io_context &io) : timeout(io) {}
        asio::steady_timer timeout;
        std::optional<Lookup> lookup;
    };

    void end(protocol::CallId call, const Result<IpAddress> &result);
    Error failure(pcclResult_t code, const std::string &why) const;

    asio::io_context &io_;
    const std::string host_;
    const Duration timeout_;
    const Post post_;
    const Answer answer_;
    std::map<protocol::CallId, Waiting> waiting_;
};

}  // namespace pccl::peer
