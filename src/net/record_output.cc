// See record_output.h.
#include "net/record_output.h"

#include <array>

#include "net/io_parts.h"
#include "net/socket_io.h"
#include "system/mapped.h"

namespace pccl {
namespace {

/// One system call writes a chunk of an all-reduce with its header. The records stay in the second-level cache until then.
constexpr std::size_t kSendBytes = 17 * RecordSealer::kMaxRecord;

std::span<std::byte> send_scratch() {
    thread_local const std::unique_ptr<std::byte[]> buffer(new std::byte[kSendBytes]);
    return {buffer.get(), kSendBytes};
}

}  // namespace

StreamResult RecordOutput::flush() {
    while (unsent()) {
        const iovec part{unsent_.data() + unsent_begin_, unsent_.size() - unsent_begin_};
        const StreamResult sent = write_socket(socket_, {&part, 1});
        if (!sent.done()) return sent;
        unsent_begin_ += sent.bytes;
    }
    unsent_.clear();
    unsent_begin_ = 0;
    return {StreamResult::State::done, 0, 0};
}

StreamResult RecordOutput::writev(std::span<const iovec> from, Memory memory) {
    using State = StreamResult::State;
    if (failed_) return {State::failed, 0, EPROTO};
    if (const StreamResult earlier = flush(); !earlier.done()) return earlier;
    IoParts parts(from);
    if (memory == Memory::program && !can_read_ends(parts.left(), kSendBytes)) return {State::failed, 0, EFAULT};
    const std::span<std::byte> out = send_scratch();
    std::size_t taken = 0;
    std::size_t made = 0;
    failed_ = true;  // An exception must not let the stream continue without the records that were sealed.
    while (parts.room() > 0 && made + RecordSealer::kMaxRecord <= out.size()) {
        const auto sealed = sealer_->seal(parts.left(), out.subspan(made));
        if (sealed.made == 0) return {State::failed, 0, EPROTO};
        parts.advance(sealed.taken);
        taken += sealed.taken;
        made += sealed.made;
    }
    const iovec part{out.data(), made};
    const StreamResult sent = write_socket(socket_, {&part, 1});
    if (sent.state == State::failed) return sent;
    const auto rest = out.first(made).subspan(sent.bytes);
    unsent_.assign(rest.begin(), rest.end());
    failed_ = false;
    return {State::done, taken, 0};
}

/// Frames have lengths, so PCCL needs no such record. It is left out if the socket is full.
void RecordOutput::end_writing() {
    if (failed_ || unsent()) return;
    std::array<std::byte, 128> record{};
    const iovec part{record.data(), sealer_->seal_end(record)};
    if (part.iov_len > 0) (void)write_socket(socket_, {&part, 1});
}

}  // namespace pccl
