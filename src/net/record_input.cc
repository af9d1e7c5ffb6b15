// See record_input.h.
#include "net/record_input.h"

#include <algorithm>
#include <utility>

#include "net/socket_io.h"
#include "system/mapped.h"

namespace pccl {
namespace {

/// One system call reads at most a chunk of an all-reduce, which stays in the second-level cache until it is opened.
constexpr std::size_t kReceiveBytes = 17 * RecordSealer::kMaxRecord;

std::span<std::byte> receive_scratch() {
    thread_local const std::unique_ptr<std::byte[]> buffer(new std::byte[kReceiveBytes]);
    return {buffer.get(), kReceiveBytes};
}

/// Returns a little more than the length of the records that carry `plain` bytes. Whatever is left over has to be copied.
std::size_t bytes_to_receive(std::size_t plain) {
    return std::clamp(plain + plain / 400 + 128, RecordSealer::kMaxRecord, kReceiveBytes);
}

}  // namespace

void RecordInput::begin(std::shared_ptr<RecordOpener> opener, std::vector<std::byte> arrived) {
    opener_ = std::move(opener);
    kept_ = std::move(arrived);
}

/// Opens records until the parts are full or no whole record is left. Returns the bytes that the parts have got.
std::size_t RecordInput::open(std::span<std::byte> &records, IoParts &parts) {
    const std::size_t room = parts.room();
    do {
        const Opened opened = opener_->open(records, parts.left());
        records = records.subspan(opened.consumed);
        parts.advance(opened.made);
        state_ = opened.state;
    } while (state_ == Opened::State::done && parts.room() > 0);
    return room - parts.room();
}

void RecordInput::keep(std::span<const std::byte> records) {
    kept_.assign(records.begin(), records.end());
    kept_begin_ = 0;
}

StreamResult RecordInput::readv(std::span<const iovec> into, Memory memory) {
    using State = StreamResult::State;
    IoParts parts(into);
    if (memory == Memory::program && !can_write_ends(parts.left(), kReceiveBytes + RecordSealer::kMaxRecord))
        return {State::failed, 0, EFAULT};
    std::size_t made = 0;
    if (!is_over() && buffered()) {
        std::span<std::byte> records = std::span(kept_).subspan(kept_begin_);
        made = open(records, parts);
        kept_begin_ = kept_.size() - records.size();
    }
    while (made == 0 && !is_over()) {
        const iovec part{receive_scratch().data(), bytes_to_receive(parts.room())};
        const StreamResult got = read_socket(socket_, {&part, 1});
        if (!got.done()) return got;
        emptied_ = got.bytes < part.iov_len;
        std::span<std::byte> records = receive_scratch().first(got.bytes);
        made = open(records, parts);
        keep(records);
    }
    if (made > 0) return {State::done, made, 0};
    return state_ == Opened::State::ended ? StreamResult{State::closed, 0, 0} : StreamResult{State::failed, 0, EPROTO};
}

}  // namespace pccl
