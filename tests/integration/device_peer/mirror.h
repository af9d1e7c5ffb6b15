// Buffers of a test's reduce in the memory of a simulated device.
//
// A mirror has the alignment of the host's buffers, and they share memory where the host's do. The input arrives late, on a
// stream of the program, so that an operation that does not wait for it has wrong results.
#pragma once

#include <pccl.h>

#include <cstddef>
#include <cstdint>

namespace pccl::itest {

class Mirror {
public:
    /// The parts of a call: an address and a length in bytes. An address can be NULL.
    struct Part {
        void *address;
        std::size_t bytes;
    };
    Mirror(Part send, Part receive);
    ~Mirror();
    Mirror(const Mirror &) = delete;
    Mirror &operator=(const Mirror &) = delete;

    void *send() const { return send_; }
    void *receive() const { return receive_; }
    /// Adds a stream and a processor, which differ from call to call, and writes the input.
    pcclReduceOptions_t with_device(const pcclReduceOptions_t *options);
    /// Writes the buffers of the host to the device.
    void write();
    /// Kills this process when the device has written the element at this address of the host.
    void die_at(const unsigned char *element) const;
    /// Copies both buffers back, after the call.
    void copy_back();

private:
    struct Block {
        Part host{};
        void *allocation = nullptr;
        unsigned char *device = nullptr;
    };
    static Block make(Part host);
    /// An address alone would be ambiguous: one block can begin where the other ends.
    void *device_of(Part host) const;

    Block blocks_[2];  ///< the second is empty if the buffers share memory
    void *send_ = nullptr, *receive_ = nullptr;
    void *stream_ = nullptr;
    bool ordered_ = false;
};

}  // namespace pccl::itest
