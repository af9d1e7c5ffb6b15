// See host_steps.h. The const functions, and the first function that a step gives to `work`, can run on any thread.
#include "peer/ops/host_steps.h"

#include <cstring>

#include "kernel/rounding.h"

namespace pccl::peer {

using op::Span;

// ------------------------------------------------------------------------------------------------------------------- memory --

UndoLog::Copy HostSteps::save_later(Chunk chunk, bool read_soon) {
    if (!request_.overwrites(chunk.span) || is_saved(chunk)) return {};
    if (saved_.size() <= chunk.number) saved_.resize(chunk.number + 1);
    const UndoLog::Copy copy = request_.save_later(chunk.span, read_soon);
    saved_[chunk.number] = chunk.span;
    return copy;
}

UndoLog::Copy HostSteps::save_for_final(Chunk chunk, bool read_soon) {
    return finals_stay_ ? UndoLog::Copy{} : save_later(chunk, read_soon);
}

void HostSteps::put_back(const std::function<bool(std::size_t chunk)> &stays) {
    const std::size_t first = request_.overwritten().begin;
    for (std::size_t chunk = 0; chunk < saved_.size(); ++chunk) {
        const Span span = saved_[chunk];
        if (span.count > 0 && !stays(chunk))
            request_.undo.put_back(request_.in_bytes(span.begin - first), request_.in_bytes(span.count));
    }
    saved_.clear();
    request_.undo.forget();
}

/// A short chunk has a complete checksum anyway.
bool HostSteps::travels_from_copy(Span span, Receivers to) const {
    return to.count > 0 && to.guarded && !to.local && request_.in_bytes(span.count) >= kernel::kLeastSampledBytes;
}

Intake HostSteps::room_for_partial(Chunk chunk, Form form, bool may_place) {
    const bool fits = form != Form::packed && bytes_of(Form::wide, 1) == bytes_of(Form::plain, 1) &&
                      !(request_.streams && request_.streams->overwrites_input());
    const bool places = may_place && fits && pool_.crowded();
    if (places) save_later(chunk)();
    Intake take = places ? Intake{Intake::Action::take, output(chunk.span), nullptr, owner_, ""}
                         : Intake::take(pool_.get(bytes_of(form, chunk.span.count)));
    take.taker_checks = form != Form::packed && !work.may_defer();
    take.in_place = take.taker_checks && !places;
    return take;
}

Intake HostSteps::room_for_final(Chunk chunk, Form form, const Onward &onward) {
    if (form == Form::packed || finals_stay_ || travels_from_copy(chunk.span, onward.plain))
        return Intake::take(pool_.get(bytes_of(form, chunk.span.count)));
    save_later(chunk)();
    Intake take{Intake::Action::take, output(chunk.span), nullptr, owner_, ""};
    take.past_cache = onward.plain.count == 0 && request_.past_cache() && !request_.streams;
    return take;
}

// -------------------------------------------------------------------------------------------------------- this member's input --

/// In place, the input has moved to the undo log if the receive buffer has been written.
HostSteps::OwnInput HostSteps::own_input(Chunk chunk) {
    if (!request_.makes_input()) return {is_saved(chunk) ? request_.saved(chunk.span.begin) : request_.input(chunk.span.begin)};
    Buffer made = spec().quantized() ? nullptr : pool_.get(request_.in_bytes(chunk.span.count));
    return {made.get(), made};
}

/// Returns the input in memory that the final values do not overwrite.
HostSteps::OwnInput HostSteps::own_input_to_final(Chunk chunk) {
    if (!request_.in_place()) return own_input(chunk);
    const UndoLog::Copy saving = save_for_final(chunk, spec().quantized());
    if (is_saved(chunk)) return {request_.saved(chunk.span.begin), nullptr, saving};
    const std::size_t bytes = request_.in_bytes(chunk.span.count);
    Buffer copy = pool_.get(bytes);
    return {copy.get(), copy, {copy.get(), request_.input(chunk.span.begin), bytes}};
}

void HostSteps::make(const OwnInput &input, Span span) const {
    if (input.held && request_.makes_input()) request_.streams->read(span, reinterpret_cast<float *>(input.held.get()));
}

/// Makes one step of a ring on a quantized chunk in pieces, so that no plain form of the chunk exists.
void HostSteps::round_streamed(op::Rounding step, Span span, std::byte *packed) const {
    alignas(64) std::array<float, kernel::kRoundedPiece> made;
    alignas(64) std::array<float, kernel::kRoundedPiece> lost;
    for (std::size_t i = 0; i < span.count; i += kernel::kRoundedPiece) {
        const Span piece{span.begin + i, std::min(kernel::kRoundedPiece, span.count - i)};
        std::byte *const at = packed + bytes_of(Form::packed, i);
        if (request_.makes_input()) request_.streams->read(piece, made.data());
        const void *const own = request_.makes_input() ? static_cast<const void *>(made.data()) : request_.input(piece.begin);
        kernel::Feedback feedback = rules_.rounds_inputs ? request_.feedback(piece.begin) : kernel::Feedback{};
        if (feedback && request_.streams->will_round_again(step, piece, step == op::Rounding::start ? nullptr : at))
            feedback.lost = lost.data();
        kernel::round_piece(step, spec().quantization, spec().op, at, own, piece.count, request_.world, feedback);
    }
}

void HostSteps::pack_input(Span span, std::byte *packed) const {
    if (request_.streams) return round_streamed(op::Rounding::start, span, packed);
    kernel::quantize_input(spec().quantization, spec().type, packed, request_.input(span.begin), span.count,
                           rules_.rounds_inputs ? request_.feedback(span.begin) : kernel::Feedback{});
}

/// This member's error feedback does not apply to the span.
void HostSteps::keep_residual(Span span) const {
    const kernel::Feedback feedback = request_.feedback(span.begin);
    if (!feedback) return;
    const std::size_t bytes = span.count * request_.residual->element_bytes();
    if (request_.streams && request_.error_decay == 0)  // The input contains the residual (op/streams.h), and was sent exactly.
        std::memset(feedback.lost, 0, bytes);
    else
        std::memcpy(feedback.lost, feedback.residual, bytes);
}

void HostSteps::keep_input(Span span) {
    if (!request_.in_place()) request_.store(span, request_.input(span.begin));
    keep_residual(span);
}

void HostSteps::start(Chunk chunk, Form form, Receivers to, const Send &send) {
    const Span span = chunk.span;
    const std::size_t size = bytes_of(form, span.count);
    const Buffer room = form == Form::packed || request_.makes_input() ? pool_.get(size) : nullptr;
    const bool stores = only_gathers() && (form == Form::packed || !request_.in_place());
    // With one receiver, all other members get the same bytes. This member has them too if it sends what it has stored.
    const bool sampled = to.guarded && (room || to.local || to.count == 1);
    const bool sends_stored = stores && !room && sampled && !to.local;
    const std::byte *const bytes = room ? room.get() : sends_stored ? output(span) : request_.input(span.begin);
    const bool defers = work.defers() && !only_gathers();
    // A complete checksum reads all of the input, so it saves the input on its way.
    const bool saves_meanwhile = !room && !sampled && !defers && spec().combines() && request_.in_place();
    const UndoLog::Copy saving = stores || saves_meanwhile ? save_for_final(chunk) : UndoLog::Copy{};
    const auto make_payload = [=, this, room = room.get()] {
        if (saves_meanwhile && saving.to) return kernel::checksum_and_keep(bytes, size, {saving.to, saving.past_cache});
        saving();
        if (form == Form::packed)
            pack_input(span, room);
        else if (room)
            request_.streams->read(span, reinterpret_cast<float *>(room));
        if (stores) store(span, form, room ? room : request_.input(span.begin), sends_stored);
        return checksum(bytes, size, sampled);
    };
    if (request_.residual && !rules_.rounds_inputs) work.run([this, span] { keep_residual(span); }, [] {});
    Payload made = payload(span, form, bytes, room, 0, sends_stored ? Source::Memory::recvbuff : Source::Memory::sendbuff);
    if (defers) {
        made.frame.owner = owner_;
        made.frame.make = make_payload;
    } else {
        work.here([&] { made.frame.header.checksum = make_payload(); });
    }
    send(std::move(made));
}

// ------------------------------------------------------------------------------------------------------------------- adding --

/// True if the checksum of a plain partial result is verified while it is added. Such a step is never deferred.
bool HostSteps::checks(const Arrival &partial) const {
    return !work.may_defer() && !kernel::looks_sampled(partial.header.checksum);
}

bool HostSteps::add_and_forward(Chunk chunk, const Arrival &partial, Form form, Receivers to, const Send &send) {
    const Span span = chunk.span;
    const std::size_t size = bytes_of(partial_form(), span.count);
    // The input is saved now, while it is in the cache, although its final values come later.
    const UndoLog::Copy saving = form == Form::packed ? UndoLog::Copy{} : save_for_final(chunk);
    const OwnInput mine = saving.to ? OwnInput{saving.to, nullptr, saving} : own_input(chunk);
    // A lane's own memory is only read. Widened in place, elements would overwrite others that have not been read.
    const bool is_lent = !partial.keep && !(request_.holds_result(span) && partial.bytes == output(span));
    const Buffer held = is_lent || size != bytes_of(form, span.count) ? pool_.get(size) : partial.keep;
    std::byte *const sum = held ? held.get() : partial.bytes;
    const kernel::Wanted wanted{form != Form::packed && checks(partial), form != Form::packed && !to.guarded};
    const auto add = [=, this, arrived = partial.bytes, keep = partial.keep] {
        kernel::Seals seals;
        make(mine, span);
        if (form != Form::packed) {
            seals = kernel::combine_checked({spec().type, spec().op, form == Form::plain, true}, sum, arrived, mine.source(),
                                            span.count, wanted, mine.kept());
        } else if (request_.streams) {
            round_streamed(op::Rounding::hop, span, sum);
        } else {
            kernel::requantize(spec().quantization, spec().type, spec().op, sum, mine.bytes, span.count,
                               request_.feedback(span.begin));
        }
        if (!wanted.out) seals.out = checksum(sum, size, to.guarded);
        return seals;
    };
    if (!wanted.in) {
        work.run(add, [=, this](kernel::Seals seals) { send(payload(span, partial_form(), sum, held, seals.out)); });
        return true;
    }
    const kernel::Seals seals = add();
    if (seals.in != partial.header.checksum) return false;
    send(payload(span, partial_form(), sum, held, seals.out));
    return true;
}

void HostSteps::add_and_forward(Chunk chunk, Operands operands, Form form, Receivers to, const Send &send) {
    const Span span = chunk.span;
    const std::size_t size = bytes_of(form, span.count);
    const Buffer sum = pool_.get(size);
    auto add = [=, this, operands = std::move(operands)] {
        sums_.add(span, operands, form, sum.get(), request_.feedback(span.begin));
        if (form == Form::wide) keep_residual(span);
        return to.count > 0 ? checksum(sum.get(), size, to.guarded) : 0;
    };
    work.run(std::move(add), [=, this](std::uint64_t seal) { send(payload(span, form, sum.get(), sum, seal)); });
}

/// The chunk has one receiver, from which all other members get the same bytes. So a sample of the receive buffer suffices.
bool HostSteps::finish(Chunk chunk, const Arrival &partial, Form form, Receivers to, const Send &send, const Done &done) {
    if (form == Form::packed) {
        finish_packed(chunk, partial, to, send, done);
        return true;
    }
    const Span span = chunk.span;
    const kernel::Wanted wanted{checks(partial), to.count > 0 && !to.guarded};
    const auto add = [=, this, arrived = partial.bytes, keep = partial.keep, expected = partial.header.checksum,
                      mine = own_input_to_final(chunk)] {
        make(mine, span);
        auto seals = kernel::combine_and_finish_checked({spec().type, spec().op, form == Form::plain, true}, output(span),
                                                        arrived, mine.source(), span.count, request_.world, wanted, mine.kept());
        if (wanted.in && seals.in != expected) {
            if (mine.held) request_.store(span, mine.bytes);
            return seals;
        }
        store(span, Form::plain, output(span));
        if (to.count > 0 && !wanted.out) seals.out = checksum(output(span), request_.in_bytes(span.count), true);
        return seals;
    };
    const auto pass_on = [=, this](kernel::Seals seals) {
        if (to.count > 0) send(payload(span, Form::plain, output(span), nullptr, seals.out));
        done();
    };
    if (!wanted.in) {
        work.run(add, pass_on);
        return true;
    }
    const kernel::Seals seals = add();
    if (seals.in != partial.header.checksum) return false;
    pass_on(seals);
    return true;
}

/// The owner stores the values that the others will unpack, not its more precise ones, so all members hold the same bits.
void HostSteps::finish_packed(Chunk chunk, const Arrival &partial, Receivers to, const Send &send, const Done &done) {
    const Span span = chunk.span;
    const auto round = [=, this, packed = partial.bytes, mine = own_input_to_final(chunk)] {
        const std::byte *kept = nullptr;
        if (request_.streams) {
            round_streamed(op::Rounding::owner, span, packed);
            kept = store(span, Form::packed, packed);
        } else {
            mine.copy();
            kernel::requantize_final(spec().quantization, spec().type, spec().op, packed, mine.bytes, output(span), span.count,
                                     request_.world, request_.feedback(span.begin));
        }
        return std::pair(kept, to.count > 0 ? checksum(packed, bytes_of(Form::packed, span.count), to.guarded) : 0);
    };
    work.run(round, [=, this, packed = partial.keep](std::pair<const std::byte *, std::uint64_t> rounded) {
        if (to.count > 0) send(packed_final(span, packed, rounded.first, rounded.second));
        done();
    });
}

void HostSteps::finish(Chunk chunk, Operands operands, const Onward &onward, const Send &send, const Done &done) {
    const Span span = chunk.span;
    const std::size_t size = request_.in_bytes(span.count);
    const Buffer packed = Sums::packed_result(operands);
    const Buffer copy = travels_from_copy(span, onward.plain) && !pool_.crowded() ? pool_.get(size) : nullptr;
    std::byte *const plain = copy ? copy.get() : packed && tells_streams() ? nullptr : output(span);
    auto add = [=, this, operands = std::move(operands), saving = save_for_final(chunk)] {
        saving();
        sums_.finish(span, operands, plain, request_.feedback(span.begin));
        plain ? store(span, Form::plain, plain) : store(span, Form::packed, packed.get());
        return std::pair(
            onward.plain.count > 0 ? checksum(plain, size, copy || onward.plain.local) : 0,
            onward.packed.count > 0 ? checksum(packed.get(), bytes_of(Form::packed, span.count), onward.packed.guarded) : 0);
    };
    work.run(std::move(add), [=, this](std::pair<std::uint64_t, std::uint64_t> seals) {
        if (onward.packed.count > 0) send(payload(span, Form::packed, packed.get(), packed, seals.second));
        if (onward.plain.count > 0) send(plain_final(span, copy, seals.first));
        done();
    });
}

// ------------------------------------------------------------------------------------------------------------- final chunks --

/// Writes a final chunk to the receive buffer, unless it is there. If streams take a packed chunk instead, this returns their
/// copy, which lasts as long as the operation.
const std::byte *HostSteps::store(Span span, Form form, const std::byte *final, bool read_soon) const {
    if (form == Form::packed && tells_streams()) return request_.streams->arrived_packed(span, final);
    const bool past_cache = request_.past_cache() && !request_.streams && !read_soon;
    if (form == Form::packed)
        kernel::dequantize_output(spec().quantization, spec().type, output(span), final, span.count);
    else if (final != output(span))
        (past_cache ? kernel::copy_past_cache : kernel::copy_by_vectors)(output(span), final, request_.in_bytes(span.count));
    if (tells_streams()) request_.streams->arrived(span);
    return nullptr;
}

/// The chunk travels from `copy`, or from the receive buffer if that is null. A receiver whose program has changed the chunk
/// asks for it again, when the copy can be gone.
Payload HostSteps::plain_final(Span span, const Buffer &copy, std::uint64_t checksum) const {
    Payload made = payload(span, Form::plain, copy ? copy.get() : output(span), copy, checksum);
    made.stored = output(span);
    return made;
}

/// The chunk travels from the copy that the streams have kept, if there is one, so that its buffer returns to the pool.
Payload HostSteps::packed_final(Span span, const Buffer &packed, const std::byte *kept, std::uint64_t checksum) const {
    return payload(span, Form::packed, kept ? kept : packed.get(), kept ? nullptr : packed, checksum, Source::Memory::gone);
}

/// A chunk travels on with the checksum that it came with, so that a change of the receive buffer is noticed.
void HostSteps::store_and_forward(Chunk chunk, const Arrival &final, Form form, const Onward &onward, const Send &send,
                                  const Done &done) {
    const Span span = chunk.span;
    const std::uint64_t came_with = final.header.checksum;
    const bool wants_copy = form == Form::plain && final.keep && travels_from_copy(span, onward.plain);
    const Buffer copy = wants_copy && !pool_.crowded() ? final.keep : nullptr;
    const auto store_chunk = [=, this, bytes = final.bytes, saving = final.keep ? save_for_final(chunk) : UndoLog::Copy{}] {
        saving();
        const std::byte *const kept = store(span, form, bytes, onward.plain.count > 0 && !copy);
        const std::size_t size = request_.in_bytes(span.count);
        if (form == Form::packed && onward.plain.count > 0)
            return std::pair(kept, checksum(output(span), size, onward.plain.local));
        return std::pair(kept, wants_copy && !copy ? checksum(bytes, size, false) : came_with);
    };
    const auto pass_on = [=, this, keep = final.keep,
                          compressed = final.compressed](std::pair<const std::byte *, std::uint64_t> stored) {
        if (onward.packed.count + onward.plain.count > 0) {
            Payload next = onward.packed.count > 0 ? packed_final(span, keep, stored.first, came_with)
                                                   : plain_final(span, copy, stored.second);
            if (next.form == form) next.frame.packed = compressed;
            send(std::move(next));
        }
        done();
    };
    if (!final.keep && !request_.streams) return pass_on({nullptr, came_with});
    work.run(store_chunk, pass_on);
}

void HostSteps::forward_result(Chunk chunk, Receivers to, const Send &send) {
    const std::byte *const result = request_.result(chunk.span.begin);
    send(payload(chunk.span, Form::plain, result, nullptr, checksum(result, request_.in_bytes(chunk.span.count), to.local)));
}

}  // namespace pccl::peer
