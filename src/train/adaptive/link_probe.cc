// See train/adaptive/link_probe.h.
#include "train/adaptive/link_probe.h"

#include <algorithm>
#include <array>
#include <set>
#include <vector>

#include "base/trainer_tags.h"
#include "train/run/words.h"

namespace pccl::train {
namespace {

constexpr std::uint64_t kSlowFactor = 3, kLeastSlowUs = 60'000;
constexpr std::size_t kSmallestProbe = 2048, kLargestProbe = std::size_t{8} << 20U;
constexpr std::uint32_t kProbeLookMs = 2;
constexpr double kSpeedUnit = 1024.0;

/// The two members before this one and the two after it, in order of their numbers. They choose this one too.
std::vector<pcclPeerId_t> probe_partners(Collectives &collectives) {
    std::vector<pcclPeerId_t> members, partners;
    if (!collectives.point_to_point()->members(members)) return {};
    std::ranges::sort(members, {}, number_of);
    std::rotate(members.begin(), std::ranges::find(members, collectives.self(), number_of), members.end());
    for (std::size_t i = 1; i < members.size(); ++i) {
        if (i <= 2 || i + 2 >= members.size()) partners.push_back(members[i]);
    }
    return partners;
}

/// In microseconds. Returns when the library reads the messages no more.
std::uint64_t time_of_exchange(Collectives &collectives, std::size_t bytes, std::uint32_t limit_ms) {
    PointToPoint &mail = *collectives.point_to_point();
    const std::vector<pcclPeerId_t> partners = probe_partners(collectives);
    std::vector<std::byte> sent(bytes), received(bytes);
    const Clock::Time start = collectives.clock().now();
    const auto elapsed_us = [&] {
        return static_cast<std::uint64_t>((collectives.clock().now() - start) / std::chrono::microseconds(1));
    };
    std::set<std::uint64_t> posts;
    for (const pcclPeerId_t &partner : partners) {
        if (std::uint64_t post = 0; mail.post(partner, trainer_tags::kProbe, sent.data(), bytes, limit_ms, post))
            posts.insert(post);
    }
    std::uint64_t time_us = 0;
    for (std::size_t missing = partners.size(); !posts.empty() || (missing != 0 && elapsed_us() / 1000 < limit_ms);) {
        pcclMessageInfo_t info{};
        const Status outcome = mail.receive(trainer_tags::kProbe, received.data(), bytes, kProbeLookMs, info);
        if (2 * std::max(missing, posts.size()) > partners.size()) time_us = elapsed_us();
        if (outcome && missing != 0) --missing;
        if (!outcome && outcome.code() != pcclTimeout) missing = 0;
        const std::uint32_t wait_ms = outcome || outcome.code() == pcclTimeout ? 0 : kProbeLookMs;
        std::erase_if(posts, [&](std::uint64_t post) { return mail.await_post(post, wait_ms).code() != pcclTimeout; });
    }
    return time_us;
}

}  // namespace

Result<LinkProbe> probe_links(Collectives &collectives, std::size_t bytes, double average_s, double speed) {
    const auto reduce = [&](std::span<std::uint64_t> words, pcclRedOp_t op) {
        return reduce_words(collectives, trainer_tags::kProbe, words, op);
    };
    const std::size_t size = std::clamp(bytes / 3, kSmallestProbe, kLargestProbe);
    const auto limit_ms = static_cast<std::uint32_t>(1000.0 * std::min(1.0 + 4.0 * average_s, 3600.0));
    const auto is_far_above = [](std::uint64_t time_us, std::uint64_t least_us) {
        return time_us > std::max(kLeastSlowUs, kSlowFactor * least_us);
    };
    LinkProbe probe{.links = {}, .is_slow = true};
    std::uint64_t own_us = UINT64_MAX;
    for (int repetition = 0; repetition < 2; ++repetition) {
        own_us = std::min(own_us, time_of_exchange(collectives, size, limit_ms));
        std::array extremes{own_us, ~own_us};
        PCCL_TRY(reduce(extremes, pcclMax));
        if (!is_far_above(extremes[0], ~extremes[1])) return LinkProbe{};
        probe.is_slow = is_far_above(own_us, ~extremes[1]);
    }
    const std::uint64_t slow = probe.is_slow ? 1 : 0;
    const auto own_speed = static_cast<std::uint64_t>(kSpeedUnit * speed);
    std::array highest{slow * own_us, (1 - slow) * own_us, slow * collectives.self()};
    std::array sums{slow, slow * own_speed, (1 - slow) * own_speed};
    PCCL_TRY(reduce(highest, pcclMax));
    PCCL_TRY(reduce(sums, pcclSum));
    probe.links = {sums[0], 1e-6 * static_cast<double>(highest[0]), 1e-6 * static_cast<double>(highest[1]),
                   static_cast<double>(sums[1]) / kSpeedUnit, static_cast<double>(sums[2]) / kSpeedUnit};
    probe.slow_peer = highest[2];
    return probe;
}

}  // namespace pccl::train
