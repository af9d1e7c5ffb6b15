// Arbitrary bytes as the part of an average that a member sends to a newcomer: nothing outside the result is written.
#include <vector>

#include "check.h"
#include "input.h"
#include "train/average/stored_average.h"

extern "C" int LLVMFuzzerTestOneInput(const std::uint8_t *data, std::size_t size) {
    constexpr float kGuard = 77.0F;
    pccl::fuzz::Input input(data, size);
    const std::size_t first = input.take<std::uint16_t>(), count = 1 + input.take<std::uint16_t>() % 9000;
    const auto bytes = std::as_bytes(input.all());
    std::vector<float> out(count + 2, kGuard);
    const bool valid = pccl::train::StoredAverage::decode(bytes, first, std::span(out).subspan(1, count));
    FUZZ_CHECK(out.front() == kGuard && out.back() == kGuard);
    if (valid)
        FUZZ_CHECK(!pccl::train::StoredAverage::decode(bytes.first(bytes.size() - 1), first, std::span(out).subspan(1, count)));
    return 0;
}
