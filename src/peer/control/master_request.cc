// See master_request.h.
#include "peer/control/master_request.h"

#include <asio/io_context.hpp>
#include <asio/steady_timer.hpp>

#include "peer/control/control.h"
#include "peer/link/credentials.h"

namespace pccl::peer {
namespace {

/// One connection. Everything runs on the calling thread.
class Request final : ControlHost {
public:
    Request(const Security &security, const wire::ToMaster &message) : security_(security), message_(message) {}

    Result<std::string> send(const HostPort &master, Duration timeout) {
        asio::io_context io{1};
        control_ = std::make_shared<Control>(io, static_cast<ControlHost &>(*this));
        control_->dial(master, security_, timeout);
        asio::steady_timer limit(io, timeout + std::chrono::milliseconds(100));  // a failed dial knows more about the cause
        const std::string why = "no answer from the master at " + to_string(master) + " within " + to_string(timeout);
        limit.async_wait([this, why](const asio::error_code &error) {
            if (!error && !outcome_) end(Error{pcclMasterConnectionFailed, why});
        });
        while (!outcome_)
            io.run_one();
        control_->drop();
        limit.cancel();
        io.poll();
        control_.reset();  // before `io`, whose services it uses
        return std::move(*outcome_);
    }

private:
    void end(Result<std::string> outcome) {
        if (!outcome_) outcome_.emplace(std::move(outcome));
    }

    Result<std::unique_ptr<tls::Session>> control_session(const HostPort &master, const SocketAddress &target) override {
        return credentials_.call_master(master, target);
    }
    Status control_shared(const HostPort &master, const SocketAddress &target) override {
        return credentials_.share_master(master, target);
    }
    void control_up() override {
        if (!credentials_.plain()) {
            const auto proof = credentials_.request(false);
            if (!proof) return end(proof.error());
            control_->send(*proof);
        }
        control_->send(message_);
        control_->flush();
    }
    void control_certificates(const wire::Certificates &) override {}
    void control_message(wire::ToPeer message) override {
        if (auto *status = std::get_if<wire::StatusText>(&message)) end(std::move(status->text));
        if (const auto *removed = std::get_if<wire::Removed>(&message)) end(Error{removed->code, removed->why});
    }
    void control_heard() override {}
    void control_down(const std::string &why) override { end(Error{pcclMasterConnectionFailed, why}); }

    const Security security_;
    Credentials credentials_{security_};
    const wire::ToMaster message_;
    std::shared_ptr<Control> control_;
    std::optional<Result<std::string>> outcome_;
};

}  // namespace

Result<std::string> ask_master(const std::vector<HostPort> &masters, const Security &security, const wire::ToMaster &message,
                               Duration timeout) {
    Result<std::string> result = Error{pcclInvalidArgument, "no master is named"};
    for (const HostPort &master : masters) {
        result = Request(security, message).send(master, timeout);
        if (result || result.error().code != pcclMasterConnectionFailed) break;
    }
    return result;
}

}  // namespace pccl::peer
