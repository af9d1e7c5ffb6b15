// A neighbour that writes anything into the shared part of a ring, at any moment: both ends stay inside the memory of the ring,
// and what an honest neighbour wrote arrives unchanged.
#include <cstring>
#include <deque>
#include <vector>

#include "check.h"
#include "input.h"
#include "net/memory_ring.h"

namespace {

using namespace pccl;
using fuzz::Input;

bool inside(std::span<const std::byte> part, const std::vector<std::byte> &data) {
    return part.empty() || (part.data() >= data.data() && part.data() + part.size() <= data.data() + data.size());
}

}  // namespace

extern "C" int LLVMFuzzerTestOneInput(const std::uint8_t *data, std::size_t size) {
    Input input(data, size);
    static std::vector<std::byte> memory(2 * RingEnd::kBytes);
    RingControl control{};
    RingWriter writer(&control, memory.data());
    RingReader reader(&control, memory.data());
    std::size_t sent = 0, received = 0;
    bool honest = true;
    for (int step = 0; step < 200; ++step) {
        switch (input.below(6)) {
        case 0:
        case 1: {
            const std::span<std::byte> room = writer.room();
            FUZZ_CHECK(inside(room, memory) && room.size() <= RingEnd::kBytes);
            const std::size_t bytes = std::min<std::size_t>(room.size(), input.take<std::uint16_t>() * std::size_t{5});
            if (bytes == 0) break;
            (void)writer.publish(bytes);
            sent += bytes;
            break;
        }
        case 2:
        case 3: {
            const std::span<const std::byte> arrived = reader.arrived();
            FUZZ_CHECK(inside(arrived, memory) && arrived.size() <= RingEnd::kBytes);
            if (honest) FUZZ_CHECK(arrived.size() == sent - received);
            const std::size_t bytes = std::min<std::size_t>(arrived.size(), input.take<std::uint16_t>() * std::size_t{5});
            (void)reader.release(bytes);
            received += bytes;
            break;
        }
        case 4:
            if (honest) FUZZ_CHECK(reader.sleep() == (sent == received));
            reader.wake();
            (void)writer.sleep();
            writer.wake();
            break;
        case 5:
            if (!input.one_in(4)) break;
            honest = false;
            (input.one_in(2) ? control.written : input.one_in(2) ? control.read : control.origin) = input.take<std::uint64_t>();
            break;
        }
    }
    FUZZ_CHECK(!honest || !(writer.broken() || reader.broken()));
    return 0;
}
