// See fetch_transfer.h.
#include "peer/transfer/fetch_transfer.h"

#include "kernel/hash.h"

namespace pccl::peer {
namespace {

/// Notes beyond these limits are dropped: of one inbox, and of the answers for one peer.
constexpr std::size_t kMostFetchNotes = 16384, kMostFetchBytes = std::size_t{256} << 20U;
constexpr std::size_t kSmallAnswerBytes = 256;
constexpr Duration kBetweenDeferredAnswers = std::chrono::seconds(1);

OutFrame note_frame(wire::FrameKind kind, std::vector<std::byte> content) {
    const auto kept = std::make_shared<std::vector<std::byte>>(std::move(content));
    OutFrame frame;
    frame.header.kind = kind;
    frame.header.bytes = static_cast<std::uint32_t>(kept->size());
    frame.header.checksum = kernel::checksum(kept->data(), kept->size());
    frame.payload = kept->data();
    frame.keep = Buffer(kept, kept->data());
    if (kind == wire::FrameKind::fetch_answer && kept->size() > kSmallAnswerBytes)
        frame.planes = kept->size() % sizeof(float) == 0 ? sizeof(float) : 1;
    return frame;
}

}  // namespace

// --------------------------------------------------------------------------------------------------------------- any thread --

void FetchTransfer::hold_admission(bool holds, std::uint64_t done, std::uint64_t total) {
    open(answers_, total != 0);
    host_.run_on_io_thread([this, state = wire::CatchUp{holds, done, total}] { host_.hold_changed(state); });
}

void FetchTransfer::fall_behind(std::uint64_t bytes_per_s, std::uint64_t needed_per_s) {
    open(answers_, false);
    host_.run_on_io_thread(
        [this, state = wire::CatchUp{false, 0, 0, true, bytes_per_s, needed_per_s}] { host_.hold_changed(state); });
}

void FetchTransfer::take_seat(const wire::Seat &seat) {
    host_.run_on_io_thread([this, seat] { host_.seat_changed(seat); });
}

void FetchTransfer::rest() {
    open(answers_, true);
    host_.run_on_io_thread([this] { host_.hold_changed({.holds = true, .rests = true}); });
}

std::uint64_t FetchTransfer::arrived_bytes() {
    const std::lock_guard lock(mutex_);
    return arrivals_.bytes();
}

std::map<PeerId, std::uint32_t> FetchTransfer::linked() {
    const std::lock_guard lock(mutex_);
    return linked_;
}

void FetchTransfer::ask(PeerId to, std::vector<std::byte> content) {
    host_.run_on_io_thread([this, to, frame = note_frame(wire::FrameKind::fetch_ask, std::move(content))] { send(to, frame); });
}

void FetchTransfer::answer(PeerId to, std::vector<std::byte> content) {
    host_.run_on_io_thread(
        [this, to, frame = note_frame(wire::FrameKind::fetch_answer, std::move(content))] { send(to, frame); });
}

void FetchTransfer::answer_at_once(PeerId to, std::vector<std::byte> content) {
    host_.run_on_io_thread(
        [this, to, frame = note_frame(wire::FrameKind::fetch_answer, std::move(content))] { send(to, frame, true); });
}

void FetchTransfer::open(Inbox &inbox, bool opens) {
    const std::lock_guard lock(mutex_);
    if (inbox.open == opens) return;
    inbox = {opens, {}, 0};
    changed_.notify_all();
}

bool FetchTransfer::take(Inbox &inbox, std::uint32_t timeout_ms, wire::FetchNote &out) {
    std::unique_lock lock(mutex_);
    changed_.wait_for(lock, std::chrono::milliseconds(timeout_ms), [&] { return !inbox.open || !inbox.notes.empty(); });
    if (inbox.notes.empty()) return false;
    out = std::move(inbox.notes.front());
    inbox.notes.pop_front();
    inbox.bytes -= out.size;
    return true;
}

// --------------------------------------------------------------------------------------------------------------- I/O thread --

void FetchTransfer::send(PeerId to, OutFrame frame, bool is_timed) {
    Link *const link = links_.up(to);
    if (!link) return;
    const auto [entry, is_new] = outboxes_.try_emplace(to, host_);
    Outbox &outbox = entry->second;
    if (is_new) link->add_producer(&outbox);
    if (outbox.frames.size() >= kMostFetchNotes || outbox.bytes >= kMostFetchBytes) return;
    outbox.is_timed |= is_timed;
    sent_ += frame.header.bytes;
    outbox.bytes += frame.header.bytes;
    const auto is_large = [](const OutFrame &other) { return other.header.bytes > kSmallAnswerBytes; };
    const auto before = is_large(frame) ? outbox.frames.end() : std::ranges::find_if(outbox.frames, is_large);
    outbox.frames.insert(before, std::move(frame));
    link->kick();
}

bool FetchTransfer::Outbox::produce(Link & /*link*/, OutFrame &frame) {
    if (frames.empty()) return false;
    if (frames.front().header.bytes > kSmallAnswerBytes) {
        const Time now = monotonic_now();
        if (!is_timed && host.has_operations() && now - sent < kBetweenDeferredAnswers) return false;
        sent = now;
    }
    frame = std::move(frames.front());
    frames.pop_front();
    bytes -= frame.header.bytes;
    return true;
}

Intake FetchTransfer::prepare_receive(Link & /*link*/, const wire::FrameHeader &header) {
    const bool asks = header.kind == wire::FrameKind::fetch_ask;
    if (asks && header.bytes > wire::kMaxFetchAskBytes) return Intake::reject("a request for state that is too long");
    const std::lock_guard lock(mutex_);
    if (!asks && !answers_.open) return {};
    return Intake::take(Buffer(new std::byte[header.bytes]));
}

bool FetchTransfer::receive(Link &link, const wire::FrameHeader &header, std::byte * /*payload*/, const Buffer &keep) {
    received_ += header.bytes;
    const bool asks = header.kind == wire::FrameKind::fetch_ask;
    {
        const std::lock_guard lock(mutex_);
        Inbox &inbox = !asks ? answers_ : trainer_asks_.open ? trainer_asks_ : offer_asks_;
        if (inbox.open) {
            if (inbox.notes.size() >= kMostFetchNotes || inbox.bytes >= kMostFetchBytes) return true;
            inbox.notes.push_back({link.other(), keep, header.bytes});
            inbox.bytes += header.bytes;
            changed_.notify_all();
            return true;
        }
    }
    const std::size_t bytes = host_.is_member() ? 0 : wire::kNoMemberAnswerBytes;
    if (asks) send(link.other(), note_frame(wire::FrameKind::fetch_answer, std::vector<std::byte>(bytes)));
    return true;
}

void FetchTransfer::link_up(Link &link) {
    outboxes_.erase(link.other());
    const std::lock_guard lock(mutex_);
    linked_[link.other()] = ++links_made_;
}

void FetchTransfer::link_down(PeerId other) {
    outboxes_.erase(other);
    const std::lock_guard lock(mutex_);
    linked_.erase(other);
}

/// Counts arrivals, and sends the answers that have waited for operations.
void FetchTransfer::tick(Time now) {
    if (const std::lock_guard lock(mutex_); answers_.open) arrivals_.look(links_, now);
    for (auto entry = outboxes_.begin(); entry != outboxes_.end();) {
        Link *const link = links_.up(entry->first);
        if (link && !entry->second.frames.empty()) {
            link->kick();
            ++entry;
            continue;
        }
        if (link) link->remove_producer(&entry->second);
        entry = outboxes_.erase(entry);
    }
}

void FetchTransfer::clear(const Error & /*why*/) {
    outboxes_.clear();
    const std::lock_guard lock(mutex_);
    linked_.clear();
}

}  // namespace pccl::peer
