// Both kinds of records, between two real Streams. The input chooses the writes, the reads, and the acts of a man in the middle.
//
// The reader must get exactly the bytes of the records before the first difference on the wire, and must leave no other byte of a
// record in its buffer. It must fail only after such a difference, and for good.
#include <chrono>
#include <utility>
#include <vector>

#include <sys/socket.h>

#include "base/fd.h"
#include "check.h"
#include "input.h"
#include "net/stream.h"
#include "tls/authority.h"
#include "tls/session.h"
#include "tls/sodium.h"

namespace {

using namespace pccl;
using Bytes = std::vector<std::byte>;
using State = StreamResult::State;

constexpr std::size_t kMostAtOnce = 40'000;  ///< A socket pair takes this without blocking.
constexpr std::size_t kMostSteps = 40;
constexpr std::size_t kHeader = 5;
constexpr std::byte kUntouched{0xFF};

/// The sender's byte at this position is neither 0 nor kUntouched.
std::byte byte_at(std::size_t position) { return static_cast<std::byte>(1 + position % 251); }

/// Returns a length from 1 to kMostAtOnce. Lengths near the limits of a record are frequent.
std::size_t length_from(fuzz::Input &input) {
    constexpr std::array<std::size_t, 5> kBases{kMostAtOnce - 255, 1, 1, 8192 - 128, 16384 - 128};
    const std::size_t base = input.any_of(kBases);
    return base + input.below(256);
}

std::shared_ptr<const tls::Context> make_context(tls::RecordKind best) {
    static const auto now = std::chrono::system_clock::now();
    static const auto authority = tls::Authority::create(now);
    const auto key = tls::PrivateKey::generate();
    const auto certificate =
        authority->issue_peer(key->public_key(), tls::RunLabel::of(Secret{}), PeerId{1}, now, std::chrono::hours(1));
    const tls::Identity identity{*key, {*certificate}};
    return *tls::Context::create(tls::Kind::lane, &identity, {{authority->certificate()}, std::nullopt, [] { return now; }},
                                 best);
}

/// A stream, and the other end of its socket.
struct End {
    explicit End(std::unique_ptr<tls::Session> session) {
        std::array<int, 2> pair{};
        FUZZ_CHECK(::socketpair(AF_UNIX, SOCK_STREAM | SOCK_NONBLOCK | SOCK_CLOEXEC, 0, pair.data()) == 0);
        socket = Fd(pair[0]);
        wire = Fd(pair[1]);
        stream = Stream(pair[0], std::move(session));
    }

    /// Returns all bytes that the stream has written since the last call.
    Bytes take_written() {
        static Bytes chunk(kMostAtOnce);
        Bytes all;
        do {
            for (ssize_t got; (got = ::recv(wire.get(), chunk.data(), chunk.size(), 0)) > 0;)
                all.insert(all.end(), chunk.begin(), chunk.begin() + got);
        } while (stream.unsent() && stream.flush().state != State::failed);
        return all;
    }

    void give(std::span<const std::byte> bytes) const {
        FUZZ_CHECK(bytes.empty() || ::send(wire.get(), bytes.data(), bytes.size(), MSG_NOSIGNAL) == std::ssize(bytes));
    }

    Fd socket;
    Fd wire;
    Stream stream;
};

/// One direction of a connection after its handshake.
class Direction {
public:
    /// `overhead`: the bytes of a record beyond those that it carries.
    Direction(End &writer, End &reader, std::size_t overhead, fuzz::Input &input)
        : writer_(writer), reader_(reader), overhead_(overhead), input_(input) {}

    void run() {
        for (std::size_t step = 0; step < kMostSteps && !input_.empty(); ++step) {
            switch (input_.below(8)) {
            case 0:
            case 1:
            case 2: write(); break;
            case 3:
            case 4: deliver(length_from(input_)); break;
            case 5: change_bytes(); break;
            case 6: move_record(); break;
            default: end_writing(); break;
            }
        }
        while (!on_the_way_.empty())
            deliver(kMostAtOnce);
    }

private:
    void write() {
        if (has_ended_) return;
        Bytes data(length_from(input_));
        for (std::size_t i = 0; i < data.size(); ++i)
            data[i] = byte_at(written_ + i);
        const std::size_t first = std::min(input_.below(256), data.size());
        const std::array<iovec, 2> parts{{{data.data(), first}, {data.data() + first, data.size() - first}}};
        const StreamResult put = writer_.stream.writev(parts);
        FUZZ_CHECK(put.done() && put.bytes > 0 && put.bytes <= data.size());
        written_ += put.bytes;
        collect();
    }

    void end_writing() {
        if (std::exchange(has_ended_, true)) return;
        writer_.stream.end_writing();
        collect();
    }

    void collect() {
        const Bytes records = writer_.take_written();
        for (std::size_t at = 0; at < records.size(); at = record_ends_.back() - genuine_.size()) {
            FUZZ_CHECK(at + kHeader <= records.size());
            const std::size_t body =
                std::to_integer<std::size_t>(records[at + 3]) << 8U | std::to_integer<std::size_t>(records[at + 4]);
            record_ends_.push_back(genuine_.size() + at + kHeader + body);
        }
        genuine_.insert(genuine_.end(), records.begin(), records.end());
        on_the_way_.insert(on_the_way_.end(), records.begin(), records.end());
    }

    /// Flips bits, removes bytes or inserts bytes.
    void change_bytes() {
        const std::size_t at = std::min(input_.one_in(2) ? length_from(input_) : input_.below(64), on_the_way_.size());
        const auto place = on_the_way_.begin() + static_cast<std::ptrdiff_t>(at);
        const auto bytes = std::as_bytes(input_.bytes(input_.below(48)));
        const std::size_t affected = std::min(bytes.size(), on_the_way_.size() - at);
        switch (input_.below(3)) {
        case 0:
            std::transform(place, place + static_cast<std::ptrdiff_t>(affected), bytes.begin(), place, std::bit_xor<>());
            break;
        case 1: on_the_way_.erase(place, place + static_cast<std::ptrdiff_t>(affected)); break;
        default: on_the_way_.insert(place, bytes.begin(), bytes.end()); break;
        }
    }

    /// Puts a genuine record before or behind the bytes on the way: any one of this direction, or one of the other direction.
    void move_record() {
        Bytes record;
        if (record_ends_.empty() || input_.one_in(4)) {
            const Bytes answer(1 + input_.below(64), std::byte{1});
            (void)reader_.stream.write(answer);
            record = reader_.take_written();
        } else {
            const std::size_t index = input_.below(record_ends_.size());
            const std::size_t begin = index == 0 ? 0 : record_ends_[index - 1];
            const auto bytes = std::span(genuine_).subspan(begin, record_ends_[index] - begin);
            record.assign(bytes.begin(), bytes.end());
        }
        on_the_way_.insert(input_.one_in(2) ? on_the_way_.begin() : on_the_way_.end(), record.begin(), record.end());
    }

    void deliver(std::size_t most) {
        const auto bytes = std::span(on_the_way_).first(std::min(most, on_the_way_.size()));
        delivered_.insert(delivered_.end(), bytes.begin(), bytes.end());
        if (outcome_ == State::would_block) reader_.give(bytes);
        on_the_way_.erase(on_the_way_.begin(), on_the_way_.begin() + std::ssize(bytes));
        while (read()) {
        }
        const auto intact = static_cast<std::size_t>(std::ranges::mismatch(delivered_, genuine_).in1 - delivered_.begin());
        const auto records = static_cast<std::size_t>(std::ranges::upper_bound(record_ends_, intact) - record_ends_.begin());
        const std::size_t carried = records == 0 ? 0 : record_ends_[records - 1] - records * overhead_;
        FUZZ_CHECK(read_ == std::min(carried, written_));  // The alert that ends TLS records carries two bytes of its own.
        FUZZ_CHECK(outcome_ != State::failed || intact < delivered_.size());
        FUZZ_CHECK((outcome_ == State::closed) == (has_ended_ && intact == genuine_.size()));
    }

    /// Returns whether the read has given bytes.
    bool read() {
        Bytes into(length_from(input_), kUntouched);
        const std::size_t first = std::min(input_.below(256), into.size());
        const std::array<iovec, 2> parts{{{into.data(), first}, {into.data() + first, into.size() - first}}};
        const StreamResult got = reader_.stream.readv(parts);
        FUZZ_CHECK(outcome_ == State::would_block || got.state == outcome_);
        FUZZ_CHECK(got.done() == (got.bytes > 0) && got.bytes <= into.size());
        for (std::size_t i = 0; i < got.bytes; ++i)
            FUZZ_CHECK(into[i] == byte_at(read_ + i));
        for (std::size_t i = got.bytes; i < into.size(); ++i)
            FUZZ_CHECK(into[i] == kUntouched || into[i] == std::byte{0});
        read_ += got.bytes;
        if (!got.done()) outcome_ = got.state;
        return got.done();
    }

    End &writer_;
    End &reader_;
    const std::size_t overhead_;
    fuzz::Input &input_;
    std::size_t written_ = 0;
    std::size_t read_ = 0;
    bool has_ended_ = false;
    Bytes genuine_;                         ///< The records as the writer has sent them.
    std::vector<std::size_t> record_ends_;  ///< The position in `genuine_` behind each record.
    Bytes on_the_way_;
    Bytes delivered_;
    State outcome_ = State::would_block;  ///< The result of the last read that gave no bytes.
};

}  // namespace

extern "C" int LLVMFuzzerTestOneInput(const std::uint8_t *data, std::size_t size) {
    static const auto with_aegis = make_context(tls::RecordKind::aegis);
    static const auto with_tls = make_context(tls::RecordKind::tls);
    fuzz::Input input(data, size);
    const bool forces_tls = input.one_in(2);
    End dialler(tls::Session::connect(forces_tls ? with_tls : with_aegis, {}));
    End acceptor(tls::Session::accept(with_aegis));
    for (int flight = 0; flight < 2; ++flight) {
        FUZZ_CHECK(dialler.stream.handshake().done() == (flight == 1));
        acceptor.give(dialler.take_written());
        FUZZ_CHECK(acceptor.stream.handshake().done() == (flight == 1));
        dialler.give(acceptor.take_written());
    }
    const std::size_t overhead = kHeader + (forces_tls || tls::sodium() == nullptr ? 1 + 16 : 32);
    const bool dialler_writes = input.one_in(2);
    Direction(dialler_writes ? dialler : acceptor, dialler_writes ? acceptor : dialler, overhead, input).run();
    return 0;
}
