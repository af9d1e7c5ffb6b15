// See advertised_host.h.
#include "peer/control/advertised_host.h"

namespace pccl::peer {

void AdvertisedHost::resolve(protocol::CallId call) {
    if (host_.empty()) return answer_(call, IpAddress{});
    if (const auto ip = parse_ip(host_)) return answer_(call, ip);
    Waiting &waiting = waiting_.try_emplace(call, io_).first->second;
    waiting.timeout.expires_after(timeout_);
    waiting.timeout.async_wait([this, call](const asio::error_code &cancelled) {
        if (cancelled) return;
        end(call, failure(pcclMasterConnectionFailed, "no answer from the name server within " + to_string(timeout_) +
                                                          ". Give an IP address, or check the name server"));
    });
    waiting.lookup.emplace(host_, [this, call](const Result<Lookup::Addresses> &found) {
        post_([this, call, found] {
            end(call, found ? Result<IpAddress>(found->front()) : failure(pcclInvalidArgument, found.error().what));
        });
    });
}

void AdvertisedHost::fail_all(const Error &error) {
    while (!waiting_.empty())
        end(waiting_.begin()->first, error);
}

void AdvertisedHost::end(protocol::CallId call, const Result<IpAddress> &result) {
    if (waiting_.erase(call) > 0) answer_(call, result);
}

Error AdvertisedHost::failure(pcclResult_t code, const std::string &why) const {
    return {code, "cannot resolve advertise_address '" + host_ + "': " + why};
}

}  // namespace pccl::peer
