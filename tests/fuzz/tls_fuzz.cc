// Everything of TLS that reads bytes of others: the messages with credentials, certificates, keys, join strings, records, and a
// handshake. An accepted message is encoded again as the same bytes, and damaged records never give other bytes than were sent.
#include "check.h"
#include "input.h"
#include "tls/authority.h"
#include "tls/join_string.h"
#include "tls/session.h"
#include "wire/credentials.h"

namespace {

using namespace pccl;

template <class Message> void both_ways(std::span<const std::byte> frame) {
    Message message;
    if (!wire::decode(frame, message)) return;
    const wire::Bytes again = wire::encode(message);
    FUZZ_CHECK(again.size() == frame.size() + sizeof(std::uint32_t));
    FUZZ_CHECK(std::equal(frame.begin(), frame.end(), again.begin() + sizeof(std::uint32_t)));
}

void certificate(std::span<const std::byte> der) {
    const auto certificate = tls::Certificate::from_der(der);
    if (!certificate) return;
    // OpenSSL accepts encodings that are not the shortest, and repeats the signed part of them.
    const auto again = tls::Certificate::from_der(certificate->to_der());
    FUZZ_CHECK(again && again->key_hash() == certificate->key_hash() && again->peer() == certificate->peer());
    FUZZ_CHECK(!certificate->peer() || !certificate->names_master());
}

void public_key(std::span<const std::byte> der) {
    const auto key = tls::PublicKey::from_der(der);
    FUZZ_CHECK(!key || !key->is_p256() || EVP_PKEY_get_bits(key->native()) == 256);
}

void join_string(std::string_view text) {
    const auto join = tls::parse_join_string(text);
    if (!join) return;
    FUZZ_CHECK(!join->addresses.empty() && join->authority.has_value() == !join->token.empty());
    const std::string again = to_string(*join);
    const auto second = tls::parse_join_string(again);
    FUZZ_CHECK(second && to_string(*second) == again);
}

/// Contexts of a lane with fixed identities, and of a control connection.
struct Contexts {
    static std::shared_ptr<const tls::Context> make(tls::Kind kind) {
        const auto now = std::chrono::system_clock::now();
        const auto authority = tls::Authority::create(now);
        const auto key = tls::PrivateKey::generate();
        const auto certificate =
            authority->issue_peer(key->public_key(), tls::RunLabel::of(Secret{}), PeerId{1}, now, std::chrono::hours(24));
        const tls::Identity identity{*key, {*certificate}};
        return *tls::Context::create(kind, &identity, {{authority->certificate()}, std::nullopt});
    }
    std::shared_ptr<const tls::Context> lane = make(tls::Kind::lane), control = make(tls::Kind::control);
};

/// Genuine records, into which the input is written. Their reader returns the bytes that were sent, or fails.
void records(fuzz::Input &input) {
    static const Contexts contexts;
    const auto sender = tls::Session::connect(contexts.lane, {}), receiver = tls::Session::accept(contexts.lane);
    std::vector<std::byte> there, back;
    for (int i = 0; i < 2; ++i) {
        (void)sender->handshake(std::exchange(back, {}), there);
        FUZZ_CHECK(receiver->handshake(std::exchange(there, {}), back) != StreamSecurity::Handshake::failed);
    }
    std::array<std::byte, 400> sent;
    for (std::size_t i = 0; i < sent.size(); ++i)
        sent[i] = static_cast<std::byte>(i);
    std::vector<std::byte> stream, record(StreamSecurity::kMaxRecord);
    for (std::size_t at = 0; at < sent.size();) {
        const iovec part{sent.data() + at, std::min(sent.size() - at, 1 + input.below(200))};
        const auto sealed = sender->seal({&part, 1}, record);
        FUZZ_CHECK(sealed.taken == part.iov_len);
        stream.insert(stream.end(), record.begin(), record.begin() + static_cast<std::ptrdiff_t>(sealed.made));
        at += sealed.taken;
    }
    const std::size_t room = 1 + input.below(500), at = input.below(stream.size());
    const auto damage = std::as_bytes(input.all());
    stream.resize(std::max(stream.size(), at + damage.size()));
    std::copy(damage.begin(), damage.end(), stream.begin() + static_cast<std::ptrdiff_t>(at));
    std::vector<std::byte> into(room), got;
    std::span<std::byte> in = stream;
    const iovec parts[] = {{into.data(), room / 2}, {into.data() + room / 2, room - room / 2}};
    for (;;) {
        const auto opened = receiver->open(in, parts);
        if (opened.state != StreamSecurity::Opened::State::done) break;
        FUZZ_CHECK(opened.made > 0 && opened.made <= room && opened.consumed <= in.size());
        in = in.subspan(opened.consumed);
        got.insert(got.end(), into.begin(), into.begin() + static_cast<std::ptrdiff_t>(opened.made));
    }
    FUZZ_CHECK(got.size() <= sent.size() && std::equal(got.begin(), got.end(), sent.begin()));
}

/// The other end sends the input instead of its part of the handshake. It has no key, so the handshake is never done.
void handshake(fuzz::Input &input) {
    static const Contexts contexts;
    const auto &context = input.one_in(2) ? contexts.control : contexts.lane;
    const auto find = [](std::string_view link) {
        return link.size() % 2 != 0 ? std::optional(tls::Session::KnownLink{{}, {tls::RunLabel::of(Secret{}), PeerId{2}}})
                                    : std::nullopt;
    };
    const auto session = input.one_in(2) ? tls::Session::connect(context, {}) : tls::Session::accept(context, find);
    std::vector<std::byte> answer;
    auto state = session->handshake({}, answer);
    while (state == StreamSecurity::Handshake::needs_input && !input.empty())
        state = session->handshake(std::as_bytes(input.bytes(1 + input.below(1000))), answer);
    FUZZ_CHECK(state != StreamSecurity::Handshake::done);
    FUZZ_CHECK((state == StreamSecurity::Handshake::failed) == !session->why().empty());
}

}  // namespace

extern "C" int LLVMFuzzerTestOneInput(const std::uint8_t *data, std::size_t size) {
    fuzz::Input input(data, size);
    switch (input.below(7)) {
    case 0: both_ways<wire::Credentials>(std::as_bytes(input.all())); break;
    case 1: both_ways<wire::Certificates>(std::as_bytes(input.all())); break;
    case 2: certificate(std::as_bytes(input.all())); break;
    case 3: public_key(std::as_bytes(input.all())); break;
    case 4: {
        const auto text = input.all();
        join_string({reinterpret_cast<const char *>(text.data()), text.size()});
        break;
    }
    case 5: records(input); break;
    default: handshake(input); break;
    }
    return 0;
}
