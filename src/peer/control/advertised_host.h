// Finds the IP address that a peer advertises, for each of its calls to connect. I/O thread only.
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

class AdvertisedHost {
public:
    /// Runs a task on the I/O thread. The resolver's thread calls it.
    using Post = std::function<void(std::function<void()>)>;
    using Answer = std::function<void(protocol::CallId, const Result<IpAddress> &)>;

    /// `host`: a name or an address. If it is empty, the answer is the unspecified address.
    AdvertisedHost(asio::io_context &io, std::string host, Duration timeout, Post post, Answer answer)
        : io_(io), host_(std::move(host)), timeout_(timeout), post_(std::move(post)), answer_(std::move(answer)) {}

    /// Answers at once, unless the host is a name.
    void resolve(protocol::CallId call);
    /// Answers the calls that wait with this error.
    void fail_all(const Error &error);
    void forget_all() { waiting_.clear(); }

private:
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
