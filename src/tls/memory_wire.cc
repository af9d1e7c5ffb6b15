// See memory_wire.h.
#include "tls/memory_wire.h"

#include <algorithm>
#include <cstring>
#include <new>

namespace pccl::tls {
namespace {

MemoryWire &wire_of(BIO *bio) { return *static_cast<MemoryWire *>(BIO_get_data(bio)); }

int read_wire(BIO *bio, char *into, std::size_t room, std::size_t *got) {
    MemoryWire &wire = wire_of(bio);
    BIO_clear_retry_flags(bio);
    *got = std::min(room, wire.in.size());
    if (*got == 0) {
        wire.starved = true;
        BIO_set_retry_read(bio);
        return 0;
    }
    std::memcpy(into, wire.in.data(), *got);
    wire.in = wire.in.subspan(*got);
    return 1;
}

int write_wire(BIO *bio, const char *from, std::size_t count, std::size_t *put) {
    MemoryWire &wire = wire_of(bio);
    BIO_clear_retry_flags(bio);
    const auto bytes = std::as_bytes(std::span(from, count));
    if (wire.more) {
        try {
            wire.more->insert(wire.more->end(), bytes.begin(), bytes.end());
        } catch (const std::bad_alloc &) {  // must not pass through OpenSSL
            return 0;
        }
    } else {
        if (count > wire.out.size()) return 0;
        std::memcpy(wire.out.data(), from, count);
        wire.out = wire.out.subspan(count);
    }
    *put = count;
    return 1;
}

long control_wire(BIO *, int command, long, void *) { return command == BIO_CTRL_FLUSH ? 1 : 0; }

BIO_METHOD *make_wire_method() {
    BIO_METHOD *const method = BIO_meth_new(BIO_TYPE_SOURCE_SINK | BIO_get_new_index(), "pccl memory");
    if (!method) throw std::bad_alloc();
    BIO_meth_set_read_ex(method, read_wire);
    BIO_meth_set_write_ex(method, write_wire);
    BIO_meth_set_ctrl(method, control_wire);
    return method;
}

}  // namespace

BIO *MemoryWire::make_bio() {
    static const BIO_METHOD *const method = make_wire_method();
    BIO *const bio = BIO_new(method);
    if (!bio) return nullptr;
    BIO_set_data(bio, this);
    BIO_set_init(bio, 1);
    return bio;
}

}  // namespace pccl::tls
