// See train/methods/adaptive/link_probe.h.
#include "train/methods/adaptive/link_probe.h"

#include <algorithm>
#include <array>
#include <numeric>
#include <set>
#include <vector>

#include "base/trainer_tags.h"
#include "train/run/words.h"

namespace pccl::train {
namespace {

constexpr std::size_t kSmallestProbe = 2048, kLargestProbe = std::size_t{8} << 20U;
constexpr std::uint32_t kProbeLookMs = 2;
constexpr double kSpeedUnit = 1024.0;

/// The two members before this one and the two after it, in this order. They choose this one too.
std::vector<pcclPeerId_t> probe_partners(Collectives &collectives, std::vector<pcclPeerId_t> members) {
    std::vector<pcclPeerId_t> partners;
    std::rotate(members.begin(), std::ranges::find(members, collectives.self(), number_of), members.end());
    for (std::size_t i = 1; i < members.size(); ++i) {
        if (i <= 2 || i + 2 >= members.size()) partners.push_back(members[i]);
    }
    return partners;
}

/// In microseconds. Returns when the library reads the messages no more.
std::uint64_t time_of_exchange(Collectives &collectives, const std::vector<pcclPeerId_t> &members, std::size_t bytes,
                               std::uint32_t limit_ms) {
    PointToPoint &mail = *collectives.point_to_point();
    const std::vector<pcclPeerId_t> partners = probe_partners(collectives, members);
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

/// The slowest, the fastest, the second slowest, and so on.
std::vector<pcclPeerId_t> interleaved(const std::vector<pcclPeerId_t> &members, std::span<const std::uint64_t> times_us) {
    std::vector<std::size_t> order(members.size());
    std::iota(order.begin(), order.end(), 0);
    std::ranges::stable_sort(order, std::ranges::greater(), [&](std::size_t i) { return times_us[i]; });
    std::vector<pcclPeerId_t> out;
    out.reserve(order.size());
    for (std::size_t i = 0; i < order.size(); ++i)
        out.push_back(members[order[i % 2 == 0 ? i / 2 : order.size() - 1 - i / 2]]);
    return out;
}

}  // namespace

/// If a member is lost meanwhile, a time is missing, and the probe finds nothing.
Result<LinkProbe> probe_links(Collectives &collectives, const Plan &plan, double speed) {
    const std::size_t count = plan.members, size = std::clamp<std::size_t>(plan.elements / 6, kSmallestProbe, kLargestProbe);
    const auto limit_ms = static_cast<std::uint32_t>(1000.0 * std::min(1.0 + 4.0 * plan.average_s, 3600.0));
    std::vector<pcclPeerId_t> members;
    if (!collectives.point_to_point()->members(members) || members.size() != count) members.clear();
    std::ranges::sort(members, {}, number_of);
    const auto own = static_cast<std::size_t>(std::ranges::find(members, collectives.self(), number_of) - members.begin());
    std::vector<std::uint64_t> words(2 * count);
    const std::span times_us = std::span(words).first(count), speeds = std::span(words).last(count);
    std::uint64_t own_us = UINT64_MAX;
    for (const bool is_first : {true, false}) {
        own_us = std::min(own_us,
                          1 + time_of_exchange(collectives, is_first ? members : interleaved(members, times_us), size, limit_ms));
        std::ranges::fill(words, 0);
        if (own < members.size()) {
            times_us[own] = own_us;
            speeds[own] = static_cast<std::uint64_t>(kSpeedUnit * speed);
        }
        PCCL_TRY(reduce_words(collectives, trainer_tags::kProbe, words, pcclMax));
        const auto [least_us, most_us] = std::ranges::minmax(times_us);
        if (least_us == 0 || most_us < 2 * least_us) return LinkProbe{};
    }
    std::vector<ProbedLink> links;
    links.reserve(count);
    for (std::size_t i = 0; i < count; ++i)
        links.push_back({1e-6 * static_cast<double>(times_us[i]), static_cast<double>(speeds[i]) / kSpeedUnit});
    const auto slowest = static_cast<std::size_t>(std::ranges::max_element(times_us) - times_us.begin());
    return LinkProbe{plan.slow_among(links), number_of(members.at(slowest)), size, links.at(own).time_s};
}

Result<double> probe_delay_s(Collectives &collectives) {
    const Clock::Time start = collectives.clock().now();
    std::uint64_t word = 0;
    PCCL_TRY(reduce_words(collectives, trainer_tags::kProbe, {&word, 1}, pcclMax));
    word = ~static_cast<std::uint64_t>(1.0 + 1e6 * seconds_of(collectives.clock().now() - start));
    PCCL_TRY(reduce_words(collectives, trainer_tags::kProbe, {&word, 1}, pcclMax));
    return 1e-6 * static_cast<double>(~word);
}

}  // namespace pccl::train
