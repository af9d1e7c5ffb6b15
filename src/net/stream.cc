// See stream.h.
#include "net/stream.h"

#include <array>
#include <utility>

#include "net/outgoing.h"
#include "net/record_input.h"
#include "net/record_output.h"
#include "system/process.h"

namespace pccl {
namespace {

class SocketInput final : public StreamInput {
public:
    explicit SocketInput(int socket) : socket_(socket) {}

    StreamResult readv(std::span<const iovec> parts, Memory /*memory*/) override {
        const StreamResult result = read_socket(socket_, parts);
        std::size_t room = 0;
        for (const iovec &part : parts)
            room += part.iov_len;
        drained_ = result.bytes < room;
        return result;
    }
    bool drained() const override { return drained_; }

private:
    const int socket_;
    bool drained_ = false;
};

class SocketOutput final : public StreamOutput {
public:
    explicit SocketOutput(int socket) : socket_(socket) {}

    StreamResult writev(std::span<const iovec> parts, Memory /*memory*/) override { return write_socket(socket_, parts); }

private:
    const int socket_;
};

/// Takes the place of a half that was handed over. Without it, the stream would use its socket without encryption.
class TakenHalf final : public StreamInput, public StreamOutput {
public:
    StreamResult readv(std::span<const iovec> /*parts*/, Memory /*memory*/) override { return kFailure; }
    StreamResult writev(std::span<const iovec> /*parts*/, Memory /*memory*/) override { return kFailure; }
    bool drained() const override { return true; }

private:
    static constexpr StreamResult kFailure{StreamResult::State::failed, 0, EBADF};
};

std::string text_of(const StreamResult &result, std::string failure) {
    return result.error == EPROTO && !failure.empty() ? std::move(failure) : sys::error_text(result.error);
}

}  // namespace

std::string reason_of(const StreamInput &input, const StreamResult &result) { return text_of(result, input.read_failure()); }
std::string reason_of(const StreamOutput &output, const StreamResult &result) { return text_of(result, output.write_failure()); }

Stream::Stream() = default;

Stream::Stream(int socket, std::unique_ptr<StreamSecurity> security) : socket_(socket), security_(std::move(security)) {
    if (!security_) return;
    input_ = std::make_shared<RecordInput>(socket, security_);
    output_ = std::make_shared<RecordOutput>(socket, security_);
}

Stream::Stream(int socket, std::shared_ptr<StreamInput> input, std::shared_ptr<StreamOutput> output)
    : socket_(socket), input_(std::move(input)), output_(std::move(output)) {}

Stream::Stream(Stream &&) noexcept = default;
Stream &Stream::operator=(Stream &&) noexcept = default;
Stream::~Stream() = default;

int Stream::check_dialled() {
    if (!is_connected_to_itself(socket_)) return 0;
    reset_on_close(socket_);
    return ECONNREFUSED;
}

StreamResult Stream::handshake() {
    using State = StreamResult::State;
    if (!security_ || shaken_) return flush();
    auto &input = static_cast<RecordInput &>(*input_);
    auto &output = static_cast<RecordOutput &>(*output_);
    std::array<std::byte, 8192> chunk;
    std::span<const std::byte> arrived;
    for (;;) {
        const auto progress = security_->handshake(arrived, output.to_send());
        if (progress == StreamSecurity::Handshake::done) break;
        const StreamResult sent = flush();  // After a failure, this is the alert that names the reason.
        if (progress == StreamSecurity::Handshake::failed) {
            input.fail();
            output.fail();
            return {State::failed, 0, EPROTO};
        }
        if (!sent.done()) return sent;
        const iovec part{chunk.data(), chunk.size()};
        const StreamResult got = read_socket(socket_, {&part, 1});
        if (got.state == State::closed) return {State::failed, 0, ECONNRESET};
        if (!got.done()) return got;
        arrived = std::span(chunk).first(got.bytes);
    }
    StreamSecurity::Records records = security_->take_records(security_);
    input.begin(std::move(records.opener), security_->take_rest());
    output.begin(std::move(records.sealer));
    shaken_ = true;
    return flush();
}

void Stream::end_writing() {
    if (output_) output_->end_writing();
    sys::end_writing(socket_);
}

std::string Stream::reason(const StreamResult &result) const {
    std::string failure = input_ ? input_->read_failure() : "";
    if (failure.empty() && output_) failure = output_->write_failure();
    return text_of(result, std::move(failure));
}

std::shared_ptr<StreamInput> Stream::take_input() {
    if (!input_) input_ = std::make_shared<SocketInput>(socket_);
    return std::exchange(input_, std::make_shared<TakenHalf>());
}

std::shared_ptr<StreamOutput> Stream::take_output() {
    if (!output_) output_ = std::make_shared<SocketOutput>(socket_);
    return std::exchange(output_, std::make_shared<TakenHalf>());
}

}  // namespace pccl
