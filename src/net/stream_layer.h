// The two halves of a Stream. They go straight to a socket, through encrypted records, or through shared memory.
//
// Over a socket, the halves share no state without a lock, so one thread can read while another one writes.
#pragma once

#include <cstddef>
#include <span>
#include <string>

#include "system/types.h"

namespace pccl {

/// The outcome of a read or a write.
struct StreamResult {
    enum class State {
        done,         ///< `bytes` were moved, at least one; possibly fewer than were asked for
        would_block,  ///< none can be moved now: wait until the socket is ready
        closed,       ///< read: the other end has sent its last byte
        failed        ///< `error` says why. The connection is of no more use, except after EFAULT
    };
    State state = State::would_block;
    std::size_t bytes = 0;
    int error = 0;  ///< an errno. EFAULT: memory named by the caller is not mapped; other memory can be read or written. EPROTO:
                    ///< the encryption failed; Stream::reason() has the text

    bool done() const { return state == State::done; }
};

/// The owner of the memory of a read or a write. The program may free its memory, or make it inaccessible, at any moment.
enum class Memory { library, program };

/// The direction of a stream in which bytes arrive. The functions that Stream has too are described there.
class StreamInput {
public:
    virtual ~StreamInput() = default;
    virtual StreamResult readv(std::span<const iovec> parts, Memory memory) = 0;
    virtual bool buffered() const { return false; }
    /// True if the last readv() has returned all that had arrived, so that the next one can wait for the socket.
    virtual bool drained() const = 0;
    /// Why readv() has failed with EPROTO. It is empty if the input knows no more than that.
    virtual std::string read_failure() const { return {}; }

    /// True if the input can lend the bytes that have arrived, so that a reader need not copy them. Only such an input has the
    /// functions below.
    virtual bool lends() const { return false; }
    /// The bytes that have arrived. The other process can change them at any time. The span is empty after a failure too.
    virtual std::span<const std::byte> arrived() { return {}; }
    /// Consumes the first bytes of arrived().
    virtual void skip(std::size_t /*bytes*/) {}
    /// The input counts as readable only when this many bytes have arrived, until the next call of want() or readv().
    virtual void want(std::size_t /*bytes*/) {}
    /// The largest argument of want(). A writer that waits for room would not send more.
    virtual std::size_t most_wanted() const { return 0; }
    /// True if no further byte will arrive. readv() then reports the reason.
    virtual bool stopped() const { return false; }
};

/// The direction of a stream in which bytes leave. The functions that Stream has too are described there.
class StreamOutput {
public:
    virtual ~StreamOutput() = default;
    virtual StreamResult writev(std::span<const iovec> parts, Memory memory) = 0;
    virtual bool unsent() const { return false; }
    virtual StreamResult flush() { return {StreamResult::State::done, 0, 0}; }
    virtual void end_writing() {}
    /// Why writev() has failed with EPROTO. It is empty if the output knows no more than that.
    virtual std::string write_failure() const { return {}; }
};

/// Returns the text for a failed result of a half.
std::string reason_of(const StreamInput &input, const StreamResult &result);
std::string reason_of(const StreamOutput &output, const StreamResult &result);

}  // namespace pccl
