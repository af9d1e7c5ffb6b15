#include <gtest/gtest.h>

#include "base/open_waits.h"

namespace pccl {
namespace {

TEST(OpenWaits, InnermostWaitWithoutProgressIsNamed) {
    const auto at = [](int seconds) { return Time{} + std::chrono::seconds(seconds); };
    OpenWaits waits;
    OpenWait outer = waits.open(at(0), "the epoch", OpenWaits::Progress::none);
    OpenWait inner = waits.open(at(10), "an average", OpenWaits::Progress::bytes);
    EXPECT_FALSE(waits.stalled(at(59), at(0)));
    EXPECT_EQ(waits.stalled(at(70), at(0)).value().what, "an average");
    EXPECT_EQ(waits.stalled(at(70), at(50)).value().what, "the epoch");
    outer.reset();
    EXPECT_FALSE(waits.stalled(at(70), at(50)));
    EXPECT_EQ(waits.stalled(at(200), at(50)).value().lasting, std::chrono::seconds(150));
    inner.reset();
    EXPECT_FALSE(waits.stalled(at(200), at(50)));
}

}  // namespace
}  // namespace pccl
