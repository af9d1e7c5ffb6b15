// The memory and the arithmetic of accelerators, behind one interface. Two bodies exist: CUDA (a shared object of its own, loaded
// at run time) and a simulated device for tests.
//
// Work is queued and runs later, in the order of its queue. The caller must keep all memory of queued work valid until the queue
// has passed it. A queue that fails stays failed: it runs nothing more, and each of its marks reports the reason.
#pragma once

#include <cstddef>
#include <cstdint>
#include <functional>
#include <memory>
#include <string>

#include "base/result.h"
#include "device/outer_element.h"
#include "kernel/quantize.h"
#include "kernel/reduce.h"

namespace pccl::device {

/// The memory that an address belongs to.
struct Place {
    static constexpr int kHost = -1;
    int device = kHost;  ///< number of the device, or kHost. Pinned host memory and managed memory count as host memory

    bool host() const { return device == kHost; }
    friend bool operator==(const Place &, const Place &) = default;
};

/// Memory of a device, or pinned host memory. It is freed with its last owner.
using Memory = std::shared_ptr<std::byte>;

/// A point in a queue's work.
using Mark = std::uint64_t;

/// Some elements of a buffer of floats.
struct Entries {
    std::uint64_t *positions = nullptr;
    float *values = nullptr;
    std::size_t count = 0;
};

/// The functions of src/kernel with the same names, and the same bits. Pointers are to memory of the device, or to pinned memory.
class Kernels {
public:
    virtual ~Kernels() = default;

    virtual void combine(const kernel::Combine &how, void *out, const void *a, const void *b, std::size_t count) = 0;
    virtual void finish(op::Type type, op::Op op, void *out, const void *in, std::size_t count, std::uint32_t divisor) = 0;
    virtual void widen(op::Type type, op::Op op, void *out, const void *in, std::size_t count) = 0;
    virtual void quantize_input(op::Quantization how, op::Type operand, void *out, const void *in, std::size_t count,
                                kernel::Feedback feedback) = 0;
    virtual void dequantize(op::Quantization how, op::Type operand, void *out, const void *packed, std::size_t count) = 0;
    virtual void dequantize_output(op::Quantization how, op::Type operand, void *out, const void *packed, std::size_t count) = 0;
    virtual void dequantize_combine(op::Quantization how, op::Type operand, op::Op op, void *out, const void *packed,
                                    const void *own, std::size_t count) = 0;
    virtual void requantize(op::Quantization how, op::Type operand, op::Op op, void *packed, const void *own, std::size_t count,
                            kernel::Feedback feedback) = 0;
    virtual void requantize_final(op::Quantization how, op::Type operand, op::Op op, void *packed, const void *own, void *out,
                                  std::size_t count, std::uint32_t divisor, kernel::Feedback feedback) = 0;
    virtual void finish_one_hop(op::Quantization how, op::Type operand, op::Op op, void *packed, void *sum, const void *own,
                                void *out, std::size_t count, std::uint32_t divisor, kernel::Feedback feedback) = 0;
    /// Writes one checksum for each 1 MiB chunk to `checksums`, as kernel::chunk_checksums() returns them.
    virtual void chunk_checksums(std::uint64_t *checksums, const void *data, std::size_t bytes) = 0;
    /// Writes the index of the first element that is not finite to `index`, or `count`.
    virtual void first_not_finite(std::uint64_t *index, op::Type type, const void *data, std::size_t count) = 0;
    /// Writes `keep` entries for each op::kSparseChunk elements, for which `out` has room. Those whose values are not 0 are the
    /// choice of kernel::Largest.
    virtual void select_largest(const Entries &out, const float *data, std::size_t count, std::size_t keep) = 0;
    /// Writes the entries to a buffer of `count` elements. `clear`: all other elements become 0.
    virtual void scatter(float *data, std::size_t count, const Entries &entries, bool clear) = 0;
    /// Arithmetic of trainers: outer_element() on each element.
    virtual void outer(const OuterCall &call) = 0;
};

/// A sequence of work on one device. One thread at a time, except where a function says otherwise. No function except drain()
/// waits for the device.
class Queue : public Kernels {
public:
    ~Queue() override = default;  ///< waits for the queued work

    /// The stream of this queue, for wait_for() and release_to() of another one.
    virtual void *stream() = 0;
    /// Later work of this queue waits for the work that `stream` holds now. A stream is the driver's own: a cudaStream_t, or 1
    /// for the legacy default stream and 2 for the default stream of the calling thread. So call it on the thread that named the
    /// stream.
    virtual void wait_for(void *stream) = 0;
    /// As wait_for(), but only later marks, calls and drain() wait, and they wait on the host. Streams share a few hardware
    /// queues, so a stream that waits on the device can block others.
    virtual void follow(void *stream) = 0;
    /// Later work of `stream` waits for the work that this queue holds now.
    virtual void release_to(void *stream) = 0;

    /// Copies within the host and this queue's device, or between them. Host memory must be pinned, or the call waits.
    virtual void copy(void *to, const void *from, std::size_t bytes) = 0;

    /// The end of the work that the queue holds now.
    virtual Mark mark() = 0;
    /// True if the queue has passed the mark. Error: the queue has failed; the text names the driver's error. Another thread can
    /// queue work meanwhile, but must not call mark() or passed().
    virtual Result<bool> passed(Mark mark) = 0;
    /// Calls `then` on a thread of the driver when the queue passes its present end, or has failed. `then` must return soon and
    /// must not call the device.
    virtual void call(std::function<void()> then) = 0;
    /// Runs `work` on a thread of the driver, as a part of this queue: later work waits for it. It must not throw, call the
    /// device, or wait for a thread that does. After a failure of the device it can be left out.
    virtual void run_on_host(std::function<void()> work) = 0;
    /// Waits until all queued work has run. Any thread.
    virtual Status drain() = 0;
};

class Driver {
public:
    virtual ~Driver() = default;
    virtual const char *name() const = 0;  ///< "cuda", "simulated"
    virtual int devices() const = 0;
    virtual std::string describe(int device) const = 0;     ///< for example "NVIDIA H200, 139 GiB"
    virtual std::string version() const { return name(); }  ///< of the system's driver, for example "580.65.06 for CUDA 13.0"
    /// A text that changes with the device, its driver and this library's file. "": the device is a part of the tests, which
    /// count its work, so it is not checked (check/first_use.h).
    virtual std::string identity(int) const { return ""; }

    virtual Place place_of(const void *address) const = 0;
    /// Error: pcclInternalError, with the bytes asked for and what to do.
    virtual Result<Memory> allocate(int device, std::size_t bytes) = 0;
    virtual Result<Memory> allocate_pinned(std::size_t bytes) = 0;
    /// Programs get their queues from make_queue() of copy.h, which checks the device.
    virtual Result<std::unique_ptr<Queue>> make_queue(int device) = 0;
};

/// The driver of this process. Null: there is none; `why` then says the reason, for example that libpccl_cuda.so was not found.
Driver *driver(std::string *why = nullptr);
/// The memory that an address belongs to, for any address. It costs little in a process without accelerators, and it loads no
/// driver for host memory. For memory of a device whose driver cannot be loaded, the place is that device, and driver() is null.
Place place_of(const void *address);
/// For tests: replaces the driver of this process.
void set_driver(std::unique_ptr<Driver> driver);

}  // namespace pccl::device
